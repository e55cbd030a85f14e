package metadata

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// This file implements linearizable reads on any node with ReadIndex (Raft thesis, section 6.4).
//
// A read is current if this replica has applied everything that was committed when the read began.
// The leader knows the commit index, provided that it is still the leader, which it confirms by
// checking that a majority of the voters have seen no later term. raft.VerifyLeader is not used: it
// counts non-voters, so it succeeds on a leader that is cut off from all other voters.

// slowTagReadDelay is how long a read of a tag waits before Config.OnSlowTagRead is called. It exceeds
// a round trip by satellite.
const slowTagReadDelay = time.Second

// readIndex is the result of one round: a replica that has applied index has everything that was
// committed at the time began.
type readIndex struct {
	index uint64
	began time.Time
}

// readState tracks when this replica was last known to be current.
type readState struct {
	sync.Mutex
	lastConfirmed time.Time     // start of the last successful round; zero if none since Open
	lastRoundTime time.Duration // duration of that round
	retryAfter    time.Time     // after a failed round, reads fail fast until this time
	lastErr       error         // error of the last failed round
}

// catchUpOrFailFast waits until this replica has everything that was committed before the call, or
// returns ErrUnavailable after timeout. For a short time after a failure, it fails without trying.
func (c *Catalog) catchUpOrFailFast(ctx context.Context, timeout time.Duration) error {
	if c.isSuspended() {
		return errStalled
	}
	c.readState.Lock()
	retryAfter, lastErr := c.readState.retryAfter, c.readState.lastErr
	c.readState.Unlock()
	if time.Now().Before(retryAfter) {
		return c.ExplainLostQuorum(unconfirmedReadError(lastErr))
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := c.catchUpWithRetry(limited)
	if err == nil {
		return nil
	}
	if ctx.Err() == nil {
		c.readState.Lock()
		c.readState.retryAfter = time.Now().Add(c.cfg.Timing.Proof)
		c.readState.lastErr = err
		c.readState.Unlock()
	}
	return c.ExplainLostQuorum(unconfirmedReadError(err))
}

// readIndexTimeout returns the timeout for obtaining one read index. It is longer if a voter is in another
// zone, because a new connection takes three round trips, each over half a second on a satellite link. If no
// leader is known, the short Timing.Proof applies.
func (c *Catalog) readIndexTimeout() time.Duration {
	if c.leader() == "" {
		return c.cfg.Timing.Proof
	}
	voters, _ := c.votersAndNonVoters() // the voters include the leader
	return c.responseTimeout(voters...)
}

// tagReadTimeout returns how long a read of a tag waits for the leader.
func (c *Catalog) tagReadTimeout() time.Duration {
	limit := c.readIndexTimeout()
	c.readState.Lock()
	defer c.readState.Unlock()
	if c.cfg.TagReads == Strict || c.readState.lastConfirmed.IsZero() {
		return limit
	}
	return staleReadTimeout(limit, c.cfg.Timing.Proof, c.readState.lastRoundTime)
}

// staleReadTimeout shortens limit, down to three quarters of it, for a read that can fall back on
// the local replica. The whole limit is meant for a new connection by satellite, so a read gets
// eight times as long as the last round. More would only prolong the pulls that meet the loss of the
// leader's zone.
func staleReadTimeout(limit, least, lastRoundTime time.Duration) time.Duration {
	return min(limit, max(limit*3/4, least, 8*lastRoundTime))
}

// responseTimeout returns the time limit for a response from any of the members. It is longer if one
// is in another zone.
func (c *Catalog) responseTimeout(ids ...string) time.Duration {
	if slices.ContainsFunc(ids, c.trans.IsRemote) {
		return c.cfg.Timing.Far
	}
	return c.cfg.Timing.Proof
}

// catchUpAcrossElection waits until this replica has everything that was committed before the call. Like a
// write, it waits for a running election to finish. It is for reads that have no stale result to fall back
// on, such as a local miss. Once the leader has been unreachable for longer than an election takes, it fails
// as fast as other reads.
func (c *Catalog) catchUpAcrossElection(ctx context.Context) error {
	if c.isCurrentAsSoleVoter() {
		return nil
	}
	ctx, stop := c.tasks.WithShutdown(ctx)
	defer stop()
	if c.isLeaderUnreachable() || c.isSuspended() {
		return c.catchUpOrFailFast(ctx, c.readIndexTimeout())
	}
	limited, cancel := context.WithTimeout(ctx, c.leaderWaitTimeout())
	defer cancel()
	if err := c.catchUpWithRetry(limited); err != nil {
		return c.ExplainLostQuorum(unconfirmedReadError(err))
	}
	return nil
}

// leaderWaitRounds is for how many rounds of an election reads and writes wait for a new leader.
const leaderWaitRounds = 4

// leaderWaitTimeout returns how long reads wait for a new leader. Unlike writes, they do not wait for
// the longer rounds of a slow disk, so that pulls stay quick.
func (c *Catalog) leaderWaitTimeout() time.Duration { return leaderWaitRounds * c.cfg.Timing.Election }

// isLeaderUnreachable reports whether this node has had no contact with a leader for longer than
// leaderWaitTimeout. The quorum is then probably lost or out of this node's reach.
func (c *Catalog) isLeaderUnreachable() bool { return c.isLeaderSilentFor(c.leaderWaitTimeout()) }

// isLeaderSilentFor reports whether this node has had no contact with a leader for longer than limit.
func (c *Catalog) isLeaderSilentFor(limit time.Duration) bool {
	if c.raft.State() == raft.Leader { // first, because the times below are set before the state changes
		return false
	}

	c.readState.Lock()
	heard := c.readState.lastConfirmed
	c.readState.Unlock()
	if ledUntil := c.ledUntil.Load(); ledUntil != nil && ledUntil.After(heard) {
		heard = *ledUntil
	}
	for _, at := range []time.Time{c.openedAt, c.raft.LastContact()} {
		if at.After(heard) {
			heard = at
		}
	}
	return time.Since(heard) > limit
}

// noteEndOfLead must precede the notification of each change of the leader. Raft counts its own lead as a contact too, but
// only after it has shown that it no longer leads.
func (c *Catalog) noteEndOfLead() {
	if c.leaderWatchers.LastLeader() == c.cfg.ID {
		c.ledUntil.Store(new(time.Now()))
	}
}

// unconfirmedReadError returns the error for a read that could not catch up with the leader. If cause says
// that the replica is read-only, it is returned unchanged.
func unconfirmedReadError(cause error) error {
	if errors.Is(cause, oci.ErrDiskFull) {
		return cause
	}
	return oci.ErrUnavailable.Because("this node cannot confirm the latest state with the leader").Wrap(cause)
}

// catchUpWithRetry calls catchUpOnce with back-off until it succeeds or ctx ends. Each attempt uses
// a new round.
func (c *Catalog) catchUpWithRetry(ctx context.Context) error {
	err := c.catchUpOnce(ctx)
	if err == nil {
		return nil
	}
	leaderChanged := make(chan struct{}, 1)
	defer c.leaderWatchers.Add(func(string) { backoff.Wake(leaderChanged) })()
	pauses := backoff.Exponential{First: 5 * time.Millisecond, Max: 100 * time.Millisecond}
	for pause := pauses.First; err != nil; pause = pauses.Next(pause) {
		select {
		case <-ctx.Done():
			return err
		case <-c.readOnly.begun:
			return c.checkNotReadOnly()
		case <-leaderChanged:
		case <-time.After(pause):
		}
		err = c.catchUpOnce(ctx)
	}
	return nil
}

// catchUpOnce obtains a read index and waits until this replica has applied it.
func (c *Catalog) catchUpOnce(ctx context.Context) error {
	if err := c.checkTakesPart(); err != nil {
		return err
	}
	r, err := c.soleVoterReadIndex()
	if err != nil {
		r, err = c.readIndexCalls.awaitNext(ctx)
	}
	if err != nil {
		return err
	}
	if err := c.state.WaitApplied(ctx, r.index); err != nil {
		return fmt.Errorf("wait for entry %d, of which %d is applied: %w", r.index, c.state.Applied(), err)
	}
	c.recordCaughtUp(r)
	return nil
}

// recordCaughtUp notes that the replica was current at r.began, and ends the fail-fast period.
func (c *Catalog) recordCaughtUp(r readIndex) {
	c.readState.Lock()
	defer c.readState.Unlock()
	if r.began.After(c.readState.lastConfirmed) {
		c.readState.lastConfirmed = r.began
		c.readState.lastRoundTime = time.Since(r.began)
	}
	c.readState.retryAfter = time.Time{}
}

// isCurrentAsSoleVoter reports whether this node is the only voter and has applied everything
// committed. This fast path avoids timers and contexts, which would be most of the cost of a read.
func (c *Catalog) isCurrentAsSoleVoter() bool {
	r, err := c.soleVoterReadIndex()
	if err != nil || c.state.Applied() < r.index {
		return false
	}
	c.recordCaughtUp(r)
	return true
}

// soleVoterReadIndex returns a read index without contacting another node. It fails unless this node
// is the leader and the only voter.
func (c *Catalog) soleVoterReadIndex() (readIndex, error) {
	began := time.Now()
	if c.raft.State() != raft.Leader || !c.isSoleVoter() || c.IsReadOnly() {
		return readIndex{}, errNotLeader
	}
	term, index, err := c.lastCommittedCommand()
	if err == nil && (!c.isLeaderInTerm(term) || !c.isSoleVoter()) {
		err = errNotLeader
	}
	if err == nil {
		c.readRounds.Add(1)
	}
	return readIndex{index, began}, err
}

// requestReadIndex asks the leader for a read index, on behalf of one batch of waiting reads.
func (c *Catalog) requestReadIndex(ctx context.Context) (readIndex, error) {
	c.readRounds.Add(1)
	began := time.Now()
	leader := c.leader()
	switch leader {
	case "":
		return readIndex{}, oci.ErrUnavailable.Because("no leader is known")
	case c.cfg.ID:
		index, err := c.leaderChecks.awaitNext(ctx)
		return readIndex{index, began}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer c.leaderWatchers.Add(func(now string) {
		if now != "" && now != leader {
			cancel()
		}
	})()
	var term uint64
	if c.resync.Load() == nil && !c.IsReadOnly() { // otherwise this node is no part of a quorum
		term = c.raft.CurrentTerm() // read after every read of the batch began, as readIndexConfirmedBy requires
	}
	index, err := c.queryReadIndexOrTerm(ctx, leader, queryReadIndex, term)
	return readIndex{index, began}, err
}

// isRoundCheap reports whether another round can start without a new connection to the leader.
func (c *Catalog) isRoundCheap() bool {
	leader := c.leader()
	return leader == c.cfg.ID || c.queryStreams.get(leader, queryReadIndex) != nil
}

// readIndexConfirmedBy returns a read index for the reads of member asker without contacting any other
// node, if the asker and this leader are a majority of the voters. askerTerm is the term that the asker
// had after those reads began. The asker's identity must come from its connection.
//
// A read can miss a commit only if a leader of a later term was elected before the read began. The first
// such leader has every entry that this one has committed, and a configuration changes only after the
// previous change is committed. So it was elected by a majority of this leader's latest configuration, or
// of the one before, which differs by one server. Either majority includes the asker or this node. A voter
// adopts a term before it votes in it, and terms never decrease. But both were still in this leader's term
// after the read began: the asker when it sent the query, and this node in the last check below. So no
// such leader existed, however long the query was delayed. No clock takes part.
//
// This is the proof of confirmTermWithQuorum, with the voter's answer sent ahead. It holds only for the
// asker's own reads: other reads may have begun after the asker read its term.
func (c *Catalog) readIndexConfirmedBy(asker string, askerTerm uint64) (index uint64, ok bool) {
	term, index, err := c.lastCommittedCommand()
	if err != nil || askerTerm != term || asker == c.cfg.ID {
		return 0, false
	}
	voters, _ := c.votersAndNonVoters()
	isMajority := len(voters) <= 3 && slices.Contains(voters, asker) && slices.Contains(voters, c.cfg.ID)
	return index, isMajority && c.isLeaderInTerm(term) && !c.IsReadOnly()
}

// leaderReadIndex obtains a read index on the leader. It returns the index of the last command that was
// committed when the call began, after a quorum has confirmed that this node was still the leader.
func (c *Catalog) leaderReadIndex(ctx context.Context) (uint64, error) {
	term, index, err := c.awaitLastCommitted(ctx)
	if err != nil {
		return 0, err
	}
	voters, _ := c.votersAndNonVoters()
	if err := c.confirmTermWithQuorum(ctx, term, voters); err != nil {
		return 0, err
	}
	// The majority counted above must belong to the current configuration. Configurations change by
	// one server at a time, so equal lists mean either no change, or changes that this node
	// committed meanwhile, which also proves that it was the leader.
	if now, _ := c.votersAndNonVoters(); !slices.Equal(now, voters) || !c.isLeaderInTerm(term) {
		return 0, oci.ErrUnavailable.Because("the voters changed meanwhile")
	}
	return index, nil
}

// awaitLastCommitted returns the leader's term and the index of its last committed command. On a newly
// elected leader, it first waits until the commit index is known.
func (c *Catalog) awaitLastCommitted(ctx context.Context) (term, index uint64, err error) {
	for {
		if term, index, err = c.lastCommittedCommand(); err == nil || c.raft.State() != raft.Leader {
			return term, index, err
		}
		select {
		case <-ctx.Done():
			return 0, 0, err
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// lastCommittedCommand returns the leader's term and the index of its last committed command. It
// fails until an entry of that term is committed, because the commit index is unreliable before
// (thesis, section 6.4, step 1).
//
// It returns a command's index because replicas wait for it, and they learn that a barrier or an
// internal entry is committed only from Raft's next message, up to CommitTimeout later. The leader's
// applied index would be wrong: entries are applied asynchronously, so a follower may already have
// served what a new leader has yet to apply.
func (c *Catalog) lastCommittedCommand() (term, index uint64, err error) {
	term = c.raft.CurrentTerm()
	if c.raft.State() != raft.Leader {
		return 0, 0, errNotLeader.WithDetail(c.leader())
	}
	commit := c.raft.CommitIndex()
	if c.logs.TermAt(commit) != term {
		return 0, 0, oci.ErrUnavailable.Because("the leader was elected just now")
	}
	index, ok := c.logs.LastCommandUpTo(commit)
	if !ok {
		// The log has only internal entries. All earlier commands are in a snapshot, which the state
		// includes.
		index = c.state.Applied()
	}
	return term, index, nil
}

// isLeaderInTerm reports whether this node is still the leader of term.
func (c *Catalog) isLeaderInTerm(term uint64) bool {
	return c.raft.State() == raft.Leader && c.raft.CurrentTerm() == term
}

// confirmTermWithQuorum returns nil once a majority of voters, counting this node, have reported
// after the start of the call that they are still in term. A voter adopts a later term before voting
// in it, so no later leader can have been elected before the call. Non-voters prove nothing and are
// not asked.
func (c *Catalog) confirmTermWithQuorum(ctx context.Context, term uint64, voters []string) error {
	if !slices.Contains(voters, c.cfg.ID) {
		return errNotLeader
	}
	missing := len(voters) / 2 // confirmations still needed, besides this node's own
	if missing == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		term uint64
		err  error
	}
	answers := make(chan answer, len(voters))
	for _, id := range voters {
		if id == c.cfg.ID {
			continue
		}
		if !c.tasks.Go(func(context.Context) {
			term, err := c.termBatcherFor(id).awaitNext(ctx)
			answers <- answer{term, err}
		}) {
			return errClosed
		}
	}
	var errs []error
	for left := len(voters) - 1; left >= missing; left-- {
		switch a := <-answers; {
		case a.err != nil:
			errs = append(errs, a.err)
		case a.term > term:
			return errNotLeader
		case a.term == term:
			missing--
			if missing == 0 {
				return nil
			}
		default: // the voter is in an earlier term, which neither confirms nor refutes
			errs = append(errs, errors.New("a voter is behind"))
		}
	}
	return oci.ErrUnavailable.Because("a majority of the voters is unreachable").Wrap(errors.Join(errs...))
}

// termBatcherFor returns the batcher that asks voter id for its term. A request outlives the quorum check
// that started it, so that the slowest voter's connection is not cancelled every time. Batching also bounds
// the requests outstanding to a hung voter, which would otherwise get one per check.
func (c *Catalog) termBatcherFor(id string) *callBatcher[uint64] {
	c.termQueries.Lock()
	defer c.termQueries.Unlock()
	r := c.termQueries.of[id]
	if r == nil {
		r = &callBatcher[uint64]{
			tasks:      c.tasks,
			timeout:    func() time.Duration { return c.responseTimeout(id) },
			run:        func(ctx context.Context) (uint64, error) { return c.queryReadIndexOrTerm(ctx, id, queryTerm, 0) },
			mayOverlap: func() bool { return c.queryStreams.get(id, queryTerm) != nil },
		}
		c.termQueries.of[id] = r
	}
	return r
}

// Writable returns nil if the mesh can accept a write now, that is, a leader and a majority of the
// voters respond.
func (c *Catalog) Writable(ctx context.Context) error {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if err := c.CheckDisk(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.readIndexTimeout())
	defer cancel()
	if err := c.catchUpWithRetry(ctx); err != nil {
		return c.ExplainLostQuorum(oci.ErrUnavailable.Because("the mesh cannot accept writes now").Wrap(err))
	}
	return c.CheckUpgraded()
}
