package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// zonedNodes is a mesh of a1 and a2, which were its voters with b1, and of b1, b2 and b3. The map has those that run.
type zonedNodes map[string]*zonedNode

type zonedNode struct {
	*fakeNode
	reaches     []string // the stopped nodes that answer only this one
	oldStatus   int      // unless 0, the status with which an earlier version or a broken node answers
	lastPromise string   // the body of the last request for one
	delay       time.Duration
	backupErr   error
	writeErr    error
	origin      *Origin
	keepsInZone bool // the goal is "survive node"
}

func (n *zonedNode) Cluster() metadata.Cluster {
	return metadata.Cluster{ID: n.mesh, Epoch: 4, SurviveZone: !n.keepsInZone}
}

// zonedLink delivers the requests of one node.
type zonedLink struct {
	nodes zonedNodes
	from  string
}

func (l zonedLink) RoundTrip(r *http.Request) (*http.Response, error) {
	to := l.nodes[r.URL.Hostname()]
	if to == nil || r.Method == to.ignores {
		return nil, io.EOF
	}

	backoff.Sleep(r.Context(), to.delay)
	if r.Context().Err() != nil {
		return nil, r.Context().Err()
	}

	if r.Method == http.MethodPost {
		body, _ := io.ReadAll(r.Body)
		to.lastPromise = string(body)
		r.Body = io.NopCloser(strings.NewReader(to.lastPromise))
	}

	w := httptest.NewRecorder()
	switch to.oldStatus {
	case 0:
	case http.StatusOK:
		r.URL.RawQuery = ""
	default:
		w.WriteHeader(to.oldStatus)
		return w.Result(), nil
	}
	refuse := func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusServiceUnavailable) }
	to.Handler(func(*http.Request) string { return l.from }, refuse)(w, r)
	if r.Context().Err() != nil {
		return nil, r.Context().Err()
	}
	return w.Result(), nil
}

func (nodes zonedNodes) start(t *testing.T, name string) *zonedNode {
	status := metadata.Status{Voters: []string{"a1", "a2", "b1"}, LastContact: time.Hour}
	n := &zonedNode{fakeNode: &fakeNode{mesh: "mesh", index: 9, status: status}}
	for _, member := range []string{"a1", "a2", "b1", "b2", "b3"} {
		n.members = append(n.members, metadata.Member{ID: member, Name: member, Zone: member[:1], Weight: 1})
	}

	n.Service = New(Config{
		ID: name, Name: name, Zone: name[:1], Records: &Records{path: filepath.Join(t.TempDir(), "records")},
		Catalog: n, Clients: n, Client: &http.Client{Transport: zonedLink{nodes, name}}, Restart: func() { n.restarts++ },
		IsRunning:     func(_ context.Context, id string) bool { return nodes[id] != nil || slices.Contains(n.reaches, id) },
		CheckWritable: func(context.Context) error { return n.writeErr },
		SaveBackup:    func(context.Context) (string, error) { return "saved.tar", n.backupErr },
		LoadOrigin:    func() *Origin { return n.origin },
		SettleDelay:   10 * time.Second, Log: slog.New(slog.DiscardHandler),
	})
	nodes[name] = n
	return n
}

func startAfterLossOfZone(t *testing.T) zonedNodes {
	nodes := zonedNodes{}
	for _, name := range []string{"b1", "b2", "b3"} {
		nodes.start(t, name)
	}
	return nodes
}

// addMember makes name a member, which runs unless it is lost.
func (nodes zonedNodes) addMember(t *testing.T, name string, isLost bool) {
	if !isLost {
		nodes.start(t, name)
	}
	for _, n := range nodes {
		n.members = append(n.members, metadata.Member{ID: name, Name: name, Zone: name[:1]})
	}
}

