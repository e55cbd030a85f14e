package metadata

import (
	"context"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A node becomes ready for reads once it has caught up with a leader after starting. Until then a
// rolling restart waits for it. If no leader is reachable, as after a power cut at a site whose link
// is down, the node serves its local data after Timing.Alone, as it would have without the restart.
//
// That requires a replica that has caught up at least once, because a partly filled one may lack
// images or the access policy. With TagReads set to Strict, a node serves no tags without a leader,
// and stays unready.

// caughtUpFile is a marker file which records that this replica has caught up at least once.
const caughtUpFile = "whole"

// catchUpAfterStart retries until the replica has caught up for the first time since Open. Meanwhile
// it decides whether the node may serve without a leader.
func (c *Catalog) catchUpAfterStart(ctx context.Context) {
	_, err := durable.StatWithCopy(filepath.Join(c.cfg.Dir, caughtUpFile))
	wasCaughtUp := err == nil
	for ctx.Err() == nil {
		limited, cancel := context.WithTimeout(ctx, c.readIndexTimeout())
		err := c.catchUpWithRetry(limited)
		cancel()
		if err == nil {
			c.writeCaughtUpMarker()
			return
		}
		c.readState.Lock()
		c.readState.lastErr = err
		c.readState.Unlock()
		mayServe := wasCaughtUp && (c.resync.Load() == nil || c.isWaitingWithState()) && c.cfg.TagReads != Strict
		if c.IsReadOnly() { // no leader can help, so there is nothing to wait for
			c.servesAlone.Store(mayServe)
			return
		}
		if mayServe && !c.servesAlone.Load() && time.Since(c.openedAt) >= c.cfg.Timing.Alone && c.isLeaderUnreachable() {
			c.servesAlone.Store(true)
			c.log.Warn("no leader is reachable: this node serves the metadata that it has, and refuses pushes")
		}
	}
}

func (c *Catalog) writeCaughtUpMarker() {
	if err := durable.WriteWithCopy(filepath.Join(c.cfg.Dir, caughtUpFile), nil); err != nil {
		c.log.Warn("if this node restarts without a leader, it will not be ready for reads", "error", err)
	}
}

// Proven reports whether this replica has caught up with a leader since Open.
func (c *Catalog) Proven() bool {
	c.readState.Lock()
	defer c.readState.Unlock()
	return !c.readState.lastConfirmed.IsZero()
}

// ServesAlone reports whether this node found no leader after starting, and began to serve its local
// data. It remains true after a leader returns.
func (c *Catalog) ServesAlone() bool { return c.servesAlone.Load() }

// Ready returns nil once this replica can serve reads, or an error that says what it is waiting for.
func (c *Catalog) Ready() error {
	if c.Proven() || c.ServesAlone() {
		return nil
	}
	if err := c.checkTakesPart(); err != nil {
		return err
	}
	if obstacle := c.reclaimer.describeObstacle(); obstacle != "" {
		return oci.ErrUnavailable.Because("%s", obstacle)
	}
	c.readState.Lock()
	lastErr := c.readState.lastErr
	c.readState.Unlock()
	voters, _ := c.votersAndNonVoters()
	switch {
	case len(voters) == 0:
		return oci.ErrUnavailable.Because("this node is not a member yet: no leader has sent it the metadata")
	case c.leader() == "":
		return oci.ErrUnavailable.Because("no leader is known; an election needs a quorum of %d voters", len(voters)/2+1)
	}
	if behind := c.raft.CommitIndex() - min(c.raft.AppliedIndex(), c.raft.CommitIndex()); behind > 0 {
		return oci.ErrUnavailable.Because("the metadata is %d entries behind", behind)
	}
	return unconfirmedReadError(lastErr)
}
