package metadata

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/compare"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// newStateChecker connects package compare to c, whose state must be open.
func newStateChecker(c *Catalog) *compare.Checker {
	return compare.New(compare.Config{
		ID: c.cfg.ID, State: c.state, Client: c.cfg.Client, Log: c.log, FirstDelay: c.cfg.Timing.Compare,
		Alive: c.cfg.Alive, Start: c.tasks.Go,
		IsLeader: func() bool { return c.raft.State() == raft.Leader },
		Voters: func() []string {
			voters, _ := c.votersAndNonVoters()
			return voters
		},
		Commit: func(ctx context.Context, requestID string) error {
			ctx, cancel := context.WithTimeout(ctx, writeTimeout)
			defer cancel()
			expireNothing := &wire.Command_Expire{Expire: &wire.Expire{}} // members of all versions can apply it
			_, err := c.proposeWithRetry(ctx, &wire.Command{Version: 1, RequestId: requestID, Op: expireNothing})
			return err
		},
		Replace: func(cause error) { c.state.Fatal(&state.Unfit{Err: cause}) },
	})
}

// StateMismatches describes the members whose state differed at the last comparison.
func (c *Catalog) StateMismatches() []string { return c.stateChecker.Warnings() }