func TestPreviewOfFailover(t *testing.T) {
	stop := func(names ...string) func(zonedNodes) {
		return func(nodes zonedNodes) {
			for _, name := range names {
				delete(nodes, name)
			}
		}
	}
	promise := func(to string, epoch metadata.Epoch) func(zonedNodes) {
		return func(nodes zonedNodes) {
			nodes["b3"].cfg.Records.file.IDs = []record{{ID: "x", PromisedTo: to, Epoch: epoch}}
		}
	}
	loseOffice := func(nodes zonedNodes) { nodes.addMember(t, "c1", true) }
	withOffice := func(index uint64) func(zonedNodes) {
		return func(nodes zonedNodes) {
			nodes.addMember(t, "0ffice", false)
			nodes["0ffice"].index = index
		}
	}

	for name, row := range map[string]struct {
		change  func(zonedNodes)
		zone    string
		without []string
		want    string // the chosen node, or a part of the refusal
	}{
		"equal logs":                  {want: "b1"},
		"a newer log":                 {change: func(n zonedNodes) { n["b3"].index++ }, want: "b3"},
		"an unknown zone":             {zone: "B", want: `no zone "B"`},
		"the lost zone":               {zone: "a", want: "0 of the 2 members"},
		"an unknown node":             {without: []string{"b4"}, want: "no such member"},
		"one zone":                    {change: func(n zonedNodes) { n["b2"].members[0].Zone, n["b2"].members[1].Zone = "b", "b" }, want: "only one zone"},
		"the asked node is empty":     {change: func(n zonedNodes) { n["b2"].mesh = "" }, want: "ask another survivor"},
		"a survivor has a leader":     {change: func(n zonedNodes) { n["b3"].status.Leader = "a1" }, want: "b3 has a leader"},
		"most voters answer":          {change: func(n zonedNodes) { n.start(t, "a1") }, without: []string{"a2"}, want: "most voters"},
		"a lost node answers another": {change: func(n zonedNodes) { n["b3"].reaches = []string{"a2"} }, want: "a2 is not lost, because it answers b3"},
		"or the asked one":            {change: func(n zonedNodes) { n["b2"].reaches = []string{"a2"} }, want: "a2 is not lost, because it answers b2"},
		"a silent survivor":           {change: stop("b3"), want: "--without b3"},
		"a lost survivor":             {change: stop("b3"), without: []string{"b3"}, want: "b1"},
		"too many of them":            {change: stop("b1", "b3"), without: []string{"b1", "b3"}, want: "1 of the 3 members"},
		"half of the zone":            {change: func(n zonedNodes) { n.addMember(t, "b4", true); delete(n, "b3") }, without: []string{"b3", "b4"}, want: "2 of the 4"},
		"--without a running node":    {without: []string{"b3"}, want: "b3 is in --without"},
		"only witnesses survive": {change: func(n zonedNodes) {
			n["b2"].members[2].Weight, n["b2"].members[3].Weight, n["b2"].members[4].Weight = 0, 0, 0
		}, want: "no survivor stores blobs"},
		"two zones are silent":   {change: loseOffice, want: "zone b is probably cut off"},
		"some of them are named": {change: loseOffice, without: []string{"a1", "c1"}, want: "add --without a2"},
		"all of them are named":  {change: loseOffice, without: []string{"a1", "a2", "c1"}, want: "b1"},
		"they have no quorum": {change: func(n zonedNodes) {
			loseOffice(n)
			n["b2"].status.Voters = []string{"a1", "b1"}
		}, want: "b1"},
		"an office survives":           {change: withOffice(9), want: "b1"},
		"with a newer log":             {change: withOffice(10), want: "0ffice has changes that zone b lacks"},
		"half of an office survives":   {change: func(n zonedNodes) { n.addMember(t, "c1", false); n.addMember(t, "c2", true) }, want: "c1 of zone c answers"},
		"a survivor without a report":  {change: func(n zonedNodes) { n["b3"].oldStatus = http.StatusOK }, want: "b3 does not report what a failover needs"},
		"a survivor without the route": {change: func(n zonedNodes) { n["b3"].oldStatus = http.StatusNotFound }, want: "b3 does not report what a failover needs"},
		"the first member is broken": {change: func(n zonedNodes) {
			slices.Reverse(n["b2"].members)
			n["b3"].oldStatus = http.StatusServiceUnavailable
		}, want: "metadata of b3"},
		"a survivor that refuses":     {change: func(n zonedNodes) { n["b3"].oldStatus = http.StatusForbidden }, want: "metadata of b3"},
		"an unreadable log":           {change: func(n zonedNodes) { n["b3"].oldStatus = http.StatusServiceUnavailable }, want: "metadata of b3"},
		"a damaged log":               {change: func(n zonedNodes) { n["b3"].status.IsAbstaining = true }, want: "metadata of b3"},
		"a promise to an absent node": {change: promise("a1", 4), want: "a1 was chosen"},
		"in an earlier epoch":         {change: promise("a1", 3), want: "b1"},
		"a promise to a survivor":     {change: promise("b2", 4), want: "b1"},
		"a promise to a removed node": {change: promise("b9", 4), want: "b1"},
		"a used ID":                   {change: promise("", 4), want: "b1"},
	} {
		nodes := startAfterLossOfZone(t)
		if row.change != nil {
			row.change(nodes)
		}
		if row.zone == "" {
			row.zone = "b"
		}

		preview, err := nodes["b2"].Describe(t.Context(), row.zone, row.without)
		isRefused := errors.Is(err, oci.ErrConflict) && strings.Contains(err.Error(), row.want) && len(row.want) > 2
		isPossible := err == nil && preview.State == admin.FailoverPossible && preview.NewestLog == row.want
		if !isRefused && !isPossible {
			t.Errorf("%s: the preview is %+v, %v; want %q", name, preview, err, row.want)
		}
	}
}

