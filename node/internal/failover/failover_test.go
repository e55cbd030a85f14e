package failover

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestCheckSelfShouldRecover(t *testing.T) {
	var members []metadata.Member
	for _, name := range []string{"a0", "a1", "a2", "b0", "b1"} {
		members = append(members, metadata.Member{ID: name, Name: name, Zone: name[:1]})
	}
	survivor := func(name string, term, index uint64) nodeState {
		return nodeState{ID: name, Name: name, Zone: name[:1], Term: term, Index: index, Request: "id@" + name[:1]}
	}
	withRequest := func(n nodeState, request string) nodeState {
		n.Request = request
		return n
	}
	empty := func(name, zone string) nodeState { return nodeState{ID: "new", Name: name, Zone: zone} }
	for _, row := range []struct {
		name  string
		nodes []nodeState // the first one decides
		want  string
	}{
		{"a survivor and an empty node", []nodeState{survivor("a0", 2, 9), empty("a1", "a")}, ""},
		{"a survivor that is cut off", []nodeState{survivor("a0", 2, 9)}, "only 1 of the 3"},
		{"an empty node of another zone", []nodeState{survivor("a0", 2, 9), empty("a1", "b")}, "only 1 of the 3"},
		{"an empty node that was never a member", []nodeState{survivor("a0", 2, 9), empty("a7", "a")}, "only 1 of the 3"},
		{"a zone without votes", []nodeState{survivor("b0", 2, 9), survivor("b1", 2, 9)}, ""},
		{"the same log and a later name", []nodeState{survivor("b1", 2, 9), survivor("b0", 2, 9)}, "b0 has the newest"},
		{"a longer log of an earlier term", []nodeState{survivor("b0", 2, 9), survivor("b1", 3, 5)}, "b1 has the newest"},
		{"a request without a zone", []nodeState{withRequest(survivor("b0", 2, 9), "id"), survivor("b1", 2, 9)}, "ID@ZONE"},
		{"a newer log in another zone", []nodeState{survivor("b0", 2, 9), survivor("b1", 2, 9), survivor("a0", 2, 10)}, "for its zone a"},
		{"the same log without a request", []nodeState{survivor("b1", 2, 9), withRequest(survivor("b0", 2, 9), "")}, ""},
		{"the same log without a majority", []nodeState{survivor("b0", 2, 9), survivor("b1", 2, 9), survivor("a0", 2, 9)}, ""},
		{"a quorum", []nodeState{survivor("a0", 2, 9), survivor("a1", 2, 8)}, "most voters"},
		{"a voter that abstains", []nodeState{survivor("a0", 2, 9), {ID: "a1", Term: 2, Index: 8, IsAbstaining: true}}, ""},
		{"a voter without metadata", []nodeState{survivor("a0", 2, 9), survivor("a1", 0, 0)}, ""},
		{"a newer log of a removed node", []nodeState{survivor("b0", 2, 9), survivor("b1", 2, 9), survivor("b7", 3, 9)}, ""},
		{"half of a zone", []nodeState{survivor("b0", 2, 9)}, "only 1 of the 2"},
		{"a newer log in this zone", []nodeState{survivor("b0", 2, 9), survivor("b1", 2, 10)}, "so that node recovers"},
		{"the same log in another zone", []nodeState{survivor("b0", 2, 9), survivor("a0", 2, 9), empty("a1", "a")}, "so that node recovers"},
		{"a leader elsewhere", []nodeState{survivor("b0", 2, 9), {ID: "b1", Name: "b1", HasLeader: true}}, "b1 has a leader"},
	} {
		err := survey{self: row.nodes[0], nodes: row.nodes, members: members, voters: []string{"a0", "a1", "a2"}}.checkSelfShouldRecover()
		if (err == nil) != (row.want == "") || (err != nil && !strings.Contains(err.Error(), row.want)) {
			t.Errorf("%s: %v, want %q", row.name, err, row.want)
		}
	}
}

// TestIDActsOnce checks that promises and used IDs outlast a restart, and that an empty node with a
// used ID starts nothing.
func TestIDActsOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "failover.json")
	open := func() *Records {
		r, err := OpenRecords(path)
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	mustPromise := func(id, node string, want bool) {
		t.Helper()
		if got, err := open().recordPromise(promiseRequest{ID: id, Epoch: 1}, node); got != want || err != nil {
			t.Fatalf("promise of %s to %s: %t, %v", id, node, got, err)
		}
	}
	mustPromise("first", "a", true)
	mustPromise("first", "a", true)
	mustPromise("first", "b", false)
	if err := open().storePlan(Plan{ID: "first", Epoch: 1}, "a"); err != nil {
		t.Fatal(err)
	}
	if _, err := open().recordPromise(promiseRequest{ID: "second", Epoch: 1}, "b"); err == nil {
		t.Fatal("a node with a plan gives a promise")
	}
	if plan := open().Plan(); plan == nil || plan.ID != "first" {
		t.Fatalf("the plan is %+v", plan)
	}
	if err := open().Finish("first"); err != nil || open().Plan() != nil {
		t.Fatalf("the plan outlasts its end: %v", err)
	}
	mustPromise("first", "a", false)

	s := New(Config{ID: "a", Zone: "z", Records: open()})
	s.adoptRequest([]nodeState{{Zone: "z", Request: "first"}, {Zone: "other", Request: "third"}, {Zone: "z", Request: "third@other"}})
	if id := s.pendingRecoveryRequest(); id != "" {
		t.Errorf("the node acts on %s", id)
	}

	for i := range maxRecords {
		mustPromise(fmt.Sprint(i), "a", true)
	}
	if got := len(open().file.IDs); got != maxRecords {
		t.Errorf("%d IDs are kept", got)
	}

	// A full file gives up its oldest IDs, and never the promise that was just given.
	for i := range maxRecords {
		mustPromise(fmt.Sprint(i), "b", false)
	}
}

