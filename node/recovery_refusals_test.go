package node

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// explainRefusalOfClients returns why n refuses registry requests, or nil.
func explainRefusalOfClients(n *Node) error {
	if why := n.displacedErr.Load(); why != nil {
		return *why
	}
	return nil
}

func TestDisplacedNodeRefusesOnlyRegistryRequests(t *testing.T) {
	t.Parallel()
	n := new(Node)
	handler := n.rejectWhileDisplaced(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	check := func(want int, paths ...string) {
		t.Helper()
		for _, path := range paths {
			recorder := httptest.NewRecorder()
			handler.ServeHTTP(recorder, httptest.NewRequest(http.MethodGet, path, nil))
			if recorder.Code != want {
				t.Errorf("GET %s: %d, want %d", path, recorder.Code, want)
			}
		}
	}

	check(http.StatusNoContent, "/v2", "/v2/")
	n.markDisplaced()
	check(http.StatusServiceUnavailable, "/v2", "/v2/", "/v2/app/manifests/v1")
	check(http.StatusNoContent, "/healthz", "/v2x", "/flotilla/v2/")
}

func TestNoticeDisplacesOnlyTheSoleMemberOfANewMesh(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		empty := newSmallCluster(t, 1).nodes[0]
		pair := newSmallCluster(t, 2).nodes[0]
		inUse := newSmallCluster(t, 1)
		inUse.push(0, "app", "v1", newImage(10))
		used := inUse.nodes[0]
		other := trust.NewID()
		unproven := displacementNotice{Mesh: other, Name: "n0"}
		// Only a machine with an ID has a fingerprint.
		proven := displacementNotice{Mesh: other, Name: "n0", Machine: machineFingerprint("n0")}

		for _, row := range []struct {
			name        string
			node        *Node
			notice      displacementNotice
			state       datadir.State
			age         time.Duration
			hasNoKey    bool
			isFounder   bool
			isDisplaced bool
		}{
			{name: "an empty mesh", node: empty, notice: unproven, isDisplaced: true},
			{name: "another name", node: empty, notice: displacementNotice{Mesh: other, Name: "n00"}},
			{name: "this mesh", node: empty, notice: displacementNotice{Mesh: empty.clusterID(), Name: "n0"}},
			{name: "--found", node: empty, notice: unproven, isFounder: true},
			{name: "still founding", node: empty, notice: unproven, state: datadir.State{Founding: true}},
			{name: "two members", node: pair, notice: proven},
			{name: "an image, and no fingerprint", node: used, notice: unproven},
			{name: "an image, and another fingerprint", node: used, notice: displacementNotice{Mesh: other, Name: "n0", Machine: "other"}},
			{name: "an image, and this fingerprint", node: used, notice: proven, age: 24*time.Hour - time.Second, isDisplaced: proven.Machine != ""},
			{name: "an image in a mesh of unknown age", node: used, notice: proven, hasNoKey: true},
			{name: "an image in a mesh of a day", node: used, notice: proven, age: 24 * time.Hour},
		} {
			n := newTwin(row.node)
			n.cfg.Found = row.isFounder
			n.dataDir = openDataDirWith(t, row.state)
			setFileAge(t, n.dataDir.Path("node.key"), row.age)
			if row.hasNoKey {
				failOnError(t, os.Remove(n.dataDir.Path("node.key")))
			}

			processNotice(t, n, row.notice)
			isRefusing := explainRefusalOfClients(n) != nil
			isSaved := n.dataDir.CurrentState().Displaced == other
			if isRefusing != row.isDisplaced || isSaved != row.isDisplaced {
				t.Errorf("%s: the node refuses clients: %t, and has saved that: %t; want %t", row.name, isRefusing, isSaved, row.isDisplaced)
			}
			if !row.isDisplaced {
				continue
			}

			processNotice(t, n, row.notice)
			checkErrorText(t, row.name+", a second notice", takeFailure(n), "")
			breakDataDir(t, n.dataDir)
			processNotice(t, n, row.notice)
			checkErrorText(t, row.name+", a notice after a mount", takeFailure(n), "another folder is mounted")
		}
	})
}

// observedContext calls observe whenever an operation looks whether it may go on.
type observedContext struct {
	context.Context
	observe func()
}

func (c observedContext) Err() error {
	c.observe()
	return c.Context.Err()
}

func TestNoticeWithoutFingerprintNeverInterruptsAMeshInUse(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		c.push(0, "app", "v1", newImage(10))
		n := newTwin(c.nodes[0])
		var refusals []error
		ctx := observedContext{t.Context(), func() { refusals = append(refusals, explainRefusalOfClients(n)) }}

		n.refuseClientsIfDisplaced(ctx, displacementNotice{Mesh: trust.NewID(), Name: "n0"})
		if len(refusals) == 0 || errors.Join(refusals...) != nil {
			t.Errorf("while it looks for repositories, the node refuses clients with %v, want only nil", refusals)
		}
	})
}

func TestUnreadableCatalogDoesNotCountAsEmpty(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newSmallCluster(t, 1).nodes[0]
		n.Stop()
		if n.hasNoRepositories(t.Context()) {
			t.Error("a closed catalog counts as empty")
		}
	})
}

// strayGossip shows one node that the mesh has never admitted.
type strayGossip struct {
	stray.Gossip
	meshID string
}

