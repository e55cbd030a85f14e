package rejoin

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// fakeNode is the metadata and the gossip of one node.
type fakeNode struct {
	mesh       string
	epoch      metadata.Epoch
	status     metadata.Status
	members    []metadata.Member
	removed    []string
	syncErr    error
	readErr    error // of WasRemoved
	lacksRoute bool  // it does not serve RosterPath
	delay      time.Duration

	network  map[string]*fakeNode
	requests atomic.Int32
	syncs    atomic.Int32
	trusted  []metadata.Member
}

func (n *fakeNode) Status() metadata.Status    { return n.status }
func (n *fakeNode) Members() []metadata.Member { return n.members }
func (n *fakeNode) WasRemoved(id string) (bool, error) {
	return slices.Contains(n.removed, id), n.readErr
}

func (n *fakeNode) Sync(context.Context) error {
	n.syncs.Add(1)
	return n.syncErr
}

func (n *fakeNode) Addr(string) (string, bool)                  { return "", true }
func (n *fakeNode) Join(context.Context, []string) (int, error) { return 0, nil }

func (n *fakeNode) Peers() (peers []gossip.Peer) {
	for id := range n.network {
		peers = append(peers, gossip.Peer{ID: id, Cluster: n.mesh})
	}
	return peers
}

func (n *fakeNode) RoundTrip(r *http.Request) (*http.Response, error) {
	n.requests.Add(1)
	w, to := httptest.NewRecorder(), n.network[r.URL.Host]
	if !backoff.Sleep(r.Context(), to.delay) {
		return nil, r.Context().Err()
	}
	if to.lacksRoute {
		http.NotFound(w, r)
		return w.Result(), nil
	}
	to.service(r.URL.Host).RosterHandler(func(w http.ResponseWriter, err error) {
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = w.Write(oci.EncodeError(err))
	})(w, r)
	return w.Result(), nil
}

func (n *fakeNode) service(id string) *Service {
	return New(Config{
		ID: id, Catalog: n, Gossip: n, Client: &http.Client{Transport: n},
		Mesh:           func() (string, metadata.Epoch) { return n.mesh, n.epoch },
		TrustMembers:   func(members []metadata.Member) { n.trusted = members },
		SilenceTimeout: time.Hour, Log: slog.New(slog.DiscardHandler),
	})
}

func membersNamed(ids ...string) (members []metadata.Member) {
	for _, id := range ids {
		members = append(members, metadata.Member{ID: id, Key: []byte(id)})
	}
	return members
}

// newSite returns a node that knows the voters a1 to a3 and the removal of a0, and the leader a4, which
// is the only node that gossip shows.
func newSite() (site, leader *fakeNode) {
	leader = &fakeNode{mesh: "mesh", epoch: 1, status: metadata.Status{Leader: "a4"}, members: membersNamed("a2", "a4", "site")}
	return &fakeNode{
		mesh: "mesh", epoch: 1, members: membersNamed("a1", "a2", "a3", "site"), removed: []string{"a0"}, syncErr: oci.ErrUnavailable,
		status:  metadata.Status{LastContact: 2 * time.Hour, Voters: []string{"a1", "a2", "a3"}},
		network: map[string]*fakeNode{"a4": leader},
	}, leader
}

