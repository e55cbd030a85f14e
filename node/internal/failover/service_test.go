package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// fakeNode is a Service and its Catalog.
type fakeNode struct {
	*Service
	status   metadata.Status
	mesh     string
	members  []metadata.Member
	index    uint64
	syncErr  error
	ignores  string // the method of the requests that it does not answer
	restarts int

	expectsRestart bool
}

func (n *fakeNode) Status() metadata.Status    { return n.status }
func (n *fakeNode) Cluster() metadata.Cluster  { return metadata.Cluster{ID: n.mesh, Epoch: 4} }
func (n *fakeNode) Members() []metadata.Member { return n.members }
func (n *fakeNode) Sync(context.Context) error { return n.syncErr }
func (n *fakeNode) LogTime() time.Time         { return time.Unix(1000, 0) }
func (n *fakeNode) ExpectRestart()             { n.expectsRestart = true }
func (n *fakeNode) IsRestartExpected() bool    { return n.expectsRestart }

func (n *fakeNode) LastLogEntry(context.Context) (term, index uint64, err error) {
	return 1, n.index, nil
}

// runningNodes delivers the requests of node a.
type runningNodes map[string]*fakeNode

func (nodes runningNodes) RoundTrip(r *http.Request) (*http.Response, error) {
	to := nodes[r.URL.Hostname()]
	w := httptest.NewRecorder()
	refuse := func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusServiceUnavailable) }
	if r.Method == to.ignores {
		return nil, io.EOF
	}
	to.Handler(func(*http.Request) string { return "a" }, refuse)(w, r)
	return w.Result(), nil
}

func (nodes runningNodes) listPeers() (peers []gossip.Peer) {
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		peers = append(peers, gossip.Peer{ID: id, Zone: nodes[id].cfg.Zone, Cluster: nodes[id].mesh})
	}
	return peers
}

// startAfterOutage returns the nodes of a mesh whose voters were b and c. Node a has the newest log, and the empty
// node c2 has replaced c.
func startAfterOutage(t *testing.T) runningNodes {
	nodes := runningNodes{}
	for id, index := range map[string]uint64{"a": 9, "b": 8, "c2": 0} {
		n := &fakeNode{index: index, status: metadata.Status{Voters: []string{"b", "c"}, LastContact: time.Minute}}
		if index > 0 {
			n.mesh = "mesh"
			n.members = []metadata.Member{{ID: "a", Name: "a", Zone: "z"}, {ID: "b", Name: "b", Zone: "z"}, {ID: "c", Name: "c", Zone: "z"}}
		}
		n.Service = New(Config{
			ID: id, Name: id[:1], Zone: "z", Request: "x", Records: &Records{path: filepath.Join(t.TempDir(), "records")},
			Catalog: n, Clients: n, Peers: nodes.listPeers, Client: &http.Client{Transport: nodes}, Restart: func() { n.restarts++ },
			SettleDelay: time.Minute, IncompleteDelay: 3 * time.Minute, Log: slog.New(slog.DiscardHandler),
		})
		nodes[id] = n
	}
	return nodes
}

