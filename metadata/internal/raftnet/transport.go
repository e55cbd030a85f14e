package raftnet

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// rpcTimeout is the base timeout of a Raft RPC. Sending data extends it (conns.go).
const rpcTimeout = 10 * time.Second

var errSuspended = errors.New("this node's disk is stalled, or it is giving up the lead")

// Config configures a Transport. All fields are required.
type Config struct {
	ID              string       // this member's UUID, which is also its Raft address
	Listener        net.Listener // owned by the Transport
	Dial            func(id string, timeout time.Duration) (net.Conn, error)
	ElectionTimeout time.Duration
	Log             *slog.Logger

	Server   Server
	Leaders  *LeaderWatchers // notified by the caller
	ReadOnly <-chan struct{} // closed when this replica leaves Raft because of its disk
}

// Server is the Raft server that uses a Transport.
type Server interface {
	// IsLeaderInTerm reports whether this node leads term, consistently with Config.Leaders.
	IsLeaderInTerm(term uint64) bool
	// IsNonVoter reports whether id has no vote in the latest configuration. It does not block.
	IsNonVoter(id raft.ServerID) bool
	// ReadEntry returns the entry at index, if Raft has finished appending it.
	ReadEntry(index uint64) (*raft.Log, bool)
	// CommitIndex returns the index of the last entry that this node knows to be committed.
	CommitIndex() uint64
	// PrepareAppend adds to a request what its receiver needs to detect a diverged log.
	PrepareAppend(*raft.AppendEntriesRequest)
	// SendBarrier makes Raft replicate again. It does not block.
	SendBarrier()
	// WatchRestore returns a function that waits for the running restore, if that is about to replace the log or has
	// done so. It reports whether the restore has ended within timeout.
	WatchRestore() (await func(timeout time.Duration) bool)

	// ObserveLogEnd receives the last index of a member that has answered. It does not block.
	ObserveLogEnd(id raft.ServerID, index uint64)
	// IsAbstaining reports whether this node must count towards no quorum.
	IsAbstaining() bool
	// IsSuspended reports whether this node must neither lead nor follow for now. It does not block.
	IsSuspended() bool
	// RefusesSender reports whether the RPCs of member id must not reach Raft.
	RefusesSender(id string) bool

	// MayCampaign reports whether this node may ask for votes with a log that ends at the given entry.
	MayCampaign(term, index uint64) bool
	// HasPreferredVoter reports whether another voter should campaign first.
	HasPreferredVoter() bool
	// ObserveVoteReply receives the time that a voter took to answer.
	ObserveVoteReply(took time.Duration)
}

// Transport wraps Raft's network transport. When replication to a member fails, it waits for the
// next successful heartbeat and retries. Raft alone would back off for up to 10 s, and would not
// stop waiting when the member returns.
type Transport struct {
	*raft.NetworkTransport
	cfg             Config
	streams         *streamLayer
	heartbeats      *heartbeatThrottle
	electionDelay   *electionDelay
	inbox           chan raft.RPC // inbound RPCs that passed filterInboundRPCs
	readOnlyMembers sync.Map      // set of member IDs; see noteRefusal
	refusedSince    sync.Map      // member ID -> time.Time; see noteRefusal
	links           linkEstimates
	acks            logAcks

	mu               sync.Mutex
	heartbeatSignals map[raft.ServerID]chan struct{} // closed at the member's next successful heartbeat
	removed          map[raft.ServerID]bool          // servers removed from the configuration; RPCs to them are not retried
	failedHeartbeats map[raft.ServerID]time.Time     // start time of the member's last heartbeat, if it failed
}

// New returns a transport that accepts connections, and holds their RPCs until Start. The caller must call
// Close and then Wait.
func New(cfg Config) *Transport {
	streams := newStreamLayer(cfg.ID, cfg.Listener, cfg.Dial)
	return &Transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Logger: NewLogger(cfg.Log), Stream: streams, MaxPool: 3, Timeout: rpcTimeout, MsgpackUseNewTimeFormat: true,
			// Disable pipelining: a pipelined send carries at most MaxAppendEntries, and leaves the
			// rest, and retries, until CommitTimeout.
			MaxRPCsInFlight: 1,
		}),
		cfg:              cfg,
		streams:          streams,
		heartbeats:       newHeartbeatThrottle(cfg.ElectionTimeout, cfg.Server.IsNonVoter),
		electionDelay:    &electionDelay{electionTimeout: cfg.ElectionTimeout, hasPreferredVoter: cfg.Server.HasPreferredVoter},
		inbox:            make(chan raft.RPC),
		heartbeatSignals: make(map[raft.ServerID]chan struct{}),
		removed:          make(map[raft.ServerID]bool),
		failedHeartbeats: make(map[raft.ServerID]time.Time),
	}
}

// Close closes the listener and all connections, which fails the RPCs in flight. It can be repeated.
func (t *Transport) Close() error {
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	return err
}

// Wait blocks until the goroutines of a closed transport have ended.
func (t *Transport) Wait() { t.streams.wait() }

// Disconnect ends the connections of removed members. Inbound connections of others end too, and are opened again.
func (t *Transport) Disconnect(isRemoved func(id string) bool) {
	t.streams.closeInboundAndRemoved(isRemoved)
}

// SetZones tells the transport the zone of each member, by ID.
func (t *Transport) SetZones(zones map[string]string) { t.heartbeats.updateZones(t.cfg.ID, zones) }