func TestWhoseMembersAreTrusted(t *testing.T) {
	leaderless := &fakeNode{syncErr: oci.ErrUnavailable}
	for _, tc := range []struct {
		name   string
		change func(site, leader *fakeNode)
		want   int // members that the site trusts
	}{
		{"an unknown node, if all known ones are gone", func(_, _ *fakeNode) {}, 3},
		{"a known member before an unknown node", func(site, _ *fakeNode) {
			site.network["a2"] = &fakeNode{mesh: "mesh", epoch: 1, status: metadata.Status{Leader: "a5"}, members: membersNamed("a2", "a3", "a5", "site")}
		}, 4},
		{"an unknown node, if one known voter has no leader", func(site, _ *fakeNode) { site.network["a1"] = leaderless }, 3},
		{"nobody, if most known voters have no leader", func(site, _ *fakeNode) { site.network["a1"], site.network["a2"] = leaderless, leaderless }, 0},
		{"nobody, if the site and another voter have no leader", func(site, _ *fakeNode) {
			site.status.Voters = []string{"a1", "a2", "site"}
			site.network["a1"] = leaderless
		}, 0},
		{"an unknown node, if only the site and a non-voter have none", func(site, _ *fakeNode) {
			site.status.Voters = []string{"a1", "a2", "site"}
			site.network["a3"] = leaderless
			site.network["site"] = site
		}, 3},
		{"an unknown node, if two of five voters have none and one is of another mesh", func(site, _ *fakeNode) {
			site.status.Voters = []string{"a1", "a2", "a3", "a6", "site"}
			site.network["a1"] = leaderless
			site.network["a2"] = &fakeNode{mesh: "other", members: membersNamed("a2")}
		}, 3},
		{"a known non-voter before an unknown node", func(site, _ *fakeNode) {
			site.status.Voters = []string{"a1"}
			site.network["a2"] = &fakeNode{mesh: "mesh", epoch: 1, status: metadata.Status{Leader: "a5"}, members: membersNamed("a2", "a3", "a5", "site")}
		}, 4},
		{"not a list without its leader", func(_, leader *fakeNode) { leader.status.Leader = "a5" }, 0},
		{"nobody, if the leader is known", func(_, leader *fakeNode) { leader.status.Leader = "a2" }, 0},
		{"nobody, before the site has joined a mesh", func(site, leader *fakeNode) { site.mesh, leader.mesh = "", "" }, 0},
		{"not another mesh", func(_, leader *fakeNode) { leader.mesh = "other" }, 0},
		{"not another epoch", func(_, leader *fakeNode) { leader.epoch = 2 }, 0},
		{"not a node without a quorum", func(_, leader *fakeNode) { leader.syncErr = oci.ErrUnavailable }, 0},
		{"not a node that knows of its removal", func(_, leader *fakeNode) {
			leader.members, leader.status.Leader = membersNamed("a5", "site"), "a5"
		}, 0},
		{"not a node that the site knows as removed", func(site, _ *fakeNode) { site.removed = []string{"a4"} }, 0},
		{"nobody, if the removals cannot be read", func(site, _ *fakeNode) { site.readErr = io.EOF }, 0},
		{"not a list with a removed member", func(_, leader *fakeNode) { leader.members = membersNamed("a0", "a4", "site") }, 0},
		{"not a list without the site", func(_, leader *fakeNode) { leader.members = membersNamed("a4") }, 0},
		{"not a list that changes a key", func(_, leader *fakeNode) { leader.members[0].Key = []byte("other") }, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			site, leader := newSite()
			tc.change(site, leader)
			s := site.service("site")
			s.Check(t.Context())
			if len(site.trusted) != tc.want {
				t.Errorf("the site trusts %d members, want %d", len(site.trusted), tc.want)
			}
			if err := s.Ready(); (err != nil) != (tc.want > 0) {
				t.Errorf("Ready: %v", err)
			}
		})
	}
}

func TestUnreadyUntilCaughtUpOrDisconnected(t *testing.T) {
	site, leader := newSite()
	s := site.service("site")
	expect := func(when string, isReady bool) {
		t.Helper()
		s.Check(t.Context())
		if err := s.Ready(); (err == nil) != isReady {
			t.Errorf("%s: Ready returns %v", when, err)
		}
	}
	expect("the leader is found", false)
	expect("the leader is still silent", false)
	if n := site.requests.Load(); n != 1 {
		t.Errorf("%d requests within the back-off", n)
	}
	site.status.LastContact = 0
	expect("the log is arriving", false)
	site.syncErr = nil
	expect("caught up", true)

	site.status.LastContact = 2 * time.Hour
	expect("another unknown leader", false)
	leader.syncErr = oci.ErrUnavailable
	s.nextAttempt = time.Time{}
	expect("that leader has lost its quorum", true)
	leader.syncErr = nil
	s.nextAttempt = time.Time{}
	expect("it has regained it", false)

	site.network = map[string]*fakeNode{"a1": {}}
	before := site.requests.Load()
	s.nextAttempt = time.Time{}
	expect("disconnected", true)
	if site.requests.Load() != before {
		t.Error("a request was sent although gossip shows no unknown node")
	}
}

func TestFirstValidRosterEndsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, leader := newSite()
		leader.delay = time.Second
		site.network["a5"] = &fakeNode{lacksRoute: true}
		site.network["a6"] = &fakeNode{delay: time.Hour}

		began := time.Now()
		site.service("site").Check(t.Context())
		if took := time.Since(began); len(site.trusted) != 3 || took != leader.delay {
			t.Errorf("the site trusts %d members after %s, want 3 after %s", len(site.trusted), took, leader.delay)
		}
	})
}

// emptyGossip has seen no node.
type emptyGossip struct{ *fakeNode }

func (emptyGossip) Addr(string) (string, bool) { return "", false }

func TestOnlyTheLeaderInvitesUnseenMembers(t *testing.T) {
	for id, want := range map[string]int32{"a4": 3, "a2": 0} {
		_, n := newSite()
		s := n.service(id)
		s.cfg.Gossip = emptyGossip{n}
		s.cfg.FetchGossipAddr = func(context.Context, string) (string, error) {
			n.requests.Add(1)
			return "", nil
		}

		s.Check(t.Context())
		if got := n.requests.Load(); got != want {
			t.Errorf("%s invites %d members, want %d", id, got, want)
		}
	}
}

// sortedGossip lists the peers in the same order every time.
type sortedGossip struct{ *fakeNode }

func (g sortedGossip) Peers() []gossip.Peer {
	return slices.SortedFunc(slices.Values(g.fakeNode.Peers()), func(a, b gossip.Peer) int { return strings.Compare(a.ID, b.ID) })
}

func TestEveryUnknownNodeIsAskedEventually(t *testing.T) {
	site, leader := newSite()
	for i := range maxSources {
		site.network[strconv.Itoa(i)] = leader
	}
	s := site.service("site")
	s.cfg.Gossip = sortedGossip{site}
	asked := map[string]bool{}
	for range 100 {
		for _, id := range s.listSources(site.members, site.status.Voters).unknown {
			asked[id] = true
		}
	}
	if len(asked) != len(site.network) {
		t.Errorf("only %v are ever asked", asked)
	}
}

// listedGossip shows exactly its peers.
type listedGossip struct {
	*fakeNode
	peers []gossip.Peer
}

func (g listedGossip) Peers() []gossip.Peer { return slices.Clone(g.peers) }

func TestWhoIsAskedForTheMembers(t *testing.T) {
	const five = "1 2 3 4 5"
	for name, row := range map[string]struct {
		peers, mesh, known string
		readErr            error
		want               int
	}{
		"an unknown node":             {peers: "a4", mesh: "mesh", want: 1},
		"a node of another mesh":      {peers: "a4", mesh: "other"},
		"a removed node":              {peers: "a0", mesh: "mesh"},
		"a node that may be removed":  {peers: "a4", mesh: "mesh", readErr: io.EOF},
		"a few of many unknown nodes": {peers: five, mesh: "mesh", want: maxSources},
		"a few of many non-voters":    {peers: five, mesh: "mesh", known: five, want: maxSources},
	} {
		site, _ := newSite()
		site.readErr = row.readErr
		shown := listedGossip{fakeNode: site}
		for id := range strings.FieldsSeq(row.peers) {
			shown.peers = append(shown.peers, gossip.Peer{ID: id, Cluster: row.mesh})
		}
		s := site.service("site")
		s.cfg.Gossip = shown

		from := s.listSources(membersNamed(strings.Fields(row.known)...), nil)
		if got := len(from.nonVoters) + len(from.unknown); got != row.want {
			t.Errorf("%s: the site would ask %+v, want %d nodes", name, from, row.want)
		}
	}
}

func TestRemovedNodeServesNoRoster(t *testing.T) {
	_, removed := newSite()
	var refusal error
	w := httptest.NewRecorder()

	removed.service("a0").RosterHandler(func(_ http.ResponseWriter, err error) { refusal = err })(w, httptest.NewRequest(http.MethodGet, RosterPath, nil))
	if refusal == nil || w.Body.Len() > 0 {
		t.Errorf("a removed node answers %q, %v; want only a refusal", w.Body, refusal)
	}
}

func TestNodeWithACurrentLogAsksNoLeader(t *testing.T) {
	site, _ := newSite()
	site.status.LastContact = 0

	site.service("site").Check(t.Context())

	if syncs := site.syncs.Load(); syncs > 0 {
		t.Errorf("the check asks the leader %d times, want never", syncs)
	}
}
