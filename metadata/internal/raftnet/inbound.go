package raftnet

import (
	"errors"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// The texts of these errors are part of the protocol: the leader recognizes them.
var (
	// ErrReadOnly is the response of a read-only or suspended replica to every Raft RPC, and of an abstaining one to heartbeats.
	ErrReadOnly = errors.New("the member cannot write to its disk")
	// ErrOtherHistory is the response of a replica that will not follow the sender, because their logs have diverged.
	ErrOtherHistory = errors.New("the member has another history of the mesh")
)

// certificateRefusal is the text of the TLS alert from a node that does not know the sender as a member.
const certificateRefusal = "tls: bad certificate"

// Start passes inbound RPCs to Raft until Close, except those that intercept reports as answered.
func (t *Transport) Start(intercept func(raft.RPC) bool) {
	t.streams.loops.Go(func() { t.filterInboundRPCs(intercept) })
}

func (t *Transport) filterInboundRPCs(intercept func(raft.RPC) bool) {
	in := t.NetworkTransport.Consumer()
	for {
		select {
		case rpc := <-in:
			if t.refuseIfReadOnly(rpc) || t.refuseSender(rpc) || intercept(rpc) {
				continue
			}
			select {
			case t.inbox <- rpc:
			case <-t.cfg.ReadOnly:
				rpc.Respond(nil, ErrReadOnly)
			case <-t.streams.done:
				return
			}
		case <-t.streams.done:
			return
		}
	}
}

func (t *Transport) refuseIfReadOnly(rpc raft.RPC) (isRefused bool) {
	select {
	case <-t.cfg.ReadOnly:
	default:
		if !t.cfg.Server.IsSuspended() {
			return false
		}
	}
	rpc.Respond(nil, ErrReadOnly)
	return true
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.inbox }

func (t *Transport) refuseSender(rpc raft.RPC) (isRefused bool) {
	request, hasHeader := rpc.Command.(raft.WithRPCHeader)
	if !hasHeader || !t.cfg.Server.RefusesSender(string(request.GetRPCHeader().ID)) {
		return false
	}
	rpc.Respond(nil, ErrOtherHistory)
	return true
}

// SetHeartbeatHandler implements raft.Transport. Heartbeats bypass filterInboundRPCs, so they are refused here.
//
// An abstaining replica learns the leader from a heartbeat, and must not acknowledge it: Raft would count that
// towards the quorum, and a leader that can commit nothing would stay.
func (t *Transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		switch {
		case t.refuseIfReadOnly(rpc) || t.refuseSender(rpc):
		case t.cfg.Server.IsAbstaining():
			rpc.Respond(handleWithoutAck(handle, rpc))
		default:
			handle(rpc)
		}
	})
}

// handleWithoutAck passes a heartbeat to handle, and returns ErrReadOnly unless Raft rejects the sender's term.
func handleWithoutAck(handle func(raft.RPC), rpc raft.RPC) (any, error) {
	responses := make(chan raft.RPCResponse, 1)
	rpc.RespChan = responses
	handle(rpc)
	select {
	case r := <-responses:
		if reply, ok := r.Response.(*raft.AppendEntriesResponse); ok && !reply.Success {
			return reply, r.Error
		}
	default: // Raft has shut down
	}
	return nil, ErrReadOnly
}

// noteRefusal records whether member id is read-only or refuses this node, given the result of a heartbeat to it.
func (t *Transport) noteRefusal(id raft.ServerID, err error) {
	if err != nil && (err.Error() == ErrOtherHistory.Error() || strings.Contains(err.Error(), certificateRefusal)) {
		t.refusedSince.LoadOrStore(string(id), time.Now())
	} else {
		t.refusedSince.Delete(string(id))
	}
	switch {
	case err == nil:
		t.readOnlyMembers.Delete(string(id))
	case err.Error() == ErrReadOnly.Error(), err.Error() == ErrOtherHistory.Error():
		t.readOnlyMembers.Store(string(id), true)
	}
}

// HasRefusedFor reports whether member id has answered, and has refused this node as its leader, for at least d.
func (t *Transport) HasRefusedFor(id string, d time.Duration) bool {
	since, isRefused := t.refusedSince.Load(id)
	return isRefused && time.Since(since.(time.Time)) >= d
}

// IsMemberReadOnly reports whether member id has refused this node's heartbeats with ErrReadOnly or ErrOtherHistory.
func (t *Transport) IsMemberReadOnly(id string) bool {
	_, isReadOnly := t.readOnlyMembers.Load(id)
	return isReadOnly
}
