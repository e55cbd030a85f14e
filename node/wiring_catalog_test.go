package node

import (
	"context"
	"errors"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// lateRing is members whose ring stays as it was. It calls looked at each look.
type lateRing struct {
	mesh.Membership
	old    *ring.Ring
	looked func()
}

func (l lateRing) Ring() *ring.Ring {
	l.looked()
	return l.old
}

// TestSyncWaitsForRing: the metadata does not count as current while the ring lacks a member.
func TestSyncWaitsForRing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.nodes[0]
		old := n.members.Ring()
		c.add()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := (catalogAdapter{n.catalog, lateRing{n.members, old, cancel}}).Sync(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("with a ring that lacks a member: %v", err)
		}
		if _, err := (catalogAdapter{n.catalog, n.members}).Sync(t.Context()); err != nil {
			t.Errorf("with the ring of now: %v", err)
		}
	})
}
