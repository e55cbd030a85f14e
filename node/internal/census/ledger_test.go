package census

import (
	"reflect"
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

func TestCountsHaveEveryConditionAndItsEarliestStart(t *testing.T) {
	early := time.Unix(100, 0)
	late := time.Unix(200, 0)
	all := risk{onlyZone: "a", onlyNode: "a1", availability: Lost, isShort: true, isOneZone: true, isOneDomain: true, isOnlyInBucket: true}
	want := Counts{
		Short: 2, OneZone: 2, OneDomain: 2, Unproven: 1, Unavailable: 3, Lost: 2, OnlyInBucket: 2,
		ShortSince: early, OneZoneSince: early,
		OnlyInZone: map[string]Tally{"a": {2, early}}, OnlyOnNode: map[string]int64{"a1": 2},
	}
	for _, starts := range [][]time.Time{{early, late}, {late, early}} {
		entries := []entry{{risk: all, since: starts[0]}, {risk: all, since: starts[1]}}
		for _, availability := range []Availability{Unproven, Unavailable, Unavailable, Unavailable} {
			entries = append(entries, entry{risk: risk{availability: availability}})
		}

		direct := newCounts()
		summed := newCounts()
		for _, e := range entries {
			direct.addEntry(e)
			one := newCounts()
			one.addEntry(e)
			summed.add(one)
		}

		if !reflect.DeepEqual(direct, want) || !reflect.DeepEqual(summed, want) {
			t.Errorf("with the starts %v, the counts are %+v, and their sum %+v; want %+v", starts, direct, summed, want)
		}
	}
}

func TestARiskKeepsItsStartUnlessTheBlobIsLeftInAnotherZone(t *testing.T) {
	l := newLedger(maxEntries)
	d := digest.FromString("layer")
	for i, step := range []struct {
		risk      risk
		wantStart int64 // the number of a step
		isChange  bool
	}{
		{risk: risk{isShort: true}, isChange: true},
		{risk: risk{isShort: true}},
		{risk: risk{onlyZone: "a"}, wantStart: 2, isChange: true},
		{risk: risk{onlyZone: "a", isShort: true}, wantStart: 2, isChange: true},
		{risk: risk{onlyZone: "b"}, wantStart: 4, isChange: true},
		{risk: risk{isShort: true}, wantStart: 4, isChange: true},
		{isChange: true},
		{},
		{risk: risk{isShort: true}, wantStart: 8, isChange: true},
	} {
		now := time.Unix(int64(i), 0)

		isChange := l.recordRisk(d, step.risk, now, now, false)

		e, isListed := l.entries[d]
		if isChange != step.isChange || isListed != (step.risk != risk{}) || (isListed && e.since.Unix() != step.wantStart) {
			t.Errorf("step %d: the entry is %+v, listed: %t, changed: %t; want %+v", i, e, isListed, isChange, step)
		}
	}
}

func TestABlobIsCheckedAgainSoonOnlyIfItIsAwaited(t *testing.T) {
	now := time.Now()
	for _, row := range []struct {
		isAwaited bool
		age, want time.Duration
	}{
		{want: idleRecheckDelay},
		{isAwaited: true, want: minRecheckDelay},
		{isAwaited: true, age: 20 * time.Second, want: 5 * time.Second},
		{isAwaited: true, age: time.Hour, want: maxRecheckDelay},
	} {
		l := newLedger(maxEntries)

		l.recordRisk("layer", risk{isShort: true, isAwaited: row.isAwaited}, now.Add(-row.age), now, false)

		if got := l.entries["layer"].due.Sub(now); got != row.want {
			t.Errorf("%+v: the next check is in %s", row, got)
		}
	}
}

func TestAFullLedgerStillCountsEveryBlob(t *testing.T) {
	l := newLedger(2)
	idle := risk{isShort: true, onlyNode: "a1"}
	awaited := risk{isShort: true, isAwaited: true}
	record := func(d digest.Digest, r risk, fromScan bool) { l.recordRisk(d, r, time.Now(), time.Now(), fromScan) }
	wantShort := func(when string, short int64, entries int) {
		t.Helper()
		if got := l.counts().Short; got != short || len(l.entries) != entries {
			t.Fatalf("%s: %d blobs are short, in %d entries; want %d in %d", when, got, len(l.entries), short, entries)
		}
	}

	record("a", idle, false)
	record("b", idle, false)
	wantShort("with half of the room left for awaited blobs", 2, 1)

	record("c", awaited, false)
	record("d", awaited, false)
	wantShort("without any room", 4, 2)

	l.beginScan()
	record("a", idle, true)
	wantShort("after a scan has displaced a known blob", 4, 1)

	record("b", idle, true)
	record("c", awaited, true)
	wantShort("after it has found a blob that had no room", 4, 1)

	record("e", idle, false)
	l.finishScan()
	wantShort("after a push during the scan, which did not find d", 4, 1)

	l.beginScan()
	l.finishScan()
	wantShort("after a scan that found nothing", 0, 0)

	record("a", idle, false)
	record("b", idle, false)
	wantShort("after further pushes", 2, 1)
}

func TestALedgerRemembersWhatItsBlobsDependOn(t *testing.T) {
	for _, limit := range []int{maxEntries, 0} {
		for _, fromScan := range []bool{false, true} {
			l := newLedger(limit)
			record := func(d digest.Digest, r risk) { l.recordRisk(d, r, time.Now(), time.Now(), fromScan) }

			record("a", risk{isShort: true})
			if l.dependsOnRoster() || l.scanned.isAwaited {
				t.Errorf("limit %d: a short blob depends on the roster, or is awaited", limit)
			}

			record("b", risk{dependsOnRoster: true, isAwaited: true})
			record("c", risk{isShort: true})
			duringScan := l.dependsOnRoster()
			l.finishScan()
			if !duringScan || !l.dependsOnRoster() || l.overflow.isAwaited != (limit == 0) || l.overflow.hasBlobs != (limit == 0) {
				t.Errorf("limit %d: the roster matters during the scan: %t, and then the ledger is %+v; want it to matter", limit, duringScan, l)
			}
		}
	}
}
