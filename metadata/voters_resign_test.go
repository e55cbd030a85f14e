package metadata

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestResign stops the leader and another voter of five members together.
func TestResign(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 5, 3)
		leaving := []*testNode{m.leader(), votingFollower(m)}
		ctx, cancel := context.WithCancel(t.Context())
		var resigning sync.WaitGroup
		defer resigning.Wait()
		defer cancel()
		for _, n := range leaving {
			resigning.Go(func() { n.Resign(ctx) })
		}
		eventually(t, "the votes to move, and a third member to be refused", func() error {
			leader := m.leader()
			if voters := leader.Status().Voters; len(voters) != 3 || contains(voters, leaving[0].id) || contains(voters, leaving[1].id) {
				return fmt.Errorf("the voters are %v", voters)
			}
			if len(leader.demotions.excludeFrom(leader.Members(), time.Now())) != 3 {
				return errors.New("the leader has not heard from both")
			}
			if _, err := leader.serveResign(ctx, fmt.Appendf(nil, `{"id":%q}`, leader.id)); !errors.Is(err, oci.ErrUnavailable) {
				t.Fatalf("one of the last three members resigns: %v", err)
			}
			return nil
		})
		cancel()
		resigning.Wait()
		for _, n := range leaving {
			n.stop()
		}
		eventually(t, "a write", func() error { return m.leader().push("r", "x", 0) })
	})
}
