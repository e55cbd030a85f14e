package census

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// fullBucket has every blob.
type fullBucket struct {
	zones  []string
	isDown bool
}

func (fullBucket) Has(digest.Digest) bool                           { return true }
func (b fullBucket) RelievedZones(digest.Digest) []string           { return b.zones }
func (b fullBucket) IsReadable(context.Context, digest.Digest) bool { return !b.isDown }

func TestRiskOfASavedBlob(t *testing.T) {
	for name, row := range map[string]struct {
		nodes, zones, holders string
		isDown                bool
		want                  risk
	}{
		"evicted":                       {"a1 a2", "a", "", false, risk{}},
		"evicted, in an outage":         {"a1 a2", "a", "", true, risk{availability: Unavailable, isShort: true}},
		"cached, in an outage":          {"a1 a2", "a", "a2", true, risk{isShort: true, onlyNode: "a2"}},
		"returning to the disks":        {"a1 a2", "", "", false, risk{isShort: true}},
		"returning, in an outage":       {"a1 a2", "", "", true, risk{availability: Unavailable, isShort: true}},
		"on all disks, in an outage":    {"a1 a2", "", "a1 a2", true, risk{}},
		"also in another zone":          {"a1 b1", "a", "b1", false, risk{}},
		"not yet in the other zone":     {"a1 b1", "a", "", false, risk{isShort: true, onlyZone: "a"}},
		"in that zone, in an outage":    {"a1 b1", "a", "b1", true, risk{isShort: true, onlyZone: "b", onlyNode: "b1"}},
		"the bucket outlasts the zones": {"a1 b1", "a b", "", false, risk{}},
	} {
		m := newTestMesh(t, row.nodes, 2, maxEntries)
		for _, n := range m.nodes {
			m.running[n.ID] = m.newCensus(n.ID)
		}
		d := m.push("layer", time.Now(), strings.Fields(row.holders)...)
		cfg := m.running["a1"].cfg
		cfg.Bucket = fullBucket{strings.Fields(row.zones), row.isDown}
		l := newLocator(&cfg, newTopology(m.ring))
		locations, uses, err := l.locateWanted(t.Context(), []digest.Digest{d})
		if err != nil {
			t.Fatal(err)
		}
		r := l.topology.assessRisk(&locations[0], uses[0], time.Now())
		if got := (risk{availability: r.availability, isShort: r.isShort, onlyZone: r.onlyZone, onlyNode: r.onlyNode}); got != row.want {
			t.Errorf("%s: got %+v, want %+v", name, got, row.want)
		}
	}
}