func TestWhenANodeRecovers(t *testing.T) {
	type change func(n runningNodes, minute int)
	stopEmptyNode := func(n runningNodes, _ int) { delete(n, "c2") }
	startWithoutRequest := func(n runningNodes, minute int) {
		if minute == 0 {
			n["a"].request.Store(new(string))
		}
	}
	setLogOfB := func(index uint64) change { return func(n runningNodes, _ int) { n["b"].index = index } }
	giveVoteToA := func(n runningNodes, _ int) { n["a"].status.Voters = []string{"a", "b"} }
	promise := func(id, to string) change {
		return func(n runningNodes, _ int) {
			n["b"].cfg.Records.file.IDs = []record{{ID: id, PromisedTo: to, Epoch: 4}}
		}
	}
	promiseToItself := func(n runningNodes, minute int) {
		if minute == 0 {
			n["a"].cfg.Records.file.IDs = []record{{ID: "x", PromisedTo: "a", Epoch: 4}}
		}
	}
	seeLeaderOnce := func(id string, syncErr error) change {
		return func(n runningNodes, minute int) {
			n[id].status.Leader = map[int]string{1: "c"}[minute]
			n[id].syncErr = syncErr
		}
	}
	loseOtherZone := func(n runningNodes, minute int) {
		if minute == 0 {
			n["a"].members = append(n["a"].members, metadata.Member{ID: "d", Name: "d", Zone: "y"})
			n["a"].request.Store(new("x@z"))
		}
	}
	for name, row := range map[string]struct {
		changes  []change // before each check
		minute   int      // of the recovery; 0 for never
		isIDUsed bool
	}{
		"all members take part":              {minute: 1},
		"a member may be slow to start":      {changes: []change{stopEmptyNode}, minute: 3},
		"an empty node is silent":            {changes: []change{func(n runningNodes, _ int) { n["c2"].ignores = http.MethodGet }}, minute: 3},
		"a member is silent":                 {changes: []change{func(n runningNodes, _ int) { n["b"].ignores = http.MethodGet }}},
		"a promise does not arrive":          {changes: []change{func(n runningNodes, _ int) { n["c2"].ignores = http.MethodPost }}},
		"another log is newer":               {changes: []change{setLogOfB(10)}},
		"in another zone":                    {changes: []change{setLogOfB(10), func(n runningNodes, _ int) { n["b"].cfg.Zone = "y" }}, isIDUsed: true},
		"but its metadata is of no mesh":     {changes: []change{setLogOfB(10), func(n runningNodes, _ int) { n["b"].mesh = "" }}, minute: 1},
		"this node is no member":             {changes: []change{setLogOfB(0), func(n runningNodes, _ int) { n["a"].members[0].ID = "old" }}},
		"the leader has just left":           {changes: []change{func(n runningNodes, _ int) { n["a"].status.LastContact = time.Second }}},
		"the voters are running":             {changes: []change{giveVoteToA}},
		"but one abstains":                   {changes: []change{giveVoteToA, func(n runningNodes, _ int) { n["b"].status.IsAbstaining = true }}, minute: 1},
		"only others have the request":       {changes: []change{startWithoutRequest}, minute: 2},
		"another node sees a leader":         {changes: []change{seeLeaderOnce("b", nil)}, minute: 3},
		"a leader without a quorum":          {changes: []change{seeLeaderOnce("a", io.EOF)}, minute: 3},
		"a leader with a quorum":             {changes: []change{seeLeaderOnce("a", nil)}, isIDUsed: true},
		"a leader after the plan":            {changes: []change{func(n runningNodes, minute int) { n["a"].status.Leader = map[int]string{2: "c"}[minute] }}, minute: 1},
		"the ID is promised to another":      {changes: []change{promise("x", "c")}, isIDUsed: true},
		"an earlier candidate is replaced":   {changes: []change{promise("w", "c")}, minute: 1},
		"or of a zone that is fenced":        {changes: []change{promise("w", "d"), loseOtherZone}, minute: 3},
		"a leader after a promise to itself": {changes: []change{promiseToItself, seeLeaderOnce("a", nil)}, isIDUsed: true},
		"an earlier candidate is absent":     {changes: []change{promise("w", "c"), stopEmptyNode}},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := startAfterOutage(t)
			a := nodes["a"]
			for minute := range 5 {
				for _, apply := range row.changes {
					apply(nodes, minute)
				}
				a.Check(t.Context())
				if isDue := row.minute > 0 && minute >= row.minute; (a.restarts == 1) != isDue {
					t.Fatalf("%s: %d restarts in minute %d: %s", name, a.restarts, minute, a.lastReason)
				}
				time.Sleep(time.Minute)
			}
			if plan := a.cfg.Records.Plan(); (plan != nil && fmt.Sprint(plan) == fmt.Sprint(&Plan{ID: "x", Epoch: 4, Keep: []string{"b"}, At: plan.At})) != (row.minute > 0) {
				t.Errorf("%s: the plan is %+v", name, plan)
			}
			if row.isIDUsed && a.candidateAmong != nil {
				t.Errorf("%s: the node is still the candidate among %v, want the next ID to wait anew", name, a.candidateAmong)
			}
			if err := a.cfg.Records.DropPlan(); err != nil || a.cfg.Records.Plan() != nil || a.isOpen("x") == row.isIDUsed {
				t.Errorf("%s: the records are %+v, %v", name, a.cfg.Records.file, err)
			}
		})
	}
}

func TestLogSaysThatAnIDIsUsedOnlyOnceThatIsStored(t *testing.T) {
	for name, row := range map[string]struct {
		request, dir string
		want         bool
	}{
		"a request":      {request: "x", want: true},
		"no request":     {},
		"a failed write": {request: "x", dir: "absent"},
	} {
		var log strings.Builder
		a := startAfterOutage(t)["a"]
		a.status.Leader = "b"
		a.request.Store(&row.request)
		a.cfg.Records.path = filepath.Join(t.TempDir(), row.dir, "records")
		a.cfg.Log = slog.New(slog.NewTextHandler(&log, nil))

		a.Check(t.Context())

		ids := a.cfg.Records.file.IDs
		if (len(ids) > 0) != row.want || strings.Contains(log.String(), "has no effect") != row.want {
			t.Errorf("%s: the records are %+v, and the log has %q; want a used ID in both: %t", name, ids, &log, row.want)
		}
	}
}

func TestNodeThatPromisesDuringItsSurveyStepsBack(t *testing.T) {
	nodes := startAfterOutage(t)
	a := nodes["a"]
	a.cfg.Peers = func() []gossip.Peer {
		a.cfg.Records.file.IDs = []record{{ID: "x", PromisedTo: "b", Epoch: 4}}
		return nodes.listPeers()
	}

	if err := a.tryToRecover(t.Context(), a.status.Voters); err != nil || a.candidateAmong != nil {
		t.Errorf("the attempt gives %v, as the candidate among %v; want it to end silently", err, a.candidateAmong)
	}
}

func TestNodeAdoptsTheFirstRequestThatHasAnID(t *testing.T) {
	a := startAfterOutage(t)["a"]

	a.adoptRequest([]nodeState{{Zone: "z"}, {Zone: "z", Request: "y"}})

	if got := a.pendingRecoveryRequest(); got != "y" {
		t.Errorf("the node acts on %q, want y", got)
	}
}

// Each further record would push an older ID out, which could then act again.
func TestPlanAddsNoRecord(t *testing.T) {
	r := &Records{path: filepath.Join(t.TempDir(), "records")}
	if err := r.DropPlan(); err != nil || len(r.file.IDs) > 0 {
		t.Errorf("dropping no plan gives %v and %+v, want no record", err, r.file.IDs)
	}

	want := []record{{ID: "x", PromisedTo: "a", Epoch: 4}}
	r.file.IDs = slices.Clone(want)
	err := errors.Join(r.storePlan(Plan{ID: "x", Epoch: 4}, "a"), r.DropPlan())

	if err != nil || !slices.Equal(r.file.IDs, want) {
		t.Errorf("storing and dropping a plan gives %v and %+v, want %+v", err, r.file.IDs, want)
	}
}
