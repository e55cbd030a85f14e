package node

import (
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestCopiedFolder: a member that gossips from two addresses is in the status.
func TestCopiedFolder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		twin := outsider(t, c.nodes[1].id(), c.nodes[1].trust.GossipKeys())
		if _, err := twin.Join(t.Context(), []string{c.nodes[0].GossipAddr()}); err != nil {
			t.Fatal(err)
		}
		c.noted(0, "one runs on a copy of the other's data folder", true)
	})
}