func (g strayGossip) Peers() []gossip.Peer {
	return []gossip.Peer{{ID: "unknown", Name: "witness", Cluster: g.meshID}}
}

func TestOnlyAMemberWithItsMetadataYieldsToAWitness(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		leader := newSmallCluster(t, 1).nodes[0]
		own := leader.catalog.Cluster()
		witness := scriptedPeers(func(w http.ResponseWriter, _ *http.Request) {
			writeJSON(w, helloResponse{Cluster: own.ID, Epoch: own.Epoch})
		})

		for _, row := range []struct {
			name  string
			node  *Node
			state datadir.State
			want  string
		}{
			{"a member", leader, datadir.State{Cluster: own.ID}, "witness has a later history"},
			{"a founder", leader, datadir.State{Cluster: own.ID, Founding: true}, ""},
			{"a member during a resync", startMemberWithoutMetadata(t), datadir.State{Cluster: own.ID}, ""},
		} {
			n := newTwin(row.node)
			n.dataDir = openDataDirWith(t, row.state)
			n.strays = &stray.Judge{ID: leader.id(), Catalog: leader.catalog, Gossip: strayGossip{meshID: own.ID}, Client: witness.newClient()}

			n.checkForUnknownMembers(t.Context())
			checkErrorText(t, row.name, explainRefusalOfClients(n), row.want)
		}
	})
}

func processNotice(t *testing.T, n *Node, notice displacementNotice) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	n.notices <- notice
	go func() {
		defer close(done)
		n.processDisplacementNotices(ctx)
	}()

	synctest.Wait()
	cancel()
	<-done
}

func TestOnlyWellFormedNoticeIsAnsweredAndQueued(t *testing.T) {
	t.Parallel()
	valid := `{"mesh":"` + trust.NewID() + `","name":"n0"`
	for _, row := range []struct {
		name, text string
		isTaken    bool
	}{
		{"a notice", valid + `}`, true},
		{"a bad mesh", `{"mesh":"x","name":"n0"}`, false},
		{"a bad name", valid + `,"name":"a b"}`, false},
		{"a field of another type", valid + `,"machine":1}`, false},
		{"a notice past the limit", valid + strings.Repeat(" ", maxNoticeSize) + `}`, false},
		{"a sender that falls silent", valid, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := &Node{cfg: Config{Name: "own"}, notices: make(chan displacementNotice, 1)}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			sender, receiver := net.Pipe()
			go n.receiveDisplacementNotice(ctx, receiver)
			go func() { _, _ = sender.Write([]byte(row.text)) }()

			var answer helloResponse
			err := json.NewDecoder(sender).Decode(&answer)
			synctest.Wait()
			if isAnswered := answer.Name == "own"; isAnswered != row.isTaken || (len(n.notices) == 1) != row.isTaken {
				t.Errorf("%s: the answer is %+v (%v), with %d notices queued; want it taken: %t", row.name, answer, err, len(n.notices), row.isTaken)
			}
		})
	}
}

func TestRefusalOfClientsOutlastsARestart(t *testing.T) {
	t.Parallel()
	displaced, outdated := datadir.State{Displaced: "mesh"}, datadir.State{OutdatedBy: "n1"}
	for _, row := range []struct {
		name  string
		state datadir.State
		cfg   Config
		want  string
	}{
		{"a healthy node", datadir.State{}, Config{}, ""},
		{"displaced", displaced, Config{}, "member of another mesh"},
		{"displaced, with --found", displaced, Config{Found: true}, ""},
		{"outdated", outdated, Config{}, "n1 has a later history"},
		{"outdated, with --found", outdated, Config{Found: true}, "n1 has a later history"},
		{"outdated by an ignored node", outdated, Config{IgnoreStrays: []string{"n0", "n1"}}, ""},
		{"outdated by another node", outdated, Config{IgnoreStrays: []string{"n", "n10"}}, "n1 has a later history"},
	} {
		n := &Node{cfg: row.cfg, log: testLog(t), dataDir: openDataDirWith(t, row.state)}
		failOnError(t, n.clearMarkOfIgnoredStray())
		failOnError(t, n.restoreDisplacedState())
		checkErrorText(t, row.name, explainRefusalOfClients(n), row.want)

		state := n.dataDir.CurrentState()
		if isMarked := state.Displaced != "" || state.OutdatedBy != ""; isMarked != (row.want != "") {
			t.Errorf("%s: node.json has %+v, want a mark only while clients are refused", row.name, state)
		}
		if err := n.outdatedError(); (err != nil) != (state.OutdatedBy != "") {
			t.Errorf("%s: the reason to stay out of Raft is %v, with %+v", row.name, err, state)
		}
	}
}

func TestOutdatedNodeLeavesRaftAndRefusesClients(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		early := &Node{log: testLog(t), dataDir: openDataDirWith(t, datadir.State{})}
		early.refuseClientsAsOutdated("n1")
		checkErrorText(t, "before the metadata is open", explainRefusalOfClients(early), "n1 has a later history")

		c := newSmallCluster(t, 1)
		n := c.nodes[0]
		n.refuseClientsAsOutdated("n1")
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/", nil)
		checkErrorText(t, "the saved reason", n.outdatedError(), "n1 has a later history")
		if err := n.catalog.Writable(t.Context()); err == nil {
			t.Error("the metadata still takes writes")
		}
	})
}
