package window

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
)

const silenceTimeout = 2 * time.Second

var ownMesh = metadata.Cluster{ID: "mesh", Epoch: 1}

// fakeNode answers as the peer port of a version does.
type fakeNode struct {
	hello
	level    uint32
	isBefore bool // older than PreviousVersion
	isSilent bool
	delay    time.Duration
}

var (
	current  = fakeNode{hello: hello{"mesh", 1, "v0.11.0"}, level: 12}
	previous = fakeNode{hello: hello{"mesh", 1, ""}, level: 12}
	held     = fakeNode{hello: hello{"mesh", 1, ""}, level: 11}
	older    = fakeNode{hello: hello{"mesh", 1, ""}, level: 12, isBefore: true}
	silent   = fakeNode{isSilent: true}
)

// fakeCaller reaches the node whose name is the host of an address.
type fakeCaller struct {
	nodes    map[string]fakeNode
	isMember bool
}

func (c fakeCaller) Call(ctx context.Context, addr string, req peer.Request, out any) error {
	if addr != req.Node+":5001" {
		return fmt.Errorf("%s is not at %q", req.Node, addr)
	}
	return peer.Call(ctx, &http.Client{Transport: c, Timeout: silenceTimeout}, req, out)
}

func (c fakeCaller) RoundTrip(r *http.Request) (*http.Response, error) {
	n := c.nodes[r.URL.Host]
	w := httptest.NewRecorder()
	time.Sleep(n.delay)
	switch {
	case n.isSilent, r.Context().Err() != nil:
		<-r.Context().Done()
		return nil, r.Context().Err()
	case r.URL.Path == stray.HelloPath:
		fmt.Fprintf(w, `{"cluster":%q,"epoch":%d,"version":%q}`, n.Cluster, uint64(n.Epoch), n.Version)
	case r.URL.Path == split.Path && !n.isBefore:
		w.WriteHeader(http.StatusMethodNotAllowed)
	case r.URL.Path == SelfReportPath && c.isMember:
		fmt.Fprintf(w, `{"level":%d}`, n.level)
	default:
		w.WriteHeader(http.StatusForbidden)
	}
	return w.Result(), nil
}

// newChecker returns the peers as a node remembers them, with a level that is outdated.
func newChecker(nodes ...fakeNode) (Checker, []gossip.Peer) {
	byName := map[string]fakeNode{}
	var peers []gossip.Peer
	for i, n := range nodes {
		name := fmt.Sprint("node", i)
		byName[name] = n
		peers = append(peers, gossip.Peer{ID: name, Name: name, Addr: name + ":5001", Cluster: ownMesh.ID, Level: 4})
	}
	return Checker{Guest: fakeCaller{byName, false}, Member: fakeCaller{byName, true}, MinLevel: 12}, peers
}

func checkRefusal(t *testing.T, what string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("beside %s the check gives %v, want %q", what, err, want)
	}
}

func TestStartIsRefusedOnlyBesideRunningOldMembers(t *testing.T) {
	otherMesh := older
	otherMesh.Cluster = "another"
	otherEpoch := older
	otherEpoch.Epoch++
	upgradedStray := current
	upgradedStray.Epoch++
	distantCurrent := current
	distantCurrent.delay = silenceTimeout / 2
	distant := older
	distant.delay = silenceTimeout / 2

	for name, row := range map[string]struct {
		nodes []fakeNode
		want  string
	}{
		"no member":                    {},
		"the previous version":         {nodes: []fakeNode{previous, previous}},
		"stopped members":              {nodes: []fakeNode{silent, silent}},
		"an older version":             {[]fakeNode{older}, "node0 runs a version before 0.10.0"},
		"an older one among others":    {[]fakeNode{previous, silent, older}, "node2 runs a version before 0.10.0"},
		"an older one that is slow":    {[]fakeNode{previous, distant}, "node1 runs a version before 0.10.0"},
		"a held level":                 {[]fakeNode{previous, held}, "node1 holds feature level 11"},
		"an old node of another mesh":  {nodes: []fakeNode{otherMesh}},
		"an old node of another epoch": {nodes: []fakeNode{otherEpoch}},
		"an upgraded majority":         {nodes: []fakeNode{older, current}},
		"an upgraded one that is slow": {nodes: []fakeNode{older, distantCurrent}},
		"an upgraded stray":            {[]fakeNode{older, upgradedStray}, "upgrade to 0.10.0 first, or stop all nodes"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, peers := newChecker(row.nodes...)
			checkRefusal(t, name, c.CheckMembers(t.Context(), ownMesh, peers), row.want)
		})
	}
}

func TestSilentMemberDoesNotDelayARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, peers := newChecker(silent, current)
		start := time.Now()
		err := c.CheckMembers(t.Context(), ownMesh, peers)
		if took := time.Since(start); err != nil || took > 0 {
			t.Errorf("the check gives %v after %v, want no error and no wait", err, took)
		}
	})
}

func TestLargeMeshAsksThoseWithTheLowestLevel(t *testing.T) {
	nodes := make([]fakeNode, 2*maxAskedPeers)
	for i := range nodes {
		nodes[i] = previous
	}
	c, peers := newChecker(append(nodes, held)...)
	peers[len(nodes)].Level--

	checkRefusal(t, "many members", c.CheckMembers(t.Context(), ownMesh, peers), "holds feature level 11")

	peers[len(nodes)].Level += 2
	checkRefusal(t, "many members with lower levels", c.CheckMembers(t.Context(), ownMesh, peers), "")
}

func TestNewNodeJoinsOnlyWithinTheWindow(t *testing.T) {
	for name, row := range map[string]struct {
		seed fakeNode
		want string
	}{
		"this version":         {current, ""},
		"the previous version": {previous, ""},
		"an older version":     {older, "upgrade to 0.10.0 first, or stop all nodes"},
		"a held level":         {held, "node0 holds feature level 11"},
	} {
		c, peers := newChecker(row.seed)
		peers[0].Level = row.seed.level
		checkRefusal(t, name, c.CheckSeed(t.Context(), peers[0]), row.want)
	}
}

func TestWhichVersionsAreOutdated(t *testing.T) {
	for version, want := range map[string]bool{
		"devel":                                  true,
		"v0.1.0":                                 true,
		"v0.9.9":                                 true,
		"v0.9.0-dev.20260102030405-0123456789ab": true,
		"v0.10.0":                                false,
		"v0.10.0-dev.20260102030405-0123456789ab": false,
		"v0.11.0+dirty": false,
		"v1.0.0":        false,
		"":              false,
		"garbage":       false,
		"v0.-1.0":       false,
	} {
		if got := IsOutdated(version); got != want {
			t.Errorf("%q is outdated: %t, want %t", version, got, want)
		}
	}
}
