package metadata

//lint:file-ignore SA1019 the deprecated Leader field carries the append time of the previous entry

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// offer passes request to intercept, and describes the response. That is "raft" if the request is left to Raft.
func offer(request any, intercept func(raft.RPC) bool) string {
	responses := make(chan raft.RPCResponse, 1)
	isAnswered := intercept(raft.RPC{Command: request, RespChan: responses})
	switch {
	case isAnswered != (len(responses) == 1):
		return "two responses or none"
	case !isAnswered:
		return "raft"
	}

	response := <-responses
	if unfit, ok := errors.AsType[*state.Unfit](response.Error); ok && unfit.IsOverwritten {
		return fmt.Sprint("diverged in term ", unfit.Floor.Term)
	}
	switch r := response.Response.(type) {
	case *raft.RequestVoteResponse:
		return fmt.Sprint("vote ", r.Granted, " in term ", r.Term)
	case *raft.RequestPreVoteResponse:
		return fmt.Sprint("pre-vote ", r.Granted, " in term ", r.Term)
	case *raft.AppendEntriesResponse:
		return fmt.Sprint("append ", r.Success, " in term ", r.Term)
	}
	return fmt.Sprint(response.Error)
}

// The node is in term 2, and has entry 5 of that term after its snapshot.
func TestWhichRPCsReachRaft(t *testing.T) {
	vote := &raft.RequestVoteRequest{Term: 3, LastLogTerm: 2, LastLogIndex: 5}
	preVote := &raft.RequestPreVoteRequest{Term: 3, LastLogTerm: 2, LastLogIndex: 5}
	rival := []*raft.Log{{Term: 2, Index: 5}}
	entries := func(term uint64, entries []*raft.Log) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{Term: term, PrevLogEntry: 4, PrevLogTerm: 1, Entries: entries}
	}
	snapshotOf := func(id string) *raft.InstallSnapshotRequest {
		return &raft.InstallSnapshotRequest{RPCHeader: raft.RPCHeader{ID: []byte(id)}}
	}
	spend := func(term uint64) condition { return func(n *scriptedNode) { n.spentTerm.Store(term) } }
	resyncUpTo := func(index uint64) condition {
		return func(n *scriptedNode) { n.resync.Store(&resyncMarker{Floor: Position{Term: 2, Index: index}}) }
	}
	reclaimState := func(n *scriptedNode) {
		loseTail(n)
		n.reclaimer.record = new(reclaim.Record)
	}
	failReads := func(first, last error) condition {
		return func(n *scriptedNode) { n.logs.WAL = &faultyWAL{WAL: n.logs.WAL, firstErr: first, lastErr: last} }
	}
	fromEntry1 := &raft.AppendEntriesRequest{Term: 2, Entries: newEntries(1, 1, 1)}
	emptyLog := func(n *scriptedNode) { must(n.t, n.logs.DeleteRange(5, 5)) }
	for name, row := range map[string]struct {
		change  condition
		request any
		want    string
	}{
		"a vote":                         {change: spend(2), request: vote, want: "raft"},
		"in a term that it may have had": {change: spend(3), request: vote, want: "vote false in term 2"},
		"for a log up to the floor":      {change: resyncUpTo(5), request: vote, want: "raft"},
		"for a shorter log":              {change: resyncUpTo(6), request: vote, want: "vote false in term 2"},
		"a pre-vote up to the floor":     {change: resyncUpTo(5), request: preVote, want: "raft"},
		"a pre-vote for a shorter log":   {change: resyncUpTo(6), request: preVote, want: "pre-vote false in term 2"},
		"a pre-vote during a vote":       {change: stallDisk, request: preVote, want: "pre-vote false in term 2"},
		"the same entries":               {request: entries(2, newEntries(2, 5, 6)), want: "raft"},
		"those of a rival":               {request: entries(2, rival), want: "append false in term 3"},
		"those of a stale rival":         {request: &raft.AppendEntriesRequest{Term: 1, Entries: rival}, want: "raft"},
		"entries after a lost tail":      {change: emptyLog, request: entries(2, nil), want: ErrReopen.Error()},
		"an unreadable start of the log": {change: failReads(syscall.EIO, nil), request: fromEntry1, want: "raft"},
		"an unreadable end":              {change: failReads(nil, syscall.EIO), request: entries(2, rival), want: "raft"},
		"entries while it abstains":      {change: loseTail, request: entries(2, nil), want: errAbstaining.Error()},
		"stale ones while it abstains":   {change: loseTail, request: entries(1, nil), want: "raft"},
		"a snapshot while it abstains":   {change: reclaimState, request: snapshotOf("b"), want: errAbstaining.Error()},
		"its own snapshot":               {change: reclaimState, request: snapshotOf("a"), want: "raft"},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			n.follow("b", 2, newEntries(2, 5, 5)...)
			synctest.Wait()
			row.change.applyTo(n)

			got := offer(row.request, n.interceptRPC)

			if got != row.want || (len(n.fatal) > 0) != (got == ErrReopen.Error()) {
				t.Errorf("the response is %q, after %d fatal errors; want %q, and one only to reopen", got, len(n.fatal), row.want)
			}
		})
	}
}