// A lost node that drops packets takes all of the probe's time, which the survivor must get on top of its own.
func TestSlowSurvivorIsKept(t *testing.T) {
	for delay, isKept := range map[time.Duration]bool{answerTimeout - time.Second/2: true, answerTimeout + time.Second/2: false} {
		synctest.Test(t, func(t *testing.T) {
			nodes := startAfterLossOfZone(t)
			nodes["b2"].members = nodes["b2"].members[1:]
			nodes["b3"].delay = delay
			nodes["b3"].cfg.IsRunning = func(ctx context.Context, _ string) bool {
				<-ctx.Done()
				return false
			}

			preview, err := nodes["b2"].Describe(t.Context(), "b", nil)
			if (err == nil) != isKept || (isKept && len(preview.Kept) != 3) {
				t.Errorf("with an answer after %s, the preview is %+v, %v; want b3 kept: %v", delay, preview, err, isKept)
			}
		})
	}
}

func TestOnlySurvivorTakesOver(t *testing.T) {
	nodes := zonedNodes{}
	alone := nodes.start(t, "b1")
	alone.members = alone.members[:3]

	slices.Reverse(alone.members)

	preview, err := alone.Describe(t.Context(), "b", nil)
	got := fmt.Sprint(preview.Kept, preview.Removed)
	want := fmt.Sprint(
		[]admin.FailoverNode{{ID: "b1", Name: "b1", Zone: "b"}},
		[]admin.FailoverNode{{ID: "a1", Name: "a1", Zone: "a"}, {ID: "a2", Name: "a2", Zone: "a"}},
	)
	if err != nil || got != want {
		t.Errorf("the preview keeps and removes %s, %v; want %s", got, err, want)
	}
}

// Among equal logs, every survivor must choose the same node, in whatever order the answers come.
func TestChoiceDoesNotDependOnTheOrder(t *testing.T) {
	v := survey{voters: []string{"a1"}, members: []metadata.Member{{ID: "a1", Zone: "a"}}}
	for _, name := range []string{"0ffice", "b1", "b2", "b3", "c1"} {
		v.members = append(v.members, metadata.Member{ID: name, Name: name, Zone: name[:1], Weight: 1})
		v.nodes = append(v.nodes, nodeState{ID: name, Name: name, Zone: name[:1], Index: 9, Command: new(commandState)})
	}

	random := rand.New(rand.NewPCG(1, 1))
	for range 100 {
		random.Shuffle(len(v.nodes), func(i, j int) { v.nodes[i], v.nodes[j] = v.nodes[j], v.nodes[i] })
		if chosen, err := v.chooseForCommand("b", nil); err != nil || chosen.Name != "b1" {
			t.Fatalf("among %+v the choice is %q, %v; want b1", v.nodes, chosen.Name, err)
		}
	}
}

