package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestHealthWhilePushesAreRefused: the leader of a mesh of two cannot confirm a push alone.
func TestHealthWhilePushesAreRefused(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.nodes[1].Stop()
		c.await("the health to name the refusal", func() error {
			if s := c.nodes[0].Status(t.Context()); !strings.HasSuffix(s.Health, "pushes are refused") || !s.IsMeshProblem {
				return fmt.Errorf("health %q, votes %q", s.Health, s.Votes.Summary)
			}
			return nil
		})
	})
}
