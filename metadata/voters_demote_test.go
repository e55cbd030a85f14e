package metadata

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// A voter of three is removed while gossip shows it as up, and it does not answer the leader. Both followers must lose
// their votes, in an order that does not depend on their IDs.
func TestRemoveUnresponsiveVoter(t *testing.T) {
	t.Parallel()
	for i := range 2 {
		t.Run(fmt.Sprint("follower ", i), func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, 3, 3)
				leader := m.leader()
				silent := slices.DeleteFunc(m.running(), func(n *testNode) bool { return n == leader })[i]
				m.mu.Lock()
				m.ghost = silent.id
				m.mu.Unlock()
				silent.stop()
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				must(t, leader.Remove(ctx, silent.id))
				m.removed(t, silent)
				m.drop(silent)
				m.settle(1)
			})
		})
	}
}
