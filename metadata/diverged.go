package metadata

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
)

// A leader that lacks an entry which a member has applied runs on an old copy of its disk, or was elected by such
// nodes. The two histories are never merged:
//
//   - The member refuses the leader, and asks the voters that it knows. If most of them follow that leader, the member
//     records the loss and resyncs, and keeps its old files. Otherwise it goes on refusing.
//   - The leader records the loss if that member does not answer.
//   - A sole voter whose member knows other voters is a second leader. It withdraws.

// refusalTicks is how long, in Timing.Tick, a member refuses its leader before that is reported. A member that has
// just joined, or was offline, needs a while to learn the leader's key.
const refusalTicks = 30

// historyState is a Catalog's record of a history that differs from its own.
type historyState struct {
	suspect    atomic.Pointer[suspectLeader] // nil unless this node refuses a leader
	suspectDue chan struct{}                 // capacity 1; wakes divergenceLoop
	newer      chan newerMember              // capacity 1; read by divergenceLoop
	outdated   atomic.Pointer[error]         // see Withdraw
}

// suspectLeader is a leader that lacks an entry which this node has applied.
type suspectLeader struct {
	id         string
	cause      error // from state.Overwritten
	isSnapshot bool  // its log does not reach back to the entry
	since      time.Time
}

// newerMember is a member that has applied an entry which this leader lacks.
type newerMember struct {
	id    string
	entry appliedEntry // has only an index, and is no proof yet, if the member has merely shown a longer log
}

// noteNewerMember passes m to divergenceLoop, unless that is busy. The member repeats what it has shown.
func (h *historyState) noteNewerMember(m newerMember) {
	select {
	case h.newer <- m:
	default:
	}
}

func (h *historyState) isSuspect(id string) bool {
	suspect := h.suspect.Load()
	return suspect != nil && suspect.id == id
}

// refuseLeader keeps the RPCs of leader id from Raft, until divergenceLoop has judged it. It does not block.
func (c *Catalog) refuseLeader(id string, cause error, isSnapshot bool) {
	c.history.suspect.Store(&suspectLeader{id: id, cause: cause, isSnapshot: isSnapshot, since: time.Now()})
	backoff.Wake(c.history.suspectDue)
}

// refuseCurrentLeader is refuseLeader for the sender of the RPC that Raft is handling.
func (c *Catalog) refuseCurrentLeader(cause error, isSnapshot bool) {
	if r := c.startedRaft.Load(); r != nil {
		_, id := r.LeaderWithID()
		c.refuseLeader(string(id), cause, isSnapshot)
	}
}

func (c *Catalog) divergenceLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.history.suspectDue:
			c.judgeSuspect(ctx)
		case member := <-c.history.newer:
			c.judgeNewerMember(ctx, member)
		}
	}
}

// judgeSuspect returns once this node has given up its history for the suspect's, or that node no longer leads.
func (c *Catalog) judgeSuspect(ctx context.Context) {
	for hasWarned := false; ctx.Err() == nil; backoff.Sleep(ctx, c.cfg.Timing.Tick) {
		suspect := c.history.suspect.Load()
		if suspect == nil {
			return
		}
		if c.isFollowedByKnownVoters(ctx, suspect.id) {
			_ = c.recordDroppedHistory(ctx, suspect.id, suspect.isSnapshot) // scheduleResync tries again, and reports a failure
			c.state.Fatal(suspect.cause)
			return
		}
		if !hasWarned {
			c.log.Error("this node refuses a leader that most of its voters do not follow", "leader", suspect.id, "reason", suspect.cause)
			hasWarned = true
		}
		_ = c.probeLeader(ctx, suspect.id, c.lastAppliedEntry()) // shows the suspect what it lacks
		if standing, err := c.fetchStanding(ctx, suspect.id); err != nil || standing.Leader != suspect.id {
			c.history.suspect.CompareAndSwap(suspect, nil) // if it leads again, its entries are refused again
		}
	}
}

func (c *Catalog) fetchStanding(ctx context.Context, id string) (reclaim.Standing, error) {
	ctx, cancel := context.WithTimeout(ctx, c.responseTimeout(id))
	defer cancel()
	return c.reclaimer.newReplica().FetchStanding(ctx, id)
}

// isFollowedByKnownVoters reports whether a majority of the voters that this node knows, not counting itself, follows leader.
func (c *Catalog) isFollowedByKnownVoters(ctx context.Context, leader string) bool {
	led, err := c.fetchStanding(ctx, leader)
	if err != nil {
		return false
	}
	voters, _ := c.votersAndNonVoters()
	answers, _ := peer.Gather(ctx, without(voters, []string{c.cfg.ID}), nil, 0, c.fetchStanding)
	followers := 0
	for _, a := range answers {
		hasTakenEntry := a.Value.End.Term == led.Term // a voter names its leader after a heartbeat, and may still refuse the log
		if a.Value.Term == led.Term && hasTakenEntry && a.Value.Leader == leader {
			followers++
		}
	}
	return followers > len(voters)/2
}

// probeLeader returns nil if a quorum confirms leader, and its log does not contradict entry.
func (c *Catalog) probeLeader(ctx context.Context, leader string, entry appliedEntry) error {
	ctx, cancel := context.WithTimeout(ctx, 2*c.cfg.Timing.Far)
	defer cancel()
	return c.post(ctx, leader, entry.addTo("/metadata/readindex"), nil, new(indexMessage))
}

