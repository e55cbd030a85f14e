package stray

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const (
	meshID                   = "mesh"
	meshEpoch metadata.Epoch = 5
	meshTerm                 = 7

	otherAddr   = "192.0.2.1:7000" // the usual address of no node
	otherGossip = "192.0.2.1:7001"

	noResponse = -1 // in place of a status code: the request hangs
)

// A node's name is one letter, from which its UUID and its usual addresses follow.
func idOf(name string) string     { return fmt.Sprintf("00000000-0000-4000-8000-%012d", name[0]) }
func ipOf(name string) string     { return fmt.Sprint("192.0.2.", name[0]) }
func addrOf(name string) string   { return ipOf(name) + ":7000" }
func gossipOf(name string) string { return ipOf(name) + ":7001" }

func listIDs(names string) (ids []string) {
	for name := range strings.FieldsSeq(names) {
		ids = append(ids, idOf(name))
	}
	return ids
}

func listMembers(names string) (members []metadata.Member) {
	for name := range strings.FieldsSeq(names) {
		members = append(members, metadata.Member{ID: idOf(name), Name: name, Address: addrOf(name)})
	}
	return members
}

func listPeers(names string) (peers []gossip.Peer) {
	for name := range strings.FieldsSeq(names) {
		peers = append(peers, gossip.Peer{ID: idOf(name), Name: name, Addr: addrOf(name), Gossip: gossipOf(name), Cluster: meshID})
	}
	return peers
}

// view is the metadata of one copy of the mesh. Its fields have names, separated by spaces.
type view struct{ members, removed, voters, leader string }

// testNode is the Catalog, the Gossip and the peer port of one process.
type testNode struct {
	t          *testing.T
	trust      *trust.Trust
	addr       string
	gossipAddr string

	cluster    metadata.Cluster
	status     metadata.Status
	members    []metadata.Member
	removed    []string
	removedErr error
	isBehind   bool
	onSync     func() error

	peers  []gossip.Peer
	rivals []gossip.Rival

	failures    map[string]int // status codes, by path
	delay       time.Duration  // of each response
	requests    atomic.Int64
	closedConns atomic.Int64
}

// newNode returns a node whose peer port is still closed.
func newNode(t *testing.T, name string, v view) *testNode {
	t.Helper()
	key := ed25519.NewKeyFromSeed([]byte(strings.Repeat(name, ed25519.SeedSize)))
	identity, err := trust.New([][]byte{make([]byte, 32)}, idOf(name), key)
	if err != nil {
		t.Fatal(err)
	}
	n := &testNode{
		t: t, trust: identity, addr: addrOf(name), gossipAddr: gossipOf(name),
		cluster:  metadata.Cluster{ID: meshID, Epoch: meshEpoch},
		status:   metadata.Status{Term: meshTerm, Voters: listIDs(v.voters)},
		members:  listMembers(v.members),
		removed:  listIDs(v.removed),
		onSync:   func() error { return nil },
		failures: map[string]int{},
	}
	if v.leader != "" {
		n.status.Leader = idOf(v.leader)
	}
	return n
}

// testNodes has nodes by their names.
type testNodes map[string]*testNode

func newNodes(t *testing.T, names string, v view) testNodes {
	nodes := testNodes{}
	for name := range strings.FieldsSeq(names) {
		nodes[name] = newNode(t, name, v)
	}
	return nodes
}

func (nodes testNodes) start() {
	for _, n := range nodes {
		n.start()
	}
}

func (n *testNode) Cluster() metadata.Cluster  { return n.cluster }
func (n *testNode) Status() metadata.Status    { return n.status }
func (n *testNode) Members() []metadata.Member { return n.members }
func (n *testNode) Sync(context.Context) error { return n.onSync() }
func (n *testNode) Proven() bool               { return !n.isBehind }
func (n *testNode) Peers() []gossip.Peer       { return slices.Clone(n.peers) }
func (n *testNode) Rivals() []gossip.Rival     { return n.rivals }

func (n *testNode) WasRemoved(id string) (bool, error) {
	return slices.Contains(n.removed, id), n.removedErr
}

func (n *testNode) Addr(id string) (string, bool) {
	for _, p := range n.peers {
		if p.ID == id {
			return p.Addr, true
		}
	}
	return "", false
}

func (n *testNode) newProber() Prober {
	return Prober{Trust: n.trust, Network: network.New(simnet.Of(n.t))}
}

func (n *testNode) newClones() *Clones { return &Clones{Prober: n.newProber(), Catalog: n, Gossip: n} }

func (n *testNode) newJudge() *Judge {
	dialer := trust.Dialer{Trust: n.trust, Network: network.New(simnet.Of(n.t)), Resolve: n.Addr}
	return &Judge{ID: n.trust.ID(), Catalog: n, Gossip: n, Client: dialer.Client(false)}
}

// start opens the peer port, until stop is called or the test ends.
func (n *testNode) start() (stop func()) {
	n.t.Helper()
	listener, err := simnet.Of(n.t).Listen("tcp", n.addr)
	if err != nil {
		n.t.Fatal(err)
	}
	port := trust.NewPort(listener, n.trust, nil, slog.New(slog.DiscardHandler))
	server := &http.Server{Handler: n.newHandler()}
	server.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			n.closedConns.Add(1)
		}
	}
	go func() { _ = server.Serve(port.HTTP()) }()
	stop = func() {
		_ = server.Close()
		port.Close()
	}
	n.t.Cleanup(stop)
	return stop
}

func (n *testNode) newHandler() http.Handler {
	identify := func(r *http.Request) string {
		caller, _ := n.trust.PeerOf(*r.TLS) // the handshake has verified it
		return caller.ID
	}
	writeError := func(w http.ResponseWriter, err error) { http.Error(w, err.Error(), http.StatusBadRequest) }
	routes := http.NewServeMux()
	routes.Handle("POST /node/standing", n.newJudge().StandingHandler(identify, writeError))
	routes.HandleFunc("GET /node/hello", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]any{"cluster": n.cluster.ID, "epoch": n.cluster.Epoch, "gossip": n.gossipAddr})
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n.requests.Add(1)
		backoff.Sleep(n.t.Context(), n.delay)
		switch status := n.failures[r.URL.Path]; status {
		case 0:
			routes.ServeHTTP(w, r)
		case noResponse:
			_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice that the caller has left
			<-r.Context().Done()
		default:
			w.WriteHeader(status)
		}
	})
}

func runCase(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { simnet.RunSimulated(t, test) })
}

// wantError checks that err contains want, or is nil if want is "".
func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

// wantLines checks that there is one line for each prefix.
func wantLines(t *testing.T, lines []string, prefixes ...string) {
	t.Helper()
	if !slices.EqualFunc(lines, prefixes, strings.HasPrefix) {
		t.Errorf("got the warnings %q, want %q", lines, prefixes)
	}
}

// describeCloneOfA returns the beginning of the error of a clone whose original, node a, runs at addr.
func describeCloneOfA(addr string) string {
	return "the data folder of a is a copy: a node with its identity already runs at " + addr + ";"
}
