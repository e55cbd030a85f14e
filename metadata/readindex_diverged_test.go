package metadata

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// A member that has applied more entries than the leader, from a log that the mesh has lost, confirms no read.
// A test's member keeps running after its fatal error, which holds open the time before a real one exits.
func TestDivergedMemberConfirmsNoRead(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"streams", "requests", "compacted"} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newMesh(t)
				if name == "compacted" {
					m.bounds.trailingLogs = 1
				}
				for range 3 {
					m.add("z")
				}
				m.settle(3)
				ahead := putBack(t, m, func(ahead *testNode) {
					if name == "compacted" {
						must(t, ahead.raft.Snapshot().Error())
					}
				}, func(_, old *testNode) { old.lacksQueryStreams.Store(name == "requests") })
				leader := m.leader()
				ahead.start(nil)
				eventually(t, "the member finds the conflict", func() error {
					if len(ahead.fatal) == 0 {
						return errors.New("not yet")
					}
					return nil
				})
				if index, err := ahead.queryReadIndexOrTerm(t.Context(), leader.id, queryReadIndex, 0); err == nil {
					t.Errorf("the leader gives the diverged member the read index %d", index)
				}
				if err := ahead.Sync(t.Context()); !errors.Is(err, oci.ErrUnavailable) {
					t.Errorf("a read at the diverged member: %v", err)
				}
				if ahead.Proven() {
					t.Error("the diverged member counts as caught up")
				}
			})
		})
	}
}

func TestLeaderComparesAppliedEntry(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.bounds.trailingLogs = 4
		m.bounds.segmentSize = 4 << 10 // a truncated entry is readable until its file goes
		for range 3 {
			m.add("z")
		}
		m.settle(3)
		leader := m.leader()
		asker := m.nodes[0]
		if asker == leader {
			asker = m.nodes[1]
		}
		for i := range 30 {
			must(t, leader.push("r", "x", i))
		}
		must(t, leader.raft.Snapshot().Error())
		must(t, leader.push("r", "x", 30))
		index := leader.state.Applied()
		term, appendedAt := leader.logs.TermAndAppendTime(index)
		if leader.logs.TermAt(3) != 0 {
			t.Fatal("the leader has not compacted its log")
		}

		format := func(e appliedEntry) string { return fmt.Sprintf(appliedEntryFormat, e.index, e.term, e.appendedAt) }
		for _, tc := range []struct {
			name  string
			param string
			want  error
		}{
			{"an earlier release", "", nil},
			{"an empty replica", format(appliedEntry{}), nil},
			{"the same entry", format(appliedEntry{index, term, appendedAt}), nil},
			{"the same entry, from a snapshot", format(appliedEntry{index, term, 0}), nil},
			{"an entry before the leader's log", format(appliedEntry{3, term, 1}), nil},
			{"another term", format(appliedEntry{index, term + 1, 0}), oci.ErrUnavailable},
			{"another leader of the same term", format(appliedEntry{index, term, appendedAt + 1}), oci.ErrUnavailable},
			{"an entry after the leader's log", format(appliedEntry{index + 1000, term, appendedAt}), oci.ErrUnavailable},
			{"no entry", "x", oci.ErrUnsupported},
		} {
			path := "/metadata/readindex?" + appliedEntryParam + "=" + tc.param
			if err := asker.post(t.Context(), leader.id, path, nil, new(indexMessage)); !errors.Is(err, tc.want) {
				t.Errorf("%s: got %v, want %v", tc.name, err, tc.want)
			}
		}
	})
}

// A stream that a leader opened to ask for terms has compared no logs, so it serves no reads after a change of leader.
func TestTermStreamCarriesNoReadIndex(t *testing.T) {
	forTerms := new(queryStream)
	forReads := new(queryStream)
	q := queryStreams{open: map[streamKey]*queryStream{{"a", queryTerm}: forTerms, {"b", queryReadIndex}: forReads}}
	if q.get("a", queryReadIndex) != nil {
		t.Error("a stream for terms is used for a read index")
	}
	if q.get("a", queryTerm) != forTerms || q.get("b", queryTerm) != forReads {
		t.Error("a term is not asked over the open stream")
	}
}

func TestWhichAppliedEntriesALogContradicts(t *testing.T) {
	c := newCatalogAfterEntry3(t)
	addSnapshotMeta(t, c.snapshotDir(), Position{Term: 1, Index: 9}, 0) // it does not tell its last command
	for name, row := range map[string]struct {
		log   []*raft.Log
		entry appliedEntry
		want  bool
	}{
		"the same entry":                  {log: newEntries(1, 3, 4), entry: appliedEntry{index: 4, term: 1, appendedAt: 4}},
		"the same entry, from a snapshot": {log: newEntries(1, 3, 4), entry: appliedEntry{index: 4, term: 1}},
		"another term":                    {log: newEntries(1, 3, 4), entry: appliedEntry{index: 4, term: 2, appendedAt: 4}, want: true},
		"another leader of the same term": {log: newEntries(1, 3, 4), entry: appliedEntry{index: 4, term: 1, appendedAt: 1}, want: true},
		"the state's last entry":          {entry: appliedEntry{index: 3, term: 1}},
		"another in its place":            {entry: appliedEntry{index: 3, term: 2}, want: true},
		"a later entry":                   {entry: appliedEntry{index: 4, term: 1}, want: true},
		"an earlier entry":                {entry: appliedEntry{index: 2, term: 7}},
	} {
		replaceLog(t, c, row.log)
		if got := c.contradictsEntry(row.entry); got != row.want {
			t.Errorf("%s is contradicted: %t, want %t", name, got, row.want)
		}
	}

	// A rebuilt log has had no command at the entries 2 and 3.
	applyNext(t, c.state, newPushCommand())
	applyNext(t, c.state, newPushCommand())
	replaceLog(t, c, nil)
	addSnapshotMeta(t, c.snapshotDir(), Position{Term: 1, Index: 3}, 1)
	for index, want := range map[uint64]bool{1: false, 2: true, 3: true, 4: false} {
		if got := c.contradictsEntry(appliedEntry{index: index, term: 1}); got != want {
			t.Errorf("after a rebuilt log, entry %d is contradicted: %t, want %t", index, got, want)
		}
	}
}

func TestOnlyALeaderRefusesAMemberThatIsAhead(t *testing.T) {
	for name, row := range map[string]struct {
		script    script
		param     string
		want      error
		isRefused bool
	}{
		"an earlier release":  {script: asLeader},
		"the same entry":      {script: asLeader, param: "4.1.0"},
		"an unreadable entry": {script: asLeader, param: "4", want: oci.ErrUnsupported},
		"a later entry":       {script: asLeader, param: "9.2.7", want: oci.ErrUnavailable, isRefused: true},
		"at a follower":       {script: asFollower, param: "9.2.7", want: errNotLeader},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			r := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), "c"), "POST", "/?"+appliedEntryParam+"="+row.param, nil)

			err := n.checkAppliedEntry(r)

			if !errors.Is(err, row.want) || isEntryRefused(err) != row.isRefused || (len(n.history.newer) > 0) != row.isRefused {
				t.Fatalf("the check gives %v, and notes %d members; want %v, and a refusal: %t", err, len(n.history.newer), row.want, row.isRefused)
			}
			if row.isRefused {
				want := newerMember{id: "c", entry: appliedEntry{index: 9, term: 2, appendedAt: 7}}
				if got := <-n.history.newer; got != want {
					t.Errorf("the leader notes %+v, want %+v", got, want)
				}
			}
		})
	}
}
