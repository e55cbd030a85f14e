package stray

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

var (
	soleVoter   = view{members: "a b", voters: "a", leader: "a"}
	threeVoters = view{members: "a b c", voters: "a b c", leader: "a"}
)

// Node a leads its own copy of the mesh. The running nodes have another, and a knows all of them but x.
func TestLeaderYieldsOnlyToALaterHistory(t *testing.T) {
	const all = "a b c d e x"
	one := view{members: "a b c d e", voters: "a", leader: "a"}
	two := view{members: "a b c d e", voters: "a b", leader: "a"}
	three := view{members: "a b c d e", voters: "a b c", leader: "a"}
	later := view{members: all, voters: "b c x", leader: "x"}
	forked := view{members: "a b c d x", voters: "b c x", leader: "x"} // it has never heard of e
	failStanding := func(name string, status int) func(testNodes) {
		return func(nodes testNodes) { nodes[name].failures[StandingPath] = status }
	}
	for name, row := range map[string]struct {
		own, theirs view
		running     string
		change      func(testNodes)
		yields      bool
	}{
		"a quorum that knows all members":          {own: three, theirs: later, running: "b x", yields: true},
		"a quorum that has removed a member":       {own: three, theirs: view{members: "b c d e x", removed: "a", voters: "b c x", leader: "x"}, running: "b x", yields: true},
		"a quorum in which the stray has no vote":  {own: three, theirs: view{members: all, voters: "b c d", leader: "b"}, running: "b c x", yields: true},
		"a quorum that lacks a member":             {own: three, theirs: forked, running: "b c x"},
		"a quorum without a leader":                {own: three, theirs: view{members: all, voters: "b c x"}, running: "b c x"},
		"a quorum of clones":                       {own: three, theirs: view{members: all, voters: "c a b", leader: "b"}, running: "b c x"},
		"a quorum only with a clone of the leader": {own: three, theirs: view{members: all, voters: "a b x", leader: "x"}, running: "a x"},
		"one of one voter":                         {own: three, theirs: view{members: all, voters: "x", leader: "x"}, running: "b c x"},
		"two of two voters":                        {own: three, theirs: view{members: all, voters: "b x", leader: "x"}, running: "b x", yields: true},
		"one of three voters":                      {own: three, theirs: later, running: "x"},
		"two of four voters":                       {own: three, theirs: view{members: all, voters: "b c d x", leader: "x"}, running: "b x"},
		"two of five voters":                       {own: three, theirs: view{members: all, voters: "b c d e x", leader: "x"}, running: "b x"},
		"three of five voters":                     {own: three, theirs: view{members: all, voters: "b c d e x", leader: "x"}, running: "b c x", yields: true},
		"no quorum against two voters":             {own: two, theirs: later, running: "x"},

		"a voter has another leader":  {own: three, theirs: later, running: "b x", change: func(n testNodes) { n["b"].status.Leader = idOf("c") }},
		"a voter has an earlier term": {own: three, theirs: later, running: "b x", change: func(n testNodes) { n["b"].status.Term-- }},
		"a voter has a later term":    {own: three, theirs: later, running: "b x", change: func(n testNodes) { n["b"].status.Term++ }},
		"a voter has other voters":    {own: three, theirs: later, running: "b x", change: func(n testNodes) { n["b"].status.Voters = listIDs("b d x") }},
		"a voter has another order":   {own: three, theirs: later, running: "b x", change: func(n testNodes) { n["b"].status.Voters = listIDs("x c b") }, yields: true},
		"a needed voter hangs":        {own: three, theirs: later, running: "b x", change: failStanding("b", noResponse)},
		"a spare voter hangs":         {own: three, theirs: later, running: "b c x", change: failStanding("b", noResponse), yields: true},
		"the stray lacks the route":   {own: three, theirs: later, running: "b c x", change: failStanding("x", http.StatusNotFound)},

		"sole voter: the stray knows all members": {own: one, theirs: later, running: "x", yields: true},
		"sole voter: the stray has a quorum":      {own: one, theirs: forked, running: "b x", yields: true},
		"sole voter: the stray has neither":       {own: one, theirs: forked, running: "x"},
		"sole voter: the stray lacks the route":   {own: one, theirs: forked, running: "x", change: failStanding("x", http.StatusNotFound), yields: true},
		"sole voter: the stray denies the route":  {own: one, theirs: forked, running: "x", change: failStanding("x", http.StatusForbidden), yields: true},
		"sole voter: the stray fails":             {own: one, theirs: later, running: "b x", change: failStanding("x", http.StatusInternalServerError)},
	} {
		runCase(t, name, func(t *testing.T) {
			others := newNodes(t, row.running, row.theirs)
			if row.change != nil {
				row.change(others)
			}
			others.start()
			leader := newNode(t, "a", row.own)
			leader.peers = listPeers(all)
			judge := leader.newJudge()
			began := time.Now()
			witness := judge.FindWitness(t.Context())
			if elapsed := time.Since(began); elapsed > 3*time.Second {
				t.Errorf("the verdict took %v", elapsed)
			}
			want := "x"
			if !row.yields {
				want = ""
				wantLines(t, judge.DescribeStrays(), "x at "+addrOf("x")+" is refused")
			}
			if witness != want {
				t.Errorf("the witness is %q, want %q", witness, want)
			}
		})
	}
}