func TestRefusedPromiseHoldsNoClients(t *testing.T) {
	n := startAfterLossOfZone(t)["b1"]
	n.cfg.Records.file.IDs = []record{{ID: "x", PromisedTo: "b3", Epoch: 4}}

	answer, err := n.servePromise(httptest.NewRequest(http.MethodPost, Path, strings.NewReader(`{"id":"x","epoch":4}`)), "b2")
	if err != nil || answer.IsPromised || n.expectsRestart {
		t.Errorf("the answer is %+v, %v, and a restart is expected: %v; want neither a promise nor a restart", answer, err, n.expectsRestart)
	}
}

func TestPromiseThatIsNotStoredHoldsNoClients(t *testing.T) {
	n := startAfterLossOfZone(t)["b1"]
	n.cfg.Records.path = filepath.Join(t.TempDir(), "absent", "records")

	_, err := n.servePromise(httptest.NewRequest(http.MethodPost, Path, strings.NewReader(`{"id":"x","epoch":4}`)), "b2")
	if err == nil || n.expectsRestart {
		t.Errorf("the promise gives %v, and a restart is expected: %v; want an error and no restart", err, n.expectsRestart)
	}
}

func TestPreviewNamesTheRisk(t *testing.T) {
	for name, row := range map[string]struct {
		change  func(zonedNodes)
		without []string
		want    bool
	}{
		"survive zone":               {change: func(zonedNodes) {}},
		"survive node":               {change: func(n zonedNodes) { n["b2"].keepsInZone = true }, want: true},
		"a survivor was out":         {change: func(n zonedNodes) { n["b2"].members[4].Out = true }, want: true},
		"a lost node was out":        {change: func(n zonedNodes) { n["b2"].members[0].Out = true }},
		"a survivor is listed first": {change: func(n zonedNodes) { slices.Reverse(n["b2"].members) }},
		"one node was lost":          {change: func(n zonedNodes) { n["b2"].members = n["b2"].members[1:] }},
		"two zones were lost":        {change: func(n zonedNodes) { n.addMember(t, "c1", true) }, without: []string{"a1", "a2", "c1"}, want: true},
	} {
		nodes := startAfterLossOfZone(t)
		row.change(nodes)
		if preview, err := nodes["b2"].Describe(t.Context(), "b", row.without); err != nil || preview.MayLosePushes != row.want {
			t.Errorf("%s: the preview is %+v, %v; want MayLosePushes %v", name, preview, err, row.want)
		}
	}
}

// A node that has started during the outage must not pass that off as a contact.
func TestLastContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startAfterLossOfZone(t)
		time.Sleep(time.Hour)
		if preview, _ := nodes["b2"].Describe(t.Context(), "b", nil); !preview.LastContact.Equal(nodes["b2"].LogTime()) {
			t.Errorf("without a contact since the start, the last is %s, want the time of the log", preview.LastContact)
		}

		nodes["b1"].status.LastContact = time.Minute
		nodes["b3"].status.LastContact = 2 * time.Minute
		if preview, _ := nodes["b2"].Describe(t.Context(), "b", nil); time.Since(preview.LastContact) != time.Minute {
			t.Errorf("the last contact is %s, want the latest, a minute ago", preview.LastContact)
		}
	})
}

