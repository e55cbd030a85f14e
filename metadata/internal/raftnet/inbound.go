package raftnet

import (
	"errors"

	"github.com/hashicorp/raft"
)

// ErrReadOnly is the response of a read-only replica to every Raft RPC. Its text is part of the
// protocol: the leader recognizes it.
var ErrReadOnly = errors.New("the member cannot write to its disk")

// Start passes inbound RPCs to Raft until Close, except those that intercept reports as answered.
func (t *Transport) Start(intercept func(raft.RPC) bool) {
	t.streams.loops.Go(func() { t.filterInboundRPCs(intercept) })
}

func (t *Transport) filterInboundRPCs(intercept func(raft.RPC) bool) {
	in := t.NetworkTransport.Consumer()
	for {
		select {
		case rpc := <-in:
			if t.refuseIfReadOnly(rpc) || intercept(rpc) {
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
		rpc.Respond(nil, ErrReadOnly)
		return true
	default:
		return false
	}
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.inbox }

// SetHeartbeatHandler implements raft.Transport. Heartbeats bypass filterInboundRPCs, so a read-only
// replica refuses them here.
func (t *Transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if !t.refuseIfReadOnly(rpc) {
			handle(rpc)
		}
	})
}

// noteReadOnlyMember records whether member id is read-only, given the result of a heartbeat to it.
func (t *Transport) noteReadOnlyMember(id raft.ServerID, err error) {
	switch {
	case err == nil:
		t.readOnlyMembers.Delete(string(id))
	case err.Error() == ErrReadOnly.Error():
		t.readOnlyMembers.Store(string(id), true)
	}
}

// IsMemberReadOnly reports whether member id has refused this node's heartbeats with ErrReadOnly.
func (t *Transport) IsMemberReadOnly(id string) bool {
	_, isReadOnly := t.readOnlyMembers.Load(id)
	return isReadOnly
}
