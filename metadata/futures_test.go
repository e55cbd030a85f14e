package metadata

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// A replica that becomes read-only shuts Raft down while callers are still at work. Raft then picks at
// random between refusing a call and queueing it, hence the repetitions.
func TestFuturesFailAfterShutdown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		must(t, n.shutDownRaft().Error())
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		apply := func() raft.Future { return n.raft.Apply(nil, enqueueTimeout) }
		for range 20 {
			for name, call := range map[string]func() raft.Future{"apply": apply, "barrier": n.barrier, "transfer": n.raft.LeadershipTransfer} {
				if err := n.awaitFuture(ctx, call); !errors.Is(err, raft.ErrRaftShutdown) {
					t.Fatalf("%s: %v", name, err)
				}
			}
		}
	})
}