func TestWhenACommandActs(t *testing.T) {
	type change func(nodes zonedNodes, second int)
	at := func(when int, do func(zonedNodes)) change {
		return func(nodes zonedNodes, second int) {
			if second == when {
				do(nodes)
			}
		}
	}
	seeLeaderOnce := func(nodes zonedNodes, second int) { nodes["b3"].status.Leader = map[int]string{5: "a1"}[second] }
	isRunningWithZoneB := func(f admin.Failover) bool {
		return f.State == admin.FailoverRunning && f.Zone == "b" && len(f.Kept) == 3 && len(f.Removed) == 2
	}

	for name, row := range map[string]struct {
		change    change
		abandoned string // "" if it acts after the delay
	}{
		"nothing changes":          {change: at(0, func(zonedNodes) {})},
		"a leader for a moment":    {change: seeLeaderOnce, abandoned: "has a leader"},
		"a lost node returns":      {change: at(9, func(n zonedNodes) { n["b2"].reaches = []string{"a1"} }), abandoned: "a1 is not lost"},
		"a survivor stops":         {change: at(9, func(n zonedNodes) { n["b3"].ignores = http.MethodGet }), abandoned: "no answer from b3"},
		"another log grows":        {change: at(9, func(n zonedNodes) { n["b3"].index++ }), abandoned: "b3 has the newest log"},
		"a member has left":        {change: at(9, func(n zonedNodes) { n["b1"].members = n["b1"].members[:4] }), abandoned: "has changed"},
		"the backup fails":         {change: at(0, func(n zonedNodes) { n["b1"].backupErr = io.ErrShortWrite }), abandoned: "cannot save a backup"},
		"a promise is missing":     {change: at(0, func(n zonedNodes) { n["b3"].ignores = http.MethodPost }), abandoned: "b3 gives no promise"},
		"the process is suspended": {change: at(3, func(zonedNodes) { time.Sleep(commandTTL) }), abandoned: "expired"},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := startAfterLossOfZone(t)
			chosen := nodes["b1"]
			preview, _ := nodes["b2"].Describe(t.Context(), "b", nil)
			for _, via := range []string{"b2", "b1"} {
				if state, err := nodes[via].Start(t.Context(), preview.ToRequest(nil)); err != nil || !isRunningWithZoneB(state) {
					t.Fatalf("%s: the command through %s: %+v, %v; want it to run", name, via, state, err)
				}
			}
			if state, err := nodes["b3"].Describe(t.Context(), "b", nil); err != nil || !isRunningWithZoneB(state) {
				t.Errorf("%s: the progress is %+v, %v; want it running", name, state, err)
			}

			actedAt := 0
			for second := range 20 {
				row.change(nodes, second)
				chosen.CheckCommand(t.Context())
				if chosen.restarts > 0 && actedAt == 0 {
					actedAt = second
				}
				time.Sleep(time.Second)
			}

			plan := chosen.cfg.Records.Plan()
			_, abandoned := chosen.command.describeState()
			switch {
			case row.abandoned != "":
				if plan != nil || chosen.restarts > 0 || !strings.Contains(abandoned, row.abandoned) {
					t.Errorf("%s: the plan is %+v and the reason %q, want none and %q", name, plan, abandoned, row.abandoned)
				}
			case actedAt != 10 || chosen.restarts != 1 || plan.Zone != "b" || plan.Epoch != 4 || plan.Backup == "" || plan.At.IsZero() || !slices.Equal(plan.Keep, []string{"b2", "b3"}):
				t.Errorf("%s: %d restarts, the first after %d s, with %+v; want one after 10 s that keeps b2 and b3", name, chosen.restarts, actedAt, plan)
			case abandoned != "":
				t.Errorf("%s: while the node restarts, it says that it gave up: %s", name, abandoned)
			case !strings.Contains(nodes["b3"].lastPromise, `"absent":["a1","a2"]`):
				t.Errorf("%s: b3 was asked for the promise %s, want it to know the lost nodes", name, nodes["b3"].lastPromise)
			case !slices.Equal(nodes["b3"].cfg.Records.listPromises(4), []string{"b1"}):
				t.Errorf("%s: b3 has the records %+v, want a promise to b1", name, nodes["b3"].cfg.Records.file)
			case !chosen.expectsRestart || !nodes["b3"].expectsRestart:
				t.Errorf("%s: a survivor does not hold its clients, want all to", name)
			}
		})
	}
}

func TestChosenNodeTakesItsOwnCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		chosen := startAfterLossOfZone(t)["b1"]
		chosen.backupErr = io.ErrShortWrite
		preview, _ := chosen.Describe(t.Context(), "b", nil)
		if _, err := chosen.Start(t.Context(), preview.ToRequest(nil)); err != nil || chosen.command.get() == nil {
			t.Fatalf("the command at the chosen node: %v, want it stored", err)
		}

		chosen.CheckCommand(t.Context())
		if !chosen.IsLeaderless() {
			t.Error("the node claims a leader, want it to prepare its clients for a restart")
		}
		if preview, _ = chosen.Describe(t.Context(), "b", nil); !strings.HasPrefix(preview.Abandoned, "no failover: b1 cannot save") {
			t.Errorf("the reason is %q, want the refusal alone", preview.Abandoned)
		}

		// The reason must not be taken for that of the next command.
		if _, err := chosen.Start(t.Context(), preview.ToRequest(nil)); err != nil {
			t.Fatal(err)
		}
		if _, abandoned := chosen.command.describeState(); abandoned != "" {
			t.Errorf("the next command begins with the reason %q, want none", abandoned)
		}

		chosen.CheckCommand(t.Context())
		time.Sleep(commandTTL)
		if preview, _ = chosen.Describe(t.Context(), "b", nil); preview.Abandoned != "" {
			t.Errorf("a minute later the reason is %q, want none", preview.Abandoned)
		}
	})
}

func TestNodeSendsItselfNoRequest(t *testing.T) {
	for _, method := range []string{http.MethodGet, http.MethodPut} {
		chosen := startAfterLossOfZone(t)["b1"]
		preview, _ := chosen.Describe(t.Context(), "b", nil)
		chosen.ignores = method

		if _, err := chosen.Start(t.Context(), preview.ToRequest(nil)); err != nil {
			t.Errorf("the command at a node that cannot send itself a %s gives %v, want it taken", method, err)
		}
	}
}

