package census

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

func TestRiskOfASavedBlob(t *testing.T) {
	for name, row := range map[string]struct {
		zones, holders string
		isDown         bool
		want           risk
	}{
		"evicted":                    {"a", "", false, risk{}},
		"evicted, in an outage":      {"a", "", true, risk{availability: Unavailable, isShort: true}},
		"cached, in an outage":       {"a", "a2", true, risk{isShort: true, onlyNode: "a2"}},
		"returning to the disks":     {"", "", false, risk{isShort: true}},
		"returning, in an outage":    {"", "", true, risk{availability: Unavailable, isShort: true}},
		"on all disks, in an outage": {"", "a1 a2", true, risk{}},
	} {
		m := newTestMesh(t, "a1 a2", 2, maxEntries)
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
		if got := (risk{availability: r.availability, isShort: r.isShort, onlyNode: r.onlyNode}); got != row.want {
			t.Errorf("%s: got %+v, want %+v", name, got, row.want)
		}
	}
}
