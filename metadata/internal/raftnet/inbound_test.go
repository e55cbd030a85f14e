package raftnet

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// The member's Raft is in term 2, and accepts what is not from an earlier term.
func TestWhatAMemberPassesToRaft(t *testing.T) {
	errIntercepted := errors.New("intercepted")
	for name, row := range map[string]struct {
		server                    fakeServer
		isReadOnly, isIntercepted bool
		isHeartbeat, isStale      bool

		wantHandled bool
		wantErr     error
	}{
		"entries":                            {wantHandled: true},
		"entries that the server answers":    {isIntercepted: true, wantErr: errIntercepted},
		"entries at a read-only member":      {isReadOnly: true, isIntercepted: true, wantErr: ErrReadOnly},
		"entries at a suspended member":      {server: fakeServer{isSuspended: true}, wantErr: ErrReadOnly},
		"entries of a refused sender":        {server: fakeServer{refusedSender: "here"}, wantErr: ErrOtherHistory},
		"entries of another sender":          {server: fakeServer{refusedSender: "other"}, wantHandled: true},
		"a heartbeat":                        {isHeartbeat: true, wantHandled: true},
		"a heartbeat at a read-only member":  {isHeartbeat: true, isReadOnly: true, wantErr: ErrReadOnly},
		"a heartbeat of a refused sender":    {isHeartbeat: true, server: fakeServer{refusedSender: "here"}, wantErr: ErrOtherHistory},
		"a heartbeat at an abstaining one":   {isHeartbeat: true, server: fakeServer{isAbstaining: true}, wantHandled: true, wantErr: ErrReadOnly},
		"a stale heartbeat at such a member": {isHeartbeat: true, isStale: true, server: fakeServer{isAbstaining: true}, wantHandled: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var isHandled atomic.Bool
			handle := func(rpc raft.RPC) {
				isHandled.Store(rpc.Command != nil)
				rpc.Respond(&raft.AppendEntriesResponse{Term: 2, Success: !row.isStale}, nil)
			}
			port := newThinPort()
			if row.isReadOnly {
				close(port.readOnly)
			}
			member := port.open(t, "there", port, row.server)
			member.SetHeartbeatHandler(handle)
			member.Start(func(rpc raft.RPC) bool {
				if row.isIntercepted {
					rpc.Respond(nil, errIntercepted)
				}
				return row.isIntercepted
			})
			go func() {
				select {
				case rpc := <-member.Consumer():
					handle(rpc)
				case <-port.closed:
				}
			}()
			request := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ID: []byte("here"), Addr: []byte("here")}, Term: 1}
			if !row.isHeartbeat {
				request.PrevLogEntry = 1
			}

			var response raft.AppendEntriesResponse
			err := port.open(t, "here", newThinPort(), fakeServer{}).AppendEntries("there", "there", request, &response)
			synctest.Wait()

			if fmt.Sprint(err) != fmt.Sprint(row.wantErr) || isHandled.Load() != row.wantHandled {
				t.Errorf("%s: the error is %v, and Raft saw it: %t; want %v and %t", name, err, isHandled.Load(), row.wantErr, row.wantHandled)
			}
			if err == nil && (response.Term != 2 || response.Success == row.isStale) {
				t.Errorf("%s: the response is %+v, want that of Raft", name, response)
			}
		})
	}
}

func TestWaitingRPCIsRefusedWhenRaftStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		port := newThinPort()
		port.open(t, "there", port, fakeServer{}).Start(func(raft.RPC) bool { return false })
		time.AfterFunc(time.Second, func() { close(port.readOnly) })

		err := port.open(t, "here", newThinPort(), fakeServer{}).send(new(raft.Log))

		if fmt.Sprint(err) != ErrReadOnly.Error() {
			t.Errorf("an entry that Raft never takes gives %v, want %v", err, ErrReadOnly)
		}
	})
}

func TestAbstainingMemberAcknowledgesNoHeartbeatThatRaftFails(t *testing.T) {
	for name, handle := range map[string]func(raft.RPC){
		"an error":    func(rpc raft.RPC) { rpc.Respond(nil, raft.ErrUnsupportedProtocol) },
		"no response": func(raft.RPC) {},
	} {
		if response, err := handleWithoutAck(handle, raft.RPC{}); err != ErrReadOnly {
			t.Errorf("%s becomes %+v, %v; want %v", name, response, err, ErrReadOnly)
		}
	}
}