func TestCommandOutlastsAnEarlierPromiseAndACancelledCheck(t *testing.T) {
	chosen := startAfterLossOfZone(t)["b1"]
	preview, _ := chosen.Describe(t.Context(), "b", nil)
	chosen.expectRestart()
	if _, err := chosen.Start(t.Context(), preview.ToRequest(nil)); err != nil || chosen.command.get() == nil {
		t.Fatalf("a possible command soon after a promise gives %v, want it stored", err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	chosen.CheckCommand(ctx)

	if hasCommand, reason := chosen.command.describeState(); !hasCommand {
		t.Errorf("a cancelled check gives the command up with %q, want it kept", reason)
	}
}

func TestOnlyAMemberThatAnswersWithAnErrorCountsAsRunning(t *testing.T) {
	nodes := startAfterLossOfZone(t)
	nodes["b3"].oldStatus = http.StatusServiceUnavailable
	nodes.start(t, "b9").oldStatus = http.StatusServiceUnavailable

	v := nodes["b2"].surveyMembers(t.Context(), []string{"b3", "b9"}, nil)

	if len(v.nodes) != 1 || v.nodes[0].ID != "b3" || v.nodes[0].Zone != "b" {
		t.Errorf("the survey has %+v, want only b3, with its ID and zone", v.nodes)
	}
}

func TestRecoveryWithoutAZoneIsNoFailover(t *testing.T) {
	n := startAfterLossOfZone(t)["b1"]
	n.members = n.members[2:3]
	n.status.Leader = "b1"
	n.origin = &Origin{Epoch: 4, Kept: []Node{{ID: "b1"}}}

	if result, err := n.Describe(t.Context(), "", nil); err == nil {
		t.Errorf("a request without a zone gives %+v, want a refusal", result)
	}
}

func TestCommandMustMatchItsPreview(t *testing.T) {
	for name, change := range map[string]func(zonedNodes, *admin.FailoverRequest){
		"another epoch":        func(_ zonedNodes, r *admin.FailoverRequest) { r.Epoch = "3" },
		"an unknown node":      func(_ zonedNodes, r *admin.FailoverRequest) { r.Keep = append(r.Keep, "b4") },
		"no nodes":             func(_ zonedNodes, r *admin.FailoverRequest) { r.Keep = nil },
		"an unknown zone":      func(_ zonedNodes, r *admin.FailoverRequest) { r.Zone = "d" },
		"a misspelt --without": func(_ zonedNodes, r *admin.FailoverRequest) { r.Without = []string{"b4"} },
		"a silent office":      func(n zonedNodes, _ *admin.FailoverRequest) { delete(n, "c1") },
		"a silent chosen":      func(n zonedNodes, _ *admin.FailoverRequest) { n["b1"].ignores = http.MethodPut },
		"to another zone": func(n zonedNodes, r *admin.FailoverRequest) {
			n["b1"].command.add(admin.FailoverRequest{Zone: "c", Keep: r.Keep})
		},
		"a promise to a lost node": func(n zonedNodes, _ *admin.FailoverRequest) {
			n["b3"].cfg.Records.file.IDs = []record{{ID: "x", PromisedTo: "a1", Epoch: 4}}
		},
		"a lost node answers again": func(n zonedNodes, _ *admin.FailoverRequest) { n["b3"].reaches = []string{"a2"} },
		"another is begun":          func(n zonedNodes, _ *admin.FailoverRequest) { n["b1"].command.add(admin.FailoverRequest{Zone: "b"}) },
	} {
		nodes := startAfterLossOfZone(t)
		nodes.addMember(t, "c1", false)
		preview, _ := nodes["b2"].Describe(t.Context(), "b", nil)
		request := preview.ToRequest(nil)
		change(nodes, &request)

		_, err := nodes["b2"].Start(t.Context(), request)
		if c := nodes["b1"].command.get(); !errors.Is(err, oci.ErrConflict) || (c != nil && c.Epoch != "") {
			t.Errorf("%s: the command gives %v and leaves %+v, want a refusal and nothing", name, err, c)
		}
	}
}

func TestInvalidPeerRequestIsRefused(t *testing.T) {
	for _, row := range []struct{ method, body string }{
		{http.MethodPut, `{"zone":"b","keep":7}`},
		{http.MethodPost, `{"id":"x","epoch":{}}`},
		{http.MethodPost, `{"epoch":4}`},
	} {
		n := startAfterLossOfZone(t)["b1"]
		var refusal error
		handler := n.Handler(func(*http.Request) string { return "b2" }, func(_ http.ResponseWriter, err error) { refusal = err })

		handler(httptest.NewRecorder(), httptest.NewRequest(row.method, Path, strings.NewReader(row.body)))
		if !errors.Is(refusal, oci.ErrDenied) || n.command.get() != nil || len(n.cfg.Records.file.IDs) > 0 {
			t.Errorf("%s %s gives %v, want a refusal, no command and no promise", row.method, row.body, refusal)
		}
	}
}

// The silence of a survivor is no refusal while it restarts, but only a promise of this outage shows that.
func TestSilenceDuringRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startAfterLossOfZone(t)
		asked := nodes["b2"]
		preview, _ := asked.Describe(t.Context(), "b", nil)
		delete(nodes, "b1")

		for _, step := range []struct {
			what      string
			change    func()
			isRunning bool
		}{
			{"after the restart of an earlier failover", asked.ExpectRestart, false},
			{"after a promise", asked.expectRestart, true},
			{"with a leader", func() { asked.status.Leader = "a1" }, false},
			{"much later", func() { asked.status.Leader = ""; time.Sleep(planTTL) }, false},
		} {
			step.change()
			_, describeErr := asked.Describe(t.Context(), "b", nil)
			_, startErr := asked.Start(t.Context(), preview.ToRequest(nil))
			if (describeErr == nil) != step.isRunning || (startErr == nil) != step.isRunning {
				t.Errorf("%s: the progress gives %v and the command %v, want a running failover: %v", step.what, describeErr, startErr, step.isRunning)
			}
		}
	})
}