// Without a change, x is a witness against a.
func TestOnlyANodeThatAnotherCopyAdmittedIsAStray(t *testing.T) {
	admitDuringSync := func(a, x *testNode) {
		a.onSync = func() error {
			a.members = x.members
			return nil
		}
	}
	leaveBothWithoutMesh := func(a, x *testNode) {
		a.cluster.ID = ""
		a.peers[0].Cluster = ""
		x.cluster.ID = ""
	}
	for name, row := range map[string]struct {
		change  func(a, x *testNode)
		isAsked bool
		witness string
	}{
		"a stray":                      {change: func(_, _ *testNode) {}, isAsked: true, witness: "x"},
		"a member":                     {change: func(a, x *testNode) { a.members = x.members }},
		"a removed member":             {change: func(a, _ *testNode) { a.removed = listIDs("x") }},
		"removals are unreadable":      {change: func(a, _ *testNode) { a.removedErr = io.ErrUnexpectedEOF }},
		"a node that waits to join":    {change: func(a, _ *testNode) { a.peers[0].Cluster = "" }},
		"neither has a mesh":           {change: leaveBothWithoutMesh},
		"it answers for another mesh":  {change: func(_, x *testNode) { x.cluster.ID = "other" }, isAsked: true},
		"it has an earlier epoch":      {change: func(_, x *testNode) { x.cluster.Epoch-- }, isAsked: true},
		"it has a later epoch":         {change: func(_, x *testNode) { x.cluster.Epoch++ }, isAsked: true},
		"it does not describe itself":  {change: func(_, x *testNode) { x.failures[HelloPath] = http.StatusForbidden }, isAsked: true},
		"the metadata may be outdated": {change: func(a, _ *testNode) { a.onSync = func() error { return context.DeadlineExceeded } }, isAsked: true},
		"it has just been admitted":    {change: admitDuringSync, isAsked: true},
	} {
		runCase(t, name, func(t *testing.T) {
			a := newNode(t, "a", soleVoter)
			a.peers = listPeers("x")
			x := newNode(t, "x", view{members: "a b x"})
			row.change(a, x)
			x.start()
			judge := a.newJudge()
			if got := judge.FindWitness(t.Context()); got != row.witness {
				t.Errorf("the witness is %q, want %q", got, row.witness)
			}
			if requests := x.requests.Load(); (requests > 0) != row.isAsked {
				t.Errorf("x got %d requests", requests)
			}
			if row.witness == "" {
				wantLines(t, judge.DescribeStrays())
			}
		})
	}
}

