package gossip_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
)

// TestRivals: a node that goes on at two addresses is named with both of them.
func TestRivals(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		a, b := startMember(t, memberConfig(t, 0)), startMember(t, memberConfig(t, 1))
		copied := startMember(t, memberConfig(t, 1))
		join(t, a, b)
		join(t, copied, a)
		var got []gossip.Rival
		eventually(t, a, "one node at two addresses", func() bool {
			got = a.Rivals()
			return len(got) == 1
		})
		for _, m := range []*gossip.Members{b, copied} {
			if got[0].Name != "node1" || !slices.Contains(got[0].Addrs[:], m.Address()) {
				t.Errorf("%+v, without %s", got, m.Address())
			}
		}
	})
}

// TestCopyLeavesOriginalReachable: a second address counts only until the first one answers.
func TestCopyLeavesOriginalReachable(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		original, clone := memberConfig(t, 1), memberConfig(t, 1)
		clone.Meta.Peer = "127.0.0.1:9"
		a, b := startMember(t, memberConfig(t, 0)), startMember(t, original)
		join(t, a, b)
		join(t, startMember(t, clone), a)
		eventually(t, a, "the address of the original, beside the note about the copy", func() bool {
			noted := len(a.Rivals()) == 1
			addr, _ := a.Addr(original.ID)
			return noted && addr == original.Meta.Peer
		})
	})
}

// TestCopyOfOnlyMember: a machine that was cloned with the only node of a mesh on it, and is
// to join that mesh. Both nodes say so.
func TestCopyOfOnlyMember(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		a, clone := startMember(t, memberConfig(t, 0)), memberConfig(t, 0)
		clone.Seeds = []string{a.Address()}
		b := startMember(t, clone)
		for _, m := range []*gossip.Members{a, b} {
			eventually(t, m, "one node at two addresses", func() bool {
				got := m.Rivals()
				return len(got) == 1 && slices.Contains(got[0].Addrs[:], a.Address()) && slices.Contains(got[0].Addrs[:], b.Address())
			})
		}
		if _, err := b.Join(t.Context(), []string{a.Address()}); !errors.Is(err, gossip.ErrCopied) {
			t.Errorf("the copy joins with %v", err)
		}
	})
}
