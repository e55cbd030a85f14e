package metadata

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// startAfterSnapshot returns a follower whose log begins directly after the snapshot that it has got from the leader.
func startAfterSnapshot(t *testing.T) (leader, follower *testNode, header raft.RPCHeader) {
	m, leader, others := newStoppedMesh(t)
	follower = others[0]
	recovered, err := Recover(RecoverConfig{Dir: leader.dir, ID: leader.id, Keep: []string{follower.id}, Log: testLog()})
	must(t, err)
	leader.restartAt(recovered.Cluster.Epoch)
	m.drop(others[1])

	_, err = SetAside(follower.dir)
	must(t, err)
	follower.restartAt(0)
	follower.join()
	m.settle(1)
	must(t, leader.push("r", "new", 100))
	must(t, follower.pull("r", "new", 100))
	return leader, follower, raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.id), Addr: []byte(leader.id)}
}

func TestRepeatedEntriesAfterSnapshot(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		leader, follower, header := startAfterSnapshot(t)
		snapshots, err := follower.snaps.ListMeta()
		must(t, err)
		end := snapshots[0]
		first := new(raft.Log)
		must(t, leader.logs.GetLog(end.Index+1, first))

		for term, want := range map[uint64]bool{end.Term: true, end.Term + 1: false} {
			request := &raft.AppendEntriesRequest{
				RPCHeader: header, Term: leader.raft.CurrentTerm(), PrevLogEntry: end.Index, PrevLogTerm: term, Entries: []*raft.Log{first},
			}
			var response raft.AppendEntriesResponse
			must(t, leader.trans.AppendEntries(raft.ServerID(follower.id), raft.ServerAddress(follower.id), request, &response))
			if response.Success != want {
				t.Errorf("entries after term %d, at a snapshot of term %d: accepted is %v, want %v", term, end.Term, response.Success, want)
			}
		}
	})
}

func TestSnapshotReplacesLongerLog(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		leader, follower, header := startAfterSnapshot(t)
		id, address, term := raft.ServerID(follower.id), raft.ServerAddress(follower.id), leader.raft.CurrentTerm()
		must(t, leader.raft.Snapshot().Error())
		snapshots, err := leader.snaps.ListMeta()
		must(t, err)
		end, content, err := leader.snaps.Open(snapshots[0].ID)
		must(t, err)
		defer content.Close()

		// The follower has an uncommitted entry beyond the snapshot.
		tail := &raft.Log{Index: end.Index + 1, Term: term, Type: raft.LogNoop}
		entries := &raft.AppendEntriesRequest{RPCHeader: header, Term: term, PrevLogEntry: end.Index, PrevLogTerm: end.Term, Entries: []*raft.Log{tail}}
		must(t, leader.trans.AppendEntries(id, address, entries, new(raft.AppendEntriesResponse)))
		install := &raft.InstallSnapshotRequest{
			RPCHeader: header, SnapshotVersion: end.Version, Term: term, LastLogIndex: end.Index, LastLogTerm: end.Term, Size: end.Size,
			Configuration: raft.EncodeConfiguration(end.Configuration), ConfigurationIndex: end.ConfigurationIndex,
		}
		must(t, leader.trans.InstallSnapshot(id, address, install, new(raft.InstallSnapshotResponse), content))

		must(t, leader.push("r", "later", 101))
		if err := <-follower.fatal; !errors.Is(err, ErrReopen) {
			t.Fatalf("the follower ends with %v, want it to open its metadata again", err)
		}
		follower.stop()
		follower.restartAt(leader.Cluster().Epoch)
		eventually(t, "the follower to catch up", func() error { return follower.pull("r", "later", 101) })
	})
}

// The node has a snapshot up to entry 4 of term 1. Raft checks no predecessor of index 0.
func TestOnlyEntriesRightAfterASnapshotSkipRaftsCheck(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		n.follow("b", 2, newEntries(2, 5, 6)...)
		addSnapshotMeta(t, n.snapshotDir(), Position{Term: 1, Index: 4}, 4)
		addSnapshotMeta(t, n.snapshotDir(), Position{Term: 2, Index: 5}, 4)
		for name, row := range map[string]struct {
			prev, want Position
			entries    []*raft.Log
		}{
			"after the snapshot":        {prev: Position{Term: 1, Index: 4}, entries: newEntries(2, 5, 5)},
			"without entries":           {prev: Position{Term: 1, Index: 4}, want: Position{Term: 1, Index: 4}},
			"after another term":        {prev: Position{Term: 2, Index: 4}, want: Position{Term: 2, Index: 4}, entries: newEntries(2, 5, 5)},
			"after an entry of the log": {prev: Position{Term: 2, Index: 5}, want: Position{Term: 2, Index: 5}, entries: newEntries(2, 6, 6)},
		} {
			request := &raft.AppendEntriesRequest{Term: 2, PrevLogTerm: row.prev.Term, PrevLogEntry: row.prev.Index, Entries: row.entries}

			response := offer(request, n.interceptRPC)

			if got := (Position{Term: request.PrevLogTerm, Index: request.PrevLogEntry}); response != "raft" || got != row.want {
				t.Errorf("%s: the response is %q, with the predecessor %v; want Raft to get %v", name, response, got, row.want)
			}
		}
	})
}

func TestEntriesAfterASnapshotOfTheFirstEntrySkipRaftsCheck(t *testing.T) {
	c := newIdleCatalog(t, nil)
	replaceLog(t, c, newEntries(2, 2, 3))
	addSnapshotMeta(t, c.snapshotDir(), Position{Term: 1, Index: 1}, 0)
	request := &raft.AppendEntriesRequest{PrevLogTerm: 1, PrevLogEntry: 1, Entries: newEntries(2, 2, 3)}

	c.matchSnapshotEnd(request)

	if request.PrevLogEntry != 0 {
		t.Errorf("Raft gets the predecessor %d, want 0", request.PrevLogEntry)
	}
}
