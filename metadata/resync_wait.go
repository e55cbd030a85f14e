package metadata

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A resync empties all stores, so it begins only once its source is confirmed. Until then the node waits: it moves
// nothing, records nothing, and abstains. Its resync marker and its Raft stores are only in memory, where Raft serves to
// learn the leader. If the database is whole, the node serves it as a node without a leader does, and a recovery can
// continue from it. Every start examines the stores again.

// ErrReopen marks a call of Config.Fatal that the next Open resolves. The process need not exit.
var ErrReopen = errors.New("the metadata must be opened again")

// ErrReadFailed accompanies ErrReopen if the disk has failed a read.
var ErrReadFailed = state.ErrReadFailed

// readRetryTicks is the interval, in Timing.Tick, at which a waiting node reads stores again that it could not read.
const readRetryTicks = 10

// resyncWait is the state of a node that waits for the source of a resync.
type resyncWait struct {
	found       *repair.Findings
	committed   appliedEntry // from the commit mark, which may know more than the database
	isConfirmed atomic.Bool  // Close begins the resync
}

// openWaitingStores opens the database if it is whole, and memory in place of the other stores.
func (c *Catalog) openWaitingStores(found *repair.Findings, fatal func(error)) (err error) {
	if c.logs, err = found.OpenSalvagedLog(); err != nil {
		return err
	}
	open := state.OpenEmpty
	if found.HasWholeState() {
		open = state.Open
	}
	if c.state, err = open(c.stateConfig(fatal)); err != nil {
		return err
	}
	if c.snaps, err = raftstore.OpenSnapshots(c.snapshotDir(), c.state, c.log); err != nil {
		return err
	}
	if !found.IsUnreadable() { // otherwise the next start may use the log, which must agree with the state
		err = c.replayCommitted(found.SoleVoter == c.cfg.ID)
	}
	if err := errors.Join(err, c.checkEpoch()); err != nil {
		return err
	}
	marker := extendResyncMarker(nil, found, c.reclaimer.record)
	marker.IsTailLost = true
	if !found.HasWholeState() {
		c.state.ShowMeanwhile(&state.Roster{Cluster: marker.Cluster, Members: marker.Members})
	}
	c.resync.Store(marker)
	c.wait = &resyncWait{found: found, committed: readCommitMark(c.cfg.Dir)}
	c.state.Serve()
	c.log.Warn("this node keeps its metadata, and abstains until the other members can replace it", "problem", marker.Why)
	return nil
}

// newWaitingRaftStores omits the vote of a sole voter, which would otherwise campaign indefinitely.
func (c *Catalog) newWaitingRaftStores() (raftStores, error) {
	voters := c.wait.found.ListVoters()
	if slices.Equal(voters, []string{c.cfg.ID}) {
		voters = nil
	}
	stores, err := c.newMemoryStores(voters)
	stores.stable = selfVoteGuard{stores.stable, c}
	return stores, err
}

// awaitResyncSource has the owner reopen the metadata once it can be replaced, or can be read again.
func (c *Catalog) awaitResyncSource(ctx context.Context) {
	pauses := backoff.Exponential{First: c.cfg.Timing.Tick, Max: 10 * c.cfg.Timing.Tick}
	var pause time.Duration
	var nextSurvey time.Time
	for round := 1; ctx.Err() == nil; round++ {
		isConfirmed := c.confirmLeaderForResync(ctx)
		if !isConfirmed && c.reclaimer.record != nil && !time.Now().Before(nextSurvey) {
			isConfirmed = c.reclaimer.checkMembers(ctx)
			pause = pauses.Next(pause)
			nextSurvey = time.Now().Add(pause)
		}
		if isConfirmed {
			c.wait.isConfirmed.Store(true)
			c.requestReopen("the other members can replace it")
			return
		}
		if c.wait.found.IsUnreadable() && round%readRetryTicks == 0 && repair.FindReadFailure(c.cfg.Dir) == nil {
			c.requestReopen("it can be read again")
			return
		}
		backoff.Sleep(ctx, c.cfg.Timing.Tick)
	}
}

// confirmLeaderForResync reports whether a quorum confirms a leader whose metadata may replace this node's.
func (c *Catalog) confirmLeaderForResync(ctx context.Context) bool {
	leader := c.leader()
	if leader == "" {
		return false
	}
	err := c.probeLeader(ctx, leader, c.lastAppliedEntry())
	if !isEntryRefused(err) {
		return err == nil
	}
	if !c.isFollowedByKnownVoters(ctx, leader) || c.recordDroppedHistory(ctx, leader, false) != nil {
		return false
	}
	marker := *c.resync.Load()
	marker.KeepsOldFiles = true
	c.resync.Store(&marker)
	return true
}

func (c *Catalog) requestReopen(reason string) {
	c.failOnce.Do(func() { c.cfg.Fatal(fmt.Errorf("%w, because %s", ErrReopen, reason)) })
}

// beginConfirmedResync makes the next Open empty the stores, if their source is confirmed. They must be closed.
func (c *Catalog) beginConfirmedResync() error {
	if c.wait == nil || !c.wait.isConfirmed.Load() {
		return nil
	}
	if err := c.wait.found.SaveRemains(); err != nil {
		return fmt.Errorf("save the readable part of the metadata: %w", err)
	}
	return c.resync.Load().write(c.cfg.Dir)
}

// isWaitingWithState reports whether the node waits for the source of a resync, and has a whole database meanwhile.
func (c *Catalog) isWaitingWithState() bool { return c.wait != nil && c.wait.found.HasWholeState() }

// DescribeWait returns why this node waits before it replaces its metadata, and what helps. It returns "" otherwise.
func (c *Catalog) DescribeWait() string {
	if c.wait == nil {
		return ""
	}
	why := c.resync.Load().Why
	if obstacle := c.reclaimer.describeObstacle(); obstacle != "" {
		return why + "; " + obstacle
	}
	remedy := "run flotilla recover with another node first in --voters, or restore a backup"
	if c.isWaitingWithState() {
		remedy = "run flotilla recover, which accepts this node's database"
	}
	return why + "; this node has changed nothing, and has no vote until the other voters have a leader; if they cannot elect one, " + remedy
}

// checkTakesPart returns an error if this replica can neither write nor catch up until it is opened again.
func (c *Catalog) checkTakesPart() error {
	if c.wait != nil {
		return oci.ErrUnavailable.Because("%s", c.DescribeWait())
	}
	if reason := c.history.outdated.Load(); reason != nil {
		return *reason
	}
	return c.checkNotReadOnly()
}

// isStaleAppend reports whether rpc has entries from a leader of an earlier term. Raft must reject those even for an
// abstaining node, or that leader would never begin a term that the node can follow.
func (c *Catalog) isStaleAppend(rpc raft.RPC) bool {
	a, isAppend := rpc.Command.(*raft.AppendEntriesRequest)
	return isAppend && a.Term < c.raft.CurrentTerm()
}