func TestIgnoredStrayIsReportedAndHidesNoOtherWitness(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		newNodes(t, "x y", view{members: "a b x y"}).start()
		a := newNode(t, "a", soleVoter)
		a.peers = listPeers("x y")
		judge := a.newJudge()
		judge.Ignored = []string{"x", "y"}
		if got := judge.FindWitness(t.Context()); got != "" {
			t.Errorf("the ignored node %s is a witness", got)
		}
		wantLines(t, judge.DescribeStrays(), "x at", "y at")
		judge.Ignored = []string{"x"}
		if got := judge.FindWitness(t.Context()); got != "y" {
			t.Errorf("the witness is %q, want y", got)
		}
	})
}

func TestStrayThatHangsHidesNoOtherWitness(t *testing.T) {
	for _, path := range []string{HelloPath, StandingPath} {
		runCase(t, path, func(t *testing.T) {
			strays := newNodes(t, "x y", view{members: "a b x y"})
			strays["x"].failures[path] = noResponse
			strays.start()
			a := newNode(t, "a", soleVoter)
			a.peers = listPeers("x y")
			ctx, cancel := context.WithTimeout(t.Context(), judgeTimeout+time.Second)
			defer cancel()
			if got := a.newJudge().FindWitness(ctx); got != "y" {
				t.Errorf("the witness is %q, want y", got)
			}
		})
	}
}

func TestWarningAboutAStrayEnds(t *testing.T) {
	for name, change := range map[string]func(a, x *testNode, judge *Judge){
		"another node leads":        func(a, _ *testNode, _ *Judge) { a.status.Leader = idOf("b") },
		"the stray has left gossip": func(a, _ *testNode, _ *Judge) { a.peers = listPeers("a b") },
		"the stray was emptied": func(a, x *testNode, judge *Judge) {
			x.cluster.ID = ""
			judge.FindWitness(a.t.Context())
		},
		"the stray was admitted": func(a, _ *testNode, judge *Judge) {
			a.members = listMembers("a b c x")
			judge.FindWitness(a.t.Context())
		},
	} {
		runCase(t, name, func(t *testing.T) {
			x := newNode(t, "x", view{members: "x"})
			x.start()
			a := newNode(t, "a", threeVoters)
			a.peers = listPeers("a b x")
			judge := a.newJudge()
			wantLines(t, judge.DescribeStrays())
			judge.FindWitness(t.Context())
			wantLines(t, judge.DescribeStrays(), "x at")
			change(a, x, judge)
			wantLines(t, judge.DescribeStrays())
		})
	}
}

func TestRequestsToAStrayThatStaysBackOff(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		x := newNode(t, "x", view{members: "x"})
		x.start()
		a := newNode(t, "a", threeVoters)
		a.peers = listPeers("x")
		judge := a.newJudge()
		wantAsked := func(when string, want bool) {
			t.Helper()
			judge.FindWitness(t.Context())
			if requests := x.requests.Swap(0); (requests > 0) != want {
				t.Errorf("%s: x got %d requests", when, requests)
			}
			wantLines(t, judge.DescribeStrays(), "x at")
		}
		wantAsked("at first", true)
		time.Sleep(time.Hour)
		wantAsked("after an hour", true)
		wantAsked("right after that", false)
		a.peers = nil
		judge.FindWitness(t.Context())
		a.peers = listPeers("x")
		wantAsked("after its return", true)
	})
}

