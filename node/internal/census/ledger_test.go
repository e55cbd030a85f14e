package census

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// newIdleMesh returns a mesh whose members answer questions about blobs, but count nothing. A member such as a1/r1 is in
// the failure domain r1.
func newIdleMesh(t *testing.T, members, down, silent string) *testMesh {
	m := newTestMesh(t, members, 3, maxEntries)
	m.changeNodes(func() {
		for i := range m.nodes {
			n := &m.nodes[i]
			n.ID, n.Domain, _ = strings.Cut(n.ID, "/")
			n.Down = strings.Contains(down, n.ID)
			if n.ID != silent {
				m.running[n.ID] = m.newCensus(n.ID)
			}
		}
	})
	return m
}

func TestRiskOfABlob(t *testing.T) {
	const twoZones, racks = "a1 a2 b1", "a1/r1 a2/r1 a3/r2"
	for name, row := range map[string]struct {
		members, down, silent, full, holders string
		bucket                               Bucket
		isLost, isRecent                     bool
		want                                 risk
	}{
		"all copies":          {members: twoZones, holders: "a1 a2 b1"},
		"a single node":       {members: "a1", holders: "a1"},
		"a missing copy":      {members: twoZones, holders: "a1 b1", want: risk{isShort: true, isAwaited: true}},
		"a single copy":       {members: "a1 a2", holders: "a2", want: risk{onlyNode: "a2", isShort: true, isAwaited: true}},
		"one zone":            {members: twoZones, holders: "a1 a2", want: risk{onlyZone: "a", isOneZone: true, isShort: true, isAwaited: true}},
		"one zone of owners":  {members: "a1 a2 w1", holders: "a1 a2", want: risk{onlyZone: "a"}},
		"an owner is down":    {members: twoZones, down: "a2", holders: "a1 b1", want: risk{isShort: true}},
		"down after a push":   {members: twoZones, down: "a2", holders: "a1 b1", isRecent: true, want: risk{isShort: true, isAwaited: true}},
		"a witness stands in": {members: "a1 b1 w1", down: "b1", holders: "a1 w1", want: risk{isShort: true, dependsOnRoster: true}},
		"a silent witness":    {members: "a1 b1 w1", down: "b1", silent: "w1", holders: "a1", want: risk{isOneZone: true, onlyZone: "a", onlyNode: "a1", isShort: true, isAwaited: true}},
		"one rack":            {members: racks, holders: "a1 a2", want: risk{isOneDomain: true, isShort: true, isAwaited: true}},
		"one copy in a rack":  {members: racks, holders: "a3", want: risk{onlyNode: "a3", isOneDomain: true, isShort: true, isAwaited: true}},
		"two racks":           {members: racks, holders: "a1 a3", want: risk{isShort: true, isAwaited: true}},
		"one rack of owners":  {members: "a1/r1 a2/r1", holders: "a1 a2"},

		"a full zone":               {members: "a1 a2 a3 b1", full: "b1", holders: "a1 a2 a3", want: risk{onlyZone: "a", isOneZone: true, isAwaited: true}},
		"a full rack":               {members: "a1/r1 a2/r1 a3/r1 a4/r2", full: "a4", holders: "a1 a2 a3", want: risk{isOneDomain: true, isAwaited: true}},
		"a witness for a full zone": {members: "a1 a2 a3 b1 w1", full: "b1", holders: "a1 a2 a3 w1", want: risk{isAwaited: true, dependsOnRoster: true}},

		"on a disk and in the bucket":    {members: "a1 a2", bucket: fullBucket{}, holders: "a1", want: risk{onlyNode: "a1", isShort: true, isAwaited: true}},
		"the only zone's bucket is down": {members: "a1 a2", bucket: fullBucket{[]string{"a"}, true}, want: risk{availability: Unavailable, isShort: true, dependsOnRoster: true}},
		"a bucket and a home are down":   {members: twoZones, down: "b1", bucket: fullBucket{[]string{"a"}, true}, want: risk{availability: Unavailable, onlyZone: "b", isShort: true, dependsOnRoster: true}},

		"its zone is down":      {members: twoZones, down: "b1", want: risk{availability: Unavailable, onlyZone: "b", isShort: true, isAwaited: true, dependsOnRoster: true}},
		"two zones have losses": {members: twoZones, down: "a2 b1", want: risk{availability: Unavailable, isShort: true, isAwaited: true, dependsOnRoster: true}},
		"down in the only zone": {members: "a1 a2", down: "a2", want: risk{availability: Unavailable, isShort: true, isAwaited: true, dependsOnRoster: true}},
		"a silent owner":        {members: twoZones, down: "a2", silent: "b1", want: risk{availability: Unproven, isShort: true, isAwaited: true, dependsOnRoster: true}},
		"no copy anywhere":      {members: twoZones, want: risk{availability: Lost, isAwaited: true, dependsOnRoster: true}},
		"recorded as lost":      {members: twoZones, holders: "a1 b1", isLost: true, want: risk{availability: Lost}},
	} {
		m := newIdleMesh(t, row.members, row.down, row.silent)
		m.full = row.full
		m.running["a1"].cfg.Bucket = row.bucket
		d := m.push("layer", time.Now(), strings.Fields(row.holders)...)
		use := metadata.BlobUse{IsWanted: true, IsLost: row.isLost}
		if row.isRecent {
			use.LinkedAt = time.Now()
		}
		l := newLocator(&m.running["a1"].cfg, newTopology(m.ring))
		locations, err := l.locate(t.Context(), []digest.Digest{d})
		if err != nil {
			t.Fatal(err)
		}

		if got := l.topology.assessRisk(&locations[0], use, time.Now()); got != row.want {
			t.Errorf("%s: the risk is %+v; want %+v", name, got, row.want)
		}
		if got := l.topology.assessRisk(&locations[0], metadata.BlobUse{}, time.Now()); got != (risk{}) {
			t.Errorf("%s: after its deletion, the risk is %+v; want none", name, got)
		}
	}
}