// IsRemote reports whether member id is in another zone.
func (t *Transport) IsRemote(id string) bool { return t.heartbeats.isRemote(id) }

// AppendEntries implements raft.Transport for both heartbeats and replication.
func (t *Transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.cfg.Server.IsSuspended() {
		return errSuspended
	}
	if args.PrevLogEntry == 0 && args.LeaderCommitIndex == 0 && len(args.Entries) == 0 { // Raft's own test for a heartbeat
		if t.heartbeats.canSkip(id, args.Term) {
			resp.Term = args.Term
			resp.Success = true
			return nil
		}
		begun := time.Now()
		err := t.NetworkTransport.AppendEntries(id, target, args, resp)
		t.heartbeats.recordResult(id, args.Term, err)
		t.noteRefusal(id, err)
		if err == nil {
			t.cfg.Server.ObserveLogEnd(id, resp.LastLog)
			t.onHeartbeatSuccess(id)
		} else {
			t.onHeartbeatFailure(id, begun)
		}
		return err
	}

	awaitRestore := t.cfg.Server.WatchRestore()
	t.gatherEntries(id, args)

	// After a restore the member needs a snapshot, which this request would delay by a round trip. A rejection makes
	// Raft read its log again.
	if awaitRestore(t.links.get(id).roundTrip) {
		*resp = raft.AppendEntriesResponse{Term: args.Term, LastLog: args.PrevLogEntry, NoRetryBackoff: true}
		return nil
	}

	batch := limitBatchSize(args.Entries)
	args.Entries = t.extendBatch(id, args.Term, batch) // Raft resumes after the last entry left in args
	t.cfg.Server.PrepareAppend(args)
	for {
		next := t.nextHeartbeat(id)
		begun := time.Now()
		err := t.NetworkTransport.AppendEntries(id, target, args, resp)
		if err == nil {
			t.cfg.Server.ObserveLogEnd(id, resp.LastLog)
		}
		if err == nil && resp.Success {
			t.acks.record(id, args)
			t.links.recordSuccess(id, encodedSize(args.Entries...), time.Since(begun))
			return nil
		}
		t.links.reset(id)
		args.Entries = batch
		if err == nil || !t.waitForHeartbeat(id, args.Term, next) {
			return err
		}
	}
}

// InstallSnapshot implements raft.Transport. data cannot be read twice, so after a failure it waits
// for a heartbeat and makes Raft retry.
func (t *Transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	next := t.nextHeartbeat(id)
	err := t.NetworkTransport.InstallSnapshot(id, target, args, resp, data)
	if err != nil && t.waitForHeartbeat(id, args.Term, next) {
		t.cfg.Server.SendBarrier()
	}
	return err
}

// waitForHeartbeat blocks until a successful heartbeat to id closes beat, and returns true. It returns false
// if no heartbeat can follow: id was removed, this node is no longer the leader in term, or the transport is
// shutting down.
func (t *Transport) waitForHeartbeat(id raft.ServerID, term uint64, beat <-chan struct{}) bool {
	lost := make(chan struct{})
	signalLoss := sync.OnceFunc(func() { close(lost) })
	defer t.cfg.Leaders.Add(func(leader string) {
		if leader != t.cfg.ID {
			signalLoss()
		}
	})()
	if !t.cfg.Server.IsLeaderInTerm(term) || t.isRemoved(id) { // this may have happened during the RPC, before the watcher was added
		return false
	}
	select {
	case <-beat:
		return !t.isRemoved(id)
	case <-lost:
		return false
	case <-t.streams.done:
		return false
	}
}

// nextHeartbeat returns a channel that is closed at the next successful heartbeat to id.
func (t *Transport) nextHeartbeat(id raft.ServerID) <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heartbeatSignals[id] == nil {
		t.heartbeatSignals[id] = make(chan struct{})
	}
	return t.heartbeatSignals[id]
}

// onHeartbeatSuccess releases the RPCs that wait for id. If the previous heartbeat failed, it also
// aborts stalled RPCs.
func (t *Transport) onHeartbeatSuccess(id raft.ServerID) {
	t.mu.Lock()
	missed, back := t.failedHeartbeats[id]
	delete(t.failedHeartbeats, id)
	t.releaseWaitersLocked(id)
	t.mu.Unlock()
	if back {
		t.streams.abortStalledCalls(string(id), missed)
	}
}

// onHeartbeatFailure records the start time of a failed heartbeat to id.
func (t *Transport) onHeartbeatFailure(id raft.ServerID, begun time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failedHeartbeats[id] = begun
}

// releaseWaitersLocked wakes the RPCs that wait for a heartbeat to id. t.mu must be held.
func (t *Transport) releaseWaitersLocked(id raft.ServerID) {
	if next := t.heartbeatSignals[id]; next != nil {
		close(next)
		delete(t.heartbeatSignals, id)
	}
}

// OnPeerChange is called when Raft starts or stops replicating to a server. On removal it releases the RPCs
// that wait for a heartbeat to that server, and keeps new ones from waiting, because Raft waits for its
// running RPCs and then sends a final one.
func (t *Transport) OnPeerChange(id raft.ServerID, removed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !removed {
		delete(t.removed, id)
		return
	}
	t.removed[id] = true
	t.links.reset(id)
	t.readOnlyMembers.Delete(string(id))
	t.refusedSince.Delete(string(id))
	t.releaseWaitersLocked(id)
}

func (t *Transport) isRemoved(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.removed[id]
}
