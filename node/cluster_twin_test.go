package node

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// newTwin returns a node that shares the components of n, and has no goroutines. A test can replace its configuration,
// data directory or client, and then call one decision, while n itself is undisturbed.
func newTwin(n *Node) *Node {
	return &Node{
		cfg:         n.cfg,
		log:         n.log,
		dataDir:     n.dataDir,
		trust:       n.trust,
		disk:        n.disk,
		members:     n.members,
		catalog:     n.catalog,
		blobs:       n.blobs,
		auth:        n.auth,
		fleet:       n.fleet,
		split:       n.split,
		strays:      n.strays,
		rejoin:      n.rejoin,
		dialer:      n.dialer,
		joinClient:  n.joinClient,
		peerNetwork: n.peerNetwork,
		peerAddr:    n.peerAddr,
		fatal:       make(chan error, 1),
		notices:     make(chan displacementNotice, 1),
	}
}

// takeFailure returns the error with which n has asked to stop, or nil.
func takeFailure(n *Node) error {
	select {
	case err := <-n.fatal:
		return err
	default:
		return nil
	}
}

// openDataDirWith opens a new data directory whose node.json has state, with a new ID unless state has one.
func openDataDirWith(t *testing.T, state datadir.State) *datadir.Dir {
	t.Helper()
	empty, err := datadir.Open(t.TempDir())
	failOnError(t, err)
	empty.Close()

	if state.ID == "" {
		state.ID = trust.NewID()
	}
	text, err := json.Marshal(state)
	failOnError(t, err)
	failOnError(t, durable.WriteWithCopy(empty.Path("node.json"), text))

	dir, err := datadir.Open(empty.Root)
	failOnError(t, err)
	t.Cleanup(dir.Close)
	return dir
}

// breakDataDir makes every later save in dir fail.
func breakDataDir(t *testing.T, dir *datadir.Dir) {
	t.Helper()
	failOnError(t, os.RemoveAll(dir.Root))
}

func failOnError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// checkErrorText requires an error that contains want, or no error if want is empty.
func checkErrorText(t *testing.T, what string, err error, want string) {
	t.Helper()
	switch {
	case want == "" && err != nil:
		t.Errorf("%s: %v, want no error", what, err)
	case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
		t.Errorf("%s: %v, want an error with %q", what, err, want)
	}
}

// scriptedPeers answers the requests of a node in place of its peers. The host of a request is the peer's ID.
type scriptedPeers func(http.ResponseWriter, *http.Request)

func (s scriptedPeers) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	s(recorder, r)
	return recorder.Result(), nil
}

func (s scriptedPeers) newClient() *http.Client { return &http.Client{Transport: s} }

// startWithoutMesh starts a node that keeps trying to join through a closed port.
func (c *cluster) startWithoutMesh() *Node {
	c.t.Helper()
	cfg := c.config(len(c.nodes))
	cfg.Join = []string{c.host + ":1"}
	n := c.start(cfg)
	c.t.Cleanup(n.Stop)
	return n
}

// startMemberWithoutMetadata returns a member that has lost its metadata, and whose only peer is down.
func startMemberWithoutMetadata(t *testing.T) *Node {
	t.Helper()
	c := newSmallCluster(t, 2)
	c.stopAll()
	c.deleteData(1, datadir.CatalogDir)
	c.nodes[1] = c.start(c.cfgs[1])
	if c.nodes[1].catalog.Renewing() == "" {
		t.Fatal("a member without metadata does not wait for a resync")
	}
	return c.nodes[1]
}
