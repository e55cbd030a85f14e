package metadata

import (
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// transport wraps Raft's network transport. When replication to a member fails, it waits for the
// next successful heartbeat and retries. Raft alone would back off for up to 10 s, and would not
// stop waiting when the member returns. The transport also sizes batches (raft_batch.go), and
// throttles heartbeats between zones.
type transport struct {
	*raft.NetworkTransport
	self                string
	heartbeats          *heartbeatThrottle
	electionDelay       *electionDelay
	leaderWatchers      *leaderWatchers
	isLeaderInTerm      func(term uint64) bool // reports whether self leads term, consistently with leaderWatchers
	sendBarrier         func()                 // makes Raft replicate again
	done                <-chan struct{}        // closed when the stream layer is closed
	abortStalledCalls   func(id string, since time.Time)
	inbox               chan raft.RPC                        // inbound RPCs that passed filterInboundRPCs
	isEligibleLeader    func(end state.Position) bool        // see Catalog.isEligibleLeader
	attachPrevEntryTime func(*raft.AppendEntriesRequest)     // see the function of this name
	readEntry           func(index uint64) (*raft.Log, bool) // see Catalog.readAppendedEntry
	isReadOnly          func() bool                          // see Catalog.IsReadOnly
	onVoteReply         func(took time.Duration)             // see Catalog.observeVoteReply
	readOnlyMembers     sync.Map                             // set of member IDs; see noteReadOnlyMember
	budgets             batchBudgets
	acks                logAcks

	mu               sync.Mutex
	heartbeatSignals map[raft.ServerID]chan struct{} // closed at the member's next successful heartbeat
	removed          map[raft.ServerID]bool          // servers removed from the configuration; RPCs to them are not retried
	failedHeartbeats map[raft.ServerID]time.Time     // start time of the member's last heartbeat, if it failed
}

// AppendEntries implements raft.Transport for both heartbeats and replication.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if args.PrevLogEntry == 0 && args.LeaderCommitIndex == 0 && len(args.Entries) == 0 { // Raft's own test for a heartbeat
		if t.heartbeats.canSkip(id, args.Term) {
			resp.Term = args.Term
			resp.Success = true
			return nil
		}
		begun := time.Now()
		err := t.NetworkTransport.AppendEntries(id, target, args, resp)
		t.heartbeats.recordResult(id, args.Term, err)
		t.noteReadOnlyMember(id, err)
		if err == nil {
			t.onHeartbeatSuccess(id)
		} else {
			t.onHeartbeatFailure(id, begun)
		}
		return err
	}
	batch := limitBatchSize(args.Entries)
	args.Entries = t.extendBatch(id, args.Term, batch) // Raft resumes after the last entry left in args
	t.attachPrevEntryTime(args)
	for {
		next := t.nextHeartbeat(id)
		begun := time.Now()
		err := t.NetworkTransport.AppendEntries(id, target, args, resp)
		if err == nil && resp.Success {
			t.acks.record(id, args)
			t.budgets.recordSuccess(id, encodedSize(args.Entries...), time.Since(begun))
			return nil
		}
		t.budgets.reset(id)
		args.Entries = batch
		if err == nil || !t.waitForHeartbeat(id, args.Term, next) {
			return err
		}
	}
}

// InstallSnapshot implements raft.Transport. data cannot be read twice, so after a failure it waits
// for a heartbeat and makes Raft retry.
func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	next := t.nextHeartbeat(id)
	err := t.NetworkTransport.InstallSnapshot(id, target, args, resp, data)
	if err != nil && t.waitForHeartbeat(id, args.Term, next) {
		t.sendBarrier()
	}
	return err
}

// waitForHeartbeat blocks until a successful heartbeat to id closes beat, and returns true. It returns false
// if no heartbeat can follow: id was removed, this node is no longer the leader in term, or the transport is
// shutting down.
func (t *transport) waitForHeartbeat(id raft.ServerID, term uint64, beat <-chan struct{}) bool {
	lost := make(chan struct{}, 1)
	defer t.leaderWatchers.add(func(leader string) {
		if leader != t.self {
			wake(lost)
		}
	})()
	if !t.isLeaderInTerm(term) || t.isRemoved(id) { // this may have happened during the RPC, before the watcher was added
		return false
	}
	select {
	case <-beat:
		return !t.isRemoved(id)
	case <-lost:
		return false
	case <-t.done:
		return false
	}
}

// nextHeartbeat returns a channel that is closed at the next successful heartbeat to id.
func (t *transport) nextHeartbeat(id raft.ServerID) <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heartbeatSignals[id] == nil {
		t.heartbeatSignals[id] = make(chan struct{})
	}
	return t.heartbeatSignals[id]
}

// onHeartbeatSuccess releases the RPCs that wait for id. If the previous heartbeat failed, it also
// aborts stalled RPCs.
func (t *transport) onHeartbeatSuccess(id raft.ServerID) {
	t.mu.Lock()
	missed, back := t.failedHeartbeats[id]
	delete(t.failedHeartbeats, id)
	t.releaseWaitersLocked(id)
	t.mu.Unlock()
	if back {
		t.abortStalledCalls(string(id), missed)
	}
}

// onHeartbeatFailure records the start time of a failed heartbeat to id.
func (t *transport) onHeartbeatFailure(id raft.ServerID, begun time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failedHeartbeats[id] = begun
}

// releaseWaitersLocked wakes the RPCs that wait for a heartbeat to id. t.mu must be held.
func (t *transport) releaseWaitersLocked(id raft.ServerID) {
	if next := t.heartbeatSignals[id]; next != nil {
		close(next)
		delete(t.heartbeatSignals, id)
	}
}

// onPeerChange is called when Raft starts or stops replicating to a server. On removal it releases the RPCs
// that wait for a heartbeat to that server, and keeps new ones from waiting, because Raft waits for its
// running RPCs and then sends a final one.
func (t *transport) onPeerChange(id raft.ServerID, removed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !removed {
		delete(t.removed, id)
		return
	}
	t.removed[id] = true
	t.budgets.reset(id)
	t.readOnlyMembers.Delete(string(id))
	t.releaseWaitersLocked(id)
}

func (t *transport) isRemoved(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.removed[id]
}
