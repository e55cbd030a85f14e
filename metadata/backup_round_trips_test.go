package metadata

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// The round trips are a check of the quorum, the first demotion, and the snapshot.
func TestRoundTripsOfARestoreAtTheLeader(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		from := newMesh(t)
		must(t, from.add("z").push("r", "x", 1))
		stream := backup(t, from.nodes[0])

		m := newMesh(t)
		m.roundTrip = 200 * time.Millisecond
		m.timing = Timing{}
		m.addZones("abc", 3)
		leader := m.leader()

		// The restore and the next promotion each wait for a member, and neither must need a handshake.
		var connecting sync.WaitGroup
		for _, n := range slices.Concat(m.nodes, m.nodes) {
			connecting.Go(func() { leader.HasApplied(t.Context(), n.id, 1) })
		}
		connecting.Wait()
		time.Sleep(2 * m.roundTrip)

		began := time.Now()
		must(t, leader.Restore(t.Context(), bytes.NewReader(stream), leader.LogTime()))

		took := float64(time.Since(began)) / float64(m.roundTrip)
		t.Logf("%.1f round trips", took)
		if took > 3.8 {
			t.Errorf("the restore has taken %.1f round trips, want 3 and some computation", took)
		}
		for _, n := range m.nodes {
			if tag, err := n.TagHere("r", "x"); err != nil || tag.Digest == "" {
				t.Errorf("after the restore, %s has the tag %+v (%v), want the backup's", n.id, tag, err)
			}
		}
		m.settle(3)
		m.wantEqualReplicas(t)
	})
}