func TestRemovalIsCredibleOnlyFromThisHistory(t *testing.T) {
	own := view{members: "a b c d", voters: "a b c", leader: "b"}
	later := view{members: "b c d x", removed: "a", voters: "b c d", leader: "b"}
	forked := view{members: "b d x", removed: "a", voters: "b", leader: "b"} // it has never heard of c
	for name, row := range map[string]struct {
		witness string
		failure int // of the witness
		running map[string]view
		want    bool
	}{
		"a member":                             {witness: "d", running: map[string]view{"d": forked}, want: true},
		"a stranger that knows all members":    {witness: "x", running: map[string]view{"x": later}, want: true},
		"a stranger that lacks a member":       {witness: "x", running: map[string]view{"x": forked}},
		"a stranger that lacks the route":      {witness: "x", running: map[string]view{"x": later}, failure: http.StatusNotFound, want: true},
		"a stranger that denies the route":     {witness: "x", running: map[string]view{"x": later}, failure: http.StatusForbidden, want: true},
		"a stranger that fails":                {witness: "x", running: map[string]view{"x": later}, failure: http.StatusServiceUnavailable},
		"a stranger that has stopped":          {witness: "x"},
		"the voters agree":                     {witness: "b", running: map[string]view{"b": later, "c": later}, want: true},
		"a voter contradicts a member":         {witness: "b", running: map[string]view{"b": later, "c": own}},
		"two voters contradict a stranger":     {witness: "x", running: map[string]view{"x": later, "b": own, "c": own}},
		"a voter without a leader contradicts": {witness: "b", running: map[string]view{"b": later, "c": {members: own.members}}, want: true},
		"a non-voter contradicts":              {witness: "b", running: map[string]view{"b": later, "d": own}, want: true},
		"the node itself contradicts":          {witness: "b", running: map[string]view{"b": later, "a": own}, want: true},
	} {
		runCase(t, name, func(t *testing.T) {
			for name, v := range row.running {
				n := newNode(t, name, v)
				if name == row.witness {
					n.failures[StandingPath] = row.failure
				}
				n.start()
			}
			a := newNode(t, "a", own)
			a.peers = listPeers("a b c d x")
			if got := a.newJudge().IsRemovalCredible(t.Context(), idOf(row.witness)); got != row.want {
				t.Errorf("the removal is credible: %t", got)
			}
		})
	}
}

// A starting node asks within the deadline of its attempt to join, which silent peers may have nearly used up.
func TestRemovalIsNotCredibleBeforeTheVotersHadTimeToAnswer(t *testing.T) {
	for name, row := range map[string]struct {
		timeLeft, voterDelay time.Duration
		want                 bool
	}{
		"the caller gives up first":   {timeLeft: probeTimeout / 4, voterDelay: probeTimeout / 2},
		"the voter answers in time":   {timeLeft: time.Minute, voterDelay: probeTimeout / 2},
		"the voter exceeds its limit": {timeLeft: time.Minute, voterDelay: 2 * probeTimeout, want: true},
	} {
		runCase(t, name, func(t *testing.T) {
			voter := newNode(t, "c", view{members: "a b c", leader: "c"})
			voter.delay = row.voterDelay
			voter.start()
			a := newNode(t, "a", threeVoters)
			a.peers = listPeers("a b c")
			ctx, cancel := context.WithTimeout(t.Context(), row.timeLeft)
			defer cancel()
			if got := a.newJudge().IsRemovalCredible(ctx, idOf("b")); got != row.want {
				t.Errorf("the removal is credible: %t", got)
			}
		})
	}
}

// fixedResponse answers each request with its text.
type fixedResponse string

func (r fixedResponse) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(r)))}, nil
}

// The decoder keeps the fields that it has read before an error.
func TestMalformedHelloShowsNoAdmission(t *testing.T) {
	for gossipField, want := range map[string]bool{`"192.0.2.1:7001"`: true, `1`: false} {
		a := newNode(t, "a", threeVoters)
		hello := fixedResponse(fmt.Sprintf(`{"cluster":%q,"epoch":%d,"gossip":%s}`, meshID, meshEpoch, gossipField))
		judge := &Judge{Catalog: a, Client: &http.Client{Transport: hello}}

		if got := judge.isAdmittedElsewhere(t.Context(), idOf("x")); got != want {
			t.Errorf("a node that answers %s counts as admitted: %t, want %t", hello, got, want)
		}
	}
}
