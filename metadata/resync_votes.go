package metadata

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// The entries and votes that a voter has lost may have counted towards a quorum (Alagappan et al., "Protocol-Aware
// Recovery for Consensus-Based Storage", FAST 2018). These rules keep it from contradicting them:
//
//   - No node votes in the term in which it started. So only its term must survive, which has a second copy.
//   - Until a resync has caught up, the node votes for no candidate, including itself, whose log ends before
//     Floor. With its old log it would have refused them.
//   - If it cannot know where its log ended, or in which term, it is no part of any quorum: it grants no vote, takes
//     no entry and confirms no leader. That ends when a quorum of the others confirms a leader, which then has every
//     committed entry. Floor becomes the term after that leader's.
//   - The only voter abstains until it has what every other member has (resync_sole_voter.go).

var errAbstaining = errors.New("it has lost a part of its Raft log, and waits for a quorum of the others")

func (c *Catalog) isAbstaining() bool {
	r := c.resync.Load()
	return r != nil && r.IsTailLost
}

// checkCountsForQuorum returns an error if this node's term must not confirm a leader.
func (c *Catalog) checkCountsForQuorum() error {
	if c.isAbstaining() {
		return oci.ErrUnavailable.Because("this node abstains: %v", errAbstaining)
	}
	return c.checkNotReadOnly()
}

// isEligibleLeader reports whether this node may vote for a candidate whose log ends at end.
func (c *Catalog) isEligibleLeader(end state.Position) bool {
	r := c.resync.Load()
	return r == nil || (!r.IsTailLost && !end.Before(r.Floor))
}

// awaitConfirmedLeader returns when the node no longer abstains, or ctx ends. Heartbeats still reach an abstaining
// node, and tell it the leader and its term.
func (c *Catalog) awaitConfirmedLeader(ctx context.Context) {
	pauses := backoff.Exponential{First: c.cfg.Timing.Tick, Max: 10 * c.cfg.Timing.Tick}
	var pause time.Duration
	var nextReclaim time.Time
	for c.isAbstaining() && ctx.Err() == nil {
		_, err := c.readIndexCalls.awaitNext(ctx)
		switch {
		case err == nil:
			_ = c.endAbstention(state.Position{Term: c.raft.CurrentTerm() + 1}) // the next round retries
		case c.reclaimer.record != nil && !time.Now().Before(nextReclaim):
			c.reclaimer.attempt(ctx)
			pause = pauses.Next(pause)
			nextReclaim = time.Now().Add(pause)
		}
		if c.isAbstaining() {
			backoff.Sleep(ctx, c.cfg.Timing.Tick)
		}
	}
}

// endAbstention lets the node take entries, and vote in later terms for logs that reach floor.
func (c *Catalog) endAbstention(floor state.Position) error {
	r := *c.resync.Load()
	r.IsTailLost = false
	r.Floor = floor
	if err := r.write(c.cfg.Dir); err != nil {
		return err
	}
	c.spentTerm.Store(c.raft.CurrentTerm())
	c.resync.Store(&r)
	return nil
}

// selfVoteGuard is Raft's stable store, and refuses the node's vote for itself while its log is not eligible. The
// transport cannot stop that election if the start of the log names the node as the only voter.
type selfVoteGuard struct {
	raft.StableStore
	c *Catalog
}

func (g selfVoteGuard) Set(key, val []byte) error {
	if string(key) == raftstore.VoteKey && string(val) == g.c.cfg.ID && g.c.resync.Load() != nil {
		if end, err := g.c.lastLogPosition(); err != nil || !g.c.isEligibleLeader(end) {
			return errors.New("this node has not yet fetched the metadata that it discarded")
		}
	}
	return g.StableStore.Set(key, val)
}