func TestEntriesOfADivergedLogAreRefused(t *testing.T) {
	c := newCatalogAfterEntry3(t)
	own := newEntries(2, 1, 5)
	rival := func(term, index uint64) *raft.Log {
		return &raft.Log{Term: term, Index: index, AppendedAt: time.Unix(1, 0)}
	}
	const diverged = "diverged in term 2"
	for name, row := range map[string]struct {
		log     []*raft.Log // of this node
		prev    *raft.Log   // in the leader's log; nil for none
		entries []*raft.Log
		commit  uint64
		want    string
	}{
		"the same entries, and more":     {log: own, prev: own[2], entries: newEntries(2, 4, 6), want: "raft"},
		"an entry of another term":       {log: own, prev: own[2], entries: []*raft.Log{rival(1, 4), rival(2, 5)}, want: "raft"},
		"a predecessor of another term":  {log: own, prev: rival(1, 5), commit: 5, want: "raft"},
		"a rival's committed entry":      {log: own, prev: own[2], entries: []*raft.Log{own[3], rival(2, 5)}, commit: 5, want: diverged},
		"a rival's first entry":          {log: own, prev: rival(2, 1), commit: 1, want: diverged},
		"a rival's uncommitted entry":    {log: own, prev: own[3], entries: []*raft.Log{rival(2, 5)}, commit: 4, want: "append false in term 3"},
		"an uncommitted predecessor":     {log: own, prev: rival(2, 5), commit: 4, want: "append false in term 3"},
		"a rival of an earlier term":     {log: newEntries(1, 1, 5), prev: rival(1, 5), want: diverged},
		"from entry 1, to a whole log":   {log: own, entries: own[:1], want: "raft"},
		"to a compacted log":             {log: own[1:], entries: own[:1], commit: 5, want: diverged},
		"a heartbeat to a compacted log": {log: own[1:], want: "raft"},
		"from entry 2, to that log":      {log: own[1:], prev: own[0], entries: own[1:], want: "raft"},
		"to a state beyond its commits":  {entries: own[:1], commit: 2, want: diverged},
		"to a state within them":         {entries: own[:1], commit: 3, want: "raft"},
	} {
		request := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ID: []byte("b"), Addr: []byte("b")}, Term: 2, Entries: row.entries, LeaderCommitIndex: row.commit}
		if row.prev != nil {
			request.PrevLogEntry = row.prev.Index
			request.PrevLogTerm = row.prev.Term
			replaceLog(t, c, []*raft.Log{row.prev})
			attachPrevEntryTime(c.logs, request)
		}
		replaceLog(t, c, row.log)
		c.history.suspect.Store(nil)

		got := offer(request, func(rpc raft.RPC) bool { return c.rejectDivergentAppend(rpc, request) })

		if got != row.want || c.history.isSuspect("b") != (row.want == diverged) {
			t.Errorf("%s: the response is %q, and b is suspect: %t; want %q", name, got, c.history.isSuspect("b"), row.want)
		}
		if suspect := c.history.suspect.Load(); suspect != nil && (suspect.isSnapshot || suspect.cause == nil) {
			t.Errorf("%s: the suspect is %+v, want a cause in its log", name, suspect)
		}
	}
}

// A wrong time would make a healthy member refuse its leader.
func TestOnlyTheTimeOfAKnownPredecessorIsSent(t *testing.T) {
	c := newIdleCatalog(t, nil)
	replaceLog(t, c, newEntries(1, 4, 5))
	header := raft.RPCHeader{Addr: []byte("a")}
	for name, row := range map[string]struct {
		request raft.AppendEntriesRequest
		want    int64 // 0 for none
	}{
		"an entry of the log":     {request: raft.AppendEntriesRequest{RPCHeader: header, PrevLogEntry: 4, PrevLogTerm: 1}, want: 4},
		"one of another term":     {request: raft.AppendEntriesRequest{RPCHeader: header, PrevLogEntry: 4, PrevLogTerm: 2}},
		"one that it lacks":       {request: raft.AppendEntriesRequest{RPCHeader: header, PrevLogEntry: 3}},
		"an address in its place": {request: raft.AppendEntriesRequest{Leader: []byte("12345678")}},
		"Raft needs that field":   {request: raft.AppendEntriesRequest{PrevLogEntry: 4, PrevLogTerm: 1}},
	} {
		attachPrevEntryTime(c.logs, &row.request)
		if got, ok := prevEntryTime(&row.request); got != row.want || ok != (row.want != 0) {
			t.Errorf("%s: the time is %d, %t; want %d", name, got, ok, row.want)
		}
	}
}

func TestSnapshotMustHaveEveryAppliedCommand(t *testing.T) {
	c := newCatalogAfterEntry3(t)
	for name, row := range map[string]struct {
		log       []*raft.Log
		end       Position
		isRefused bool
	}{
		"it ends later":              {end: Position{Term: 2, Index: 4}},
		"it ends with the state":     {end: Position{Term: 1, Index: 3}},
		"it ends earlier":            {end: Position{Term: 1, Index: 2}, isRefused: true},
		"it ends with another entry": {end: Position{Term: 2, Index: 3}, isRefused: true},
		"which the log has":          {log: newEntries(2, 3, 3), end: Position{Term: 2, Index: 3}},
	} {
		replaceLog(t, c, row.log)

		unfit, isRefused := errors.AsType[*state.Unfit](c.checkSnapshotCoversApplied(row.end))

		if isRefused != row.isRefused || (isRefused && unfit.Floor.Term != 2) {
			t.Errorf("%s: the check gives %+v; want a refusal in the leader's term: %t", name, unfit, row.isRefused)
		}
	}
}