// TestAnotherID checks that a new ID cannot start a second epoch beside that of an earlier candidate.
func TestAnotherID(t *testing.T) {
	r, err := OpenRecords(filepath.Join(t.TempDir(), "failover.json"))
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		name, candidate string
		req             promiseRequest
		want            bool
	}{
		{"the first candidate", "a", promiseRequest{ID: "1", Epoch: 1}, true},
		{"while the first is absent", "b", promiseRequest{ID: "2", Epoch: 1, Absent: []string{"a"}}, false},
		{"once the first takes part", "b", promiseRequest{ID: "2", Epoch: 1, Absent: []string{"c"}}, true},
		{"in the next epoch", "c", promiseRequest{ID: "3", Epoch: 2, Absent: []string{"a", "b"}}, true},
	} {
		if got, err := r.recordPromise(row.req, row.candidate); got != row.want || got != (err == nil) {
			t.Errorf("%s: %t, %v", row.name, got, err)
		}
	}
	if err := r.markIDUsed("3", "a"); err != nil || !r.isOpenTo("3", "c") {
		t.Errorf("a node that gives up forgets its promise: %v", err)
	}
	if r.storePlan(Plan{ID: "1", Epoch: 1}, "a") == nil {
		t.Error("a candidate goes ahead after its promise to another")
	}
}

// A promise that is not on the disk would be given again after a restart, to another node.
func TestPromiseThatIsNotStoredIsNotGiven(t *testing.T) {
	path := filepath.Join(t.TempDir(), "failover.json")
	r, err := OpenRecords(path)
	if err != nil {
		t.Fatal(err)
	}
	if r.storePlan(Plan{ID: "1", Epoch: 1}, "a") == nil {
		t.Error("a node stored a plan without its own promise, want an error")
	}

	if err := os.MkdirAll(filepath.Join(path, "obstacle"), 0o700); err != nil {
		t.Fatal(err)
	}
	_, err = r.recordPromise(promiseRequest{ID: "1", Epoch: 1}, "a")
	if err == nil || !r.isOpenTo("1", "b") {
		t.Errorf("a promise that cannot be written gives %v and leaves %+v, want an error and no record", err, r.file)
	}
}

// leaderlessCatalog is the metadata of node a0, which has lost the other voter in zone b.
type leaderlessCatalog struct{ Catalog }

func (leaderlessCatalog) Status() metadata.Status {
	return metadata.Status{Voters: []string{"a0", "b0"}}
}
func (leaderlessCatalog) Cluster() metadata.Cluster { return metadata.Cluster{ID: "mesh", Epoch: 1} }
func (leaderlessCatalog) Members() []metadata.Member {
	return []metadata.Member{{ID: "a0", Name: "a0", Zone: "a"}, {ID: "b0", Name: "b0", Zone: "b"}}
}

func (leaderlessCatalog) LastLogEntry(context.Context) (term, index uint64, err error) {
	return 1, 1, nil
}

// TestNextRequest checks that a node gives up an ID that cannot succeed, and acts on the next one.
func TestNextRequest(t *testing.T) {
	records, err := OpenRecords(filepath.Join(t.TempDir(), "failover.json"))
	if err != nil {
		t.Fatal(err)
	}
	s := New(Config{
		ID: "a0", Name: "a0", Zone: "a", Request: "first", Records: records, Catalog: leaderlessCatalog{},
		Peers: func() []gossip.Peer { return nil }, Restart: func() {}, Clients: new(fakeNode), Log: slog.New(slog.DiscardHandler),
	})
	s.Check(t.Context())
	if request := s.pendingRecoveryRequest(); request != "" || records.Plan() != nil {
		t.Fatalf("without a zone, the request is %q and the plan %+v", request, records.Plan())
	}
	s.adoptRequest([]nodeState{{Zone: "a", Request: "second@a"}})
	s.Check(t.Context())
	if plan := records.Plan(); plan == nil || plan.ID != "second" {
		t.Errorf("the plan is %+v", plan)
	}
}

func TestOrdinaryOutageCostsNoTrafficBetweenZones(t *testing.T) {
	peers := func() []gossip.Peer {
		return []gossip.Peer{{ID: "a0", Zone: "a"}, {ID: "a1", Zone: "a"}, {ID: "b0", Zone: "b"}}
	}
	s := New(Config{ID: "a0", Zone: "a", Peers: peers})

	for hasRequest, want := range map[bool]int{false: 1, true: 2} {
		if asked := s.peersToAsk(hasRequest); len(asked) != want || asked[0].ID != "a1" {
			t.Errorf("with a request: %v, the node asks %+v, want %d nodes, beginning with a1", hasRequest, asked, want)
		}
	}
}

func TestSearchForARequestIsPaced(t *testing.T) {
	t.Parallel()
	records, err := OpenRecords(filepath.Join(t.TempDir(), "failover.json"))
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		searches := 0
		s := New(Config{ID: "a0", Records: records, SettleDelay: 10 * time.Second, Peers: func() []gossip.Peer { searches++; return nil }})
		for range 60 {
			if err := s.tryToRecover(t.Context(), nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if searches != 12 {
			t.Errorf("the node asked its zone %d times in a minute, want 12", searches)
		}
	})
}