// isEntryRefused reports whether err is a leader's answer to an applied entry that it lacks.
func isEntryRefused(err error) bool {
	return err != nil && strings.Contains(err.Error(), lacksEntryText)
}

// recordDroppedHistory records that this node gives up changes which leader lacks. It tells the members at once,
// because the node is about to stop, and may not be started again.
func (c *Catalog) recordDroppedHistory(ctx context.Context, leader string, isSnapshot bool) error {
	loss := c.describeDroppedHistory(newerMember{c.cfg.ID, c.lastAppliedEntry()})
	if loss.To.IsZero() && c.state.Applied() > 0 {
		loss.To = c.state.Now()
	}
	if !isSnapshot {
		loss.From = c.findLastCommonTime(ctx, leader)
	}
	if err := c.RecordLoss(loss); err != nil {
		return err
	}
	listTargets := func() []string { // gossip may not have found the leader yet
		voters, nonVoters := c.votersAndNonVoters()
		return slices.Compact(slices.Sorted(slices.Values(slices.Concat(voters, nonVoters, []string{leader}))))
	}
	c.shareLosses(ctx, listTargets, new(backoff.Schedule))
	return nil
}

func (c *Catalog) describeDroppedHistory(m newerMember) repair.Loss {
	loss := repair.Loss{
		ID: fmt.Sprintf("dropped.%d.%d", m.entry.term, m.entry.index),
		Cause: fmt.Sprintf("the leader runs on an older copy of the metadata than %s had, whose own is kept in its raft/damaged/ "+
			"(see \"Getting dropped changes back\" in docs/guides/operate/failover.md)", c.nameOf(m.id)),
	}
	if m.entry.appendedAt > 0 {
		loss.To = time.Unix(0, m.entry.appendedAt)
	}
	return loss
}

// findLastCommonTime returns when the last entry was written that leader has too, or zero if that is unknown.
func (c *Catalog) findLastCommonTime(ctx context.Context, leader string) time.Time {
	first, err := c.logs.FirstIndex()
	applied := c.state.Applied()
	if err != nil || first == 0 || first > applied {
		return time.Time{}
	}
	readEntry := func(offset int) (e appliedEntry) {
		e.index = first + uint64(offset)
		e.term, e.appendedAt = c.logs.TermAndAppendTime(e.index)
		return e
	}
	common := sort.Search(int(applied-first+1), func(offset int) bool { return c.probeLeader(ctx, leader, readEntry(offset)) != nil })
	if common == 0 || readEntry(common-1).appendedAt <= 0 {
		return time.Time{}
	}
	return time.Unix(0, readEntry(common-1).appendedAt)
}

// judgeNewerMember withdraws or records the loss, if this node is a leader that a quorum confirms.
func (c *Catalog) judgeNewerMember(ctx context.Context, m newerMember) {
	if _, err := c.leaderChecks.awaitNext(ctx); err != nil || m.entry.term > c.raft.CurrentTerm() || !c.contradictsEntry(m.entry) {
		return
	}
	standing, err := c.fetchStanding(ctx, m.id)
	loss := c.describeDroppedHistory(m)
	isRecorded := slices.ContainsFunc(c.listLosses(), func(l Loss) bool { return l.Cause == loss.Cause && c.cfg.Now().Sub(l.At) < time.Minute })
	switch {
	case err == nil && m.entry.term == 0 && standing.Applied <= c.state.Applied(): // the longer log has no applied command
	case err == nil && c.isSoleVoter() && standing.HasOtherVoter(c.cfg.ID):
		if c.cfg.OnOutdated != nil {
			c.cfg.OnOutdated(c.nameOf(m.id))
		}
	case err == nil: // the member records the loss itself, if it gives up its history
	case !isRecorded:
		if loss.To.IsZero() {
			loss.To = c.openedAt
		}
		if err := c.RecordLoss(loss); err != nil {
			c.log.Error("cannot record a loss", "error", err)
		}
	}
}

// Withdraw takes this replica out of Raft, because its metadata is an old copy that must confirm no change. Writes
// fail with reason from then on. Only the first call has an effect.
func (c *Catalog) Withdraw(reason error) {
	if c.history.outdated.CompareAndSwap(nil, &reason) {
		c.shutDownRaft()
	}
}

// DescribeRefusals describes the members that have long refused this leader, or the leader that this node refuses.
func (c *Catalog) DescribeRefusals() (lines []string) {
	const cause = "one of them may run on an old copy of its data folder: see flotilla status on both"
	delay := refusalTicks * c.cfg.Timing.Tick
	if suspect := c.history.suspect.Load(); suspect != nil && time.Since(suspect.since) >= delay {
		lines = append(lines, fmt.Sprintf("%s refuses %s as its leader; %s", c.nameOf(c.cfg.ID), c.nameOf(suspect.id), cause))
	}
	for _, m := range c.state.Members() {
		if c.raft.State() == raft.Leader && c.trans.HasRefusedFor(m.ID, delay) {
			lines = append(lines, fmt.Sprintf("%s refuses %s as its leader; %s", m.Name, c.nameOf(c.cfg.ID), cause))
		}
	}
	return lines
}

// nameOf returns the name of member id, or else id.
func (c *Catalog) nameOf(id string) string {
	for _, m := range c.state.Shown().Members {
		if m.ID == id {
			return m.Name
		}
	}
	return id
}