func TestResultOfFailover(t *testing.T) {
	for name, row := range map[string]struct {
		change func(zonedNodes)
		want   string // the state, or "" for a refusal
	}{
		"all are writable":        {func(zonedNodes) {}, admin.FailoverDone},
		"one is not":              {func(n zonedNodes) { n["b3"].writeErr = io.EOF }, admin.FailoverRunning},
		"one is an older version": {func(n zonedNodes) { n["b3"].oldStatus = http.StatusNotFound }, admin.FailoverRunning},
		"one has no leader":       {func(n zonedNodes) { n["b3"].status.Leader = "" }, admin.FailoverRunning},
		"one is silent":           {func(n zonedNodes) { delete(n, "b3") }, admin.FailoverRunning},
		"it was to another zone":  {func(n zonedNodes) { n["b2"].origin.Zone = "c" }, ""},
		"the old zone is back":    {func(n zonedNodes) { n.addMember(t, "a9", true) }, ""},
		"the leader is lost now":  {func(n zonedNodes) { n["b2"].status.Leader = "" }, ""},
	} {
		nodes := startAfterLossOfZone(t)
		for _, n := range nodes {
			n.members = n.members[2:]
			n.status.Leader = "b1"
			n.origin = &Origin{Epoch: 4, Zone: "b", Kept: []Node{{ID: "b1", Name: "b1"}, {ID: "b2"}, {ID: "b3"}}, Removed: make([]Node, 1), Backup: "saved.tar"}
		}
		row.change(nodes)

		result, err := nodes["b2"].Describe(t.Context(), "b", nil)
		repeated, _ := nodes["b2"].Start(t.Context(), admin.FailoverRequest{Zone: "b"})
		if result.State != row.want || repeated.State != row.want || (err == nil) != (row.want != "") {
			t.Errorf("%s: the result is %+v, %v, and that of a repeat %+v; want the state %q", name, result, err, repeated, row.want)
		}
		if row.want != "" && (result.Zone != "b" || result.Epoch != metadata.Epoch(4).String() || result.NewestLog != "b1" || result.Backup != "saved.tar" || len(result.Removed) != 1) {
			t.Errorf("%s: the result is %+v, want the details of the origin", name, result)
		}
	}
}

func TestNodeIsWritableOnlyWithTheOtherSurvivors(t *testing.T) {
	nodes := startAfterLossOfZone(t)
	for _, n := range nodes {
		n.members = n.members[2:]
		n.status.Leader = "b1"
	}
	up := []gossip.Peer{{ID: "b2"}, {ID: "b3"}}
	nodes["b1"].cfg.Peers = func() []gossip.Peer { return up }

	for _, step := range []struct {
		what       string
		change     func()
		isWritable bool
	}{
		{"without a failover", func() { nodes["b3"].ignores = http.MethodGet }, true},
		{"while b3 is silent", nodes["b1"].ExpectRestart, false},
		{"while b3 has no leader", func() { nodes["b3"].ignores, nodes["b3"].status.Leader = "", "" }, false},
		{"while b3 has no log", func() { nodes["b3"].status.Leader, nodes["b3"].index = "b1", 0 }, false},
		{"while gossip has not seen b3", func() { nodes["b3"].index, up = 9, up[:1] }, false},
		{"once b3 is back", func() { up = up[:2] }, true},
		{"if it is silent later", func() { nodes["b3"].ignores = http.MethodGet }, true},
	} {
		step.change()

		err := nodes["b1"].CheckSurvivorsAreBack(t.Context())
		if (err == nil) != step.isWritable {
			t.Errorf("%s: %v, want writable: %v", step.what, err, step.isWritable)
		}
		if err != nil && !strings.Contains(err.Error(), "b3 has not rejoined") {
			t.Errorf("%s: %v, want it to name b3", step.what, err)
		}
	}
}
