package compare

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// testMesh has the voters a, b and c, with states in memory. Its fields hold one letter for each member.
type testMesh struct {
	t        *testing.T
	checkers map[string]*Checker
	index    uint64 // of the last entry

	down string // gossip shows them as down
	late string // they apply the command of a round one entry later, as after a retry

	mu       sync.Mutex // guards replaced during a round
	replaced string     // they were told to replace their metadata
}

var testMembers = []string{"a", "b", "c"}

func newTestMesh(t *testing.T) *testMesh {
	m := &testMesh{t: t, checkers: map[string]*Checker{}}
	log := slog.New(slog.DiscardHandler)
	for _, id := range testMembers {
		s, err := state.OpenEmpty(state.Config{Dir: t.TempDir(), Log: log, Fatal: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })

		m.checkers[id] = New(Config{
			ID: id, State: s, Client: &http.Client{Transport: m}, Log: log,
			Voters:  func() []string { return testMembers },
			Alive:   m.listAlive,
			Commit:  m.commit,
			Replace: func(error) { m.markReplaced(id) },
			Start: func(task func(context.Context)) bool {
				go task(t.Context())
				return true
			},
		})
	}

	founding := &wire.Cluster{Id: "mesh", Epoch: 1, Replicas: 1}
	for _, id := range testMembers {
		m.applyMember(&wire.Member{Id: id, Name: "node-" + id, Key: make([]byte, 32), Level: 1, Cluster: founding}, testMembers...)
		founding = nil
	}
	return m
}

func (m *testMesh) listAlive() []string {
	return slices.DeleteFunc(slices.Clone(testMembers), func(id string) bool { return strings.Contains(m.down, id) })
}

func (m *testMesh) apply(id string, index uint64, cmd *wire.Command) {
	cmd.Version = 1
	data, _ := proto.Marshal(cmd)
	if result := m.checkers[id].cfg.State.ApplyBatch([]state.Entry{{Index: index, Term: 1, Data: data}})[0]; result.Err != nil {
		m.t.Errorf("%s refuses %v: %v", id, cmd, result.Err)
	}
}

func (m *testMesh) applyMember(op *wire.Member, ids ...string) {
	m.index++
	for _, id := range ids {
		m.apply(id, m.index, &wire.Command{Op: &wire.Command_Member{Member: op}})
	}
}

// corrupt gives the state of member id a weight that no other has.
func (m *testMesh) corrupt(id string) {
	m.applyMember(&wire.Member{Id: id, Name: "node-" + id, Key: make([]byte, 32), Level: 1, Weight: 9}, id)
}

func (m *testMesh) commit(_ context.Context, requestID string) error {
	if requestID == "" {
		return errors.New("other commands have no request ID either")
	}
	m.index += 2
	for _, id := range testMembers {
		index := m.index - 1
		if strings.Contains(m.late, id) {
			index++
		}
		m.apply(id, index, &wire.Command{RequestId: requestID, Op: &wire.Command_Expire{Expire: &wire.Expire{}}})
	}
	return nil
}

func (m *testMesh) markReplaced(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.replaced += id
}

func (m *testMesh) isReplaced(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Contains(m.replaced, id)
}

func (m *testMesh) RoundTrip(r *http.Request) (*http.Response, error) {
	if m.isReplaced(r.URL.Host) {
		return nil, errors.New("the member has ended")
	}
	if _, hasDeadline := r.Context().Deadline(); !hasDeadline {
		m.t.Error("a request has no timeout, so a member that hangs would stop all rounds")
	}
	body, _ := io.ReadAll(r.Body)
	answer, err := m.checkers[r.URL.Host].Serve(r.Context(), body)
	w := httptest.NewRecorder()
	_, _ = w.Write(answer)
	return w.Result(), err
}

// runRound returns the warnings of leader after a round that it has led.
func (m *testMesh) runRound(leader string) string {
	if err := m.checkers[leader].RunRound(m.t.Context()); err != nil {
		m.t.Errorf("the round of %s: %v", leader, err)
	}
	return strings.Join(m.checkers[leader].Warnings(), "\n")
}

func TestRoundReplacesOnlyAMemberThatIsOutvoted(t *testing.T) {
	for name, row := range map[string]struct{ corrupt, down, late, wantReplaced string }{
		"all agree":                     {},
		"a follower differs":            {corrupt: "c", wantReplaced: "c"},
		"the leader differs":            {corrupt: "a", wantReplaced: "a"},
		"it is down":                    {corrupt: "c", down: "c"},
		"it has hashed at another time": {corrupt: "c", late: "c"},
	} {
		m := newTestMesh(t)
		m.down = row.down
		m.late = row.late
		if row.corrupt != "" {
			m.corrupt(row.corrupt)
		}

		m.runRound("a")

		warnings := m.checkers["b"].Warnings()
		if m.replaced != row.wantReplaced || len(warnings) != len(row.wantReplaced) {
			t.Errorf("%s: %q is replaced, and b warns of %q; want %q replaced and named", name, m.replaced, warnings, row.wantReplaced)
		}
	}
}

func TestFindingOutlastsARestartOfTheLeaderButNotARemoval(t *testing.T) {
	m := newTestMesh(t)
	m.corrupt("c")
	m.runRound("a")

	for _, id := range []string{"a", "b"} {
		m.checkers[id] = New(m.checkers[id].cfg)
		if got := m.runRound("a"); !strings.Contains(got, "node-c") {
			t.Errorf("after a restart of %s the leader warns of %q, want node-c, which is still silent", id, got)
		}
	}

	m.applyMember(&wire.Member{Id: "c", Removed: true}, testMembers...)
	m.runRound("a")
	if got := m.checkers["a"].lastVerdict(); !got.isClean() {
		t.Errorf("after the removal of c the verdict is %+v, want it clean", got)
	}
}

func TestServeRefusesWhatItCannotAnswer(t *testing.T) {
	for _, m := range []string{`{"step": "conclude", "level": LEVEL, "verdict": {"index": 5, "groups": 1}}`, `{"step": "other", "level": LEVEL}`, `{"step": "collect", "requestId": "missed", "level": LEVEL}`} {
		body := strings.ReplaceAll(m, "LEVEL", strconv.Itoa(int(state.FeatureLevel)))
		c := New(Config{})
		if answer, err := c.Serve(t.Context(), []byte(body)); err == nil || c.lastVerdict().Index != 0 {
			t.Errorf("%s is answered with %s, and leaves %+v; want an error, and no verdict", body, answer, c.lastVerdict())
		}
	}
}
