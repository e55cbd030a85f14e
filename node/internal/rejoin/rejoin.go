package rejoin

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// requestTimeout limits one request, including a new connection over a satellite link and the other
	// node's round to the leader.
	requestTimeout = 15 * time.Second
	// maxSources is how many non-voters, and how many unknown nodes, one attempt asks.
	maxSources = 3
	// maxBackoff limits the delay between attempts, as a multiple of Config.SilenceTimeout.
	maxBackoff = 12
)

// Catalog is this node's replica of the metadata.
type Catalog interface {
	Status() metadata.Status
	Members() []metadata.Member
	WasRemoved(id string) (bool, error)
	Sync(ctx context.Context) error
}

// Gossip discovers the other nodes.
type Gossip interface {
	Peers() []gossip.Peer
	Addr(id string) (string, bool)
	Join(ctx context.Context, addrs []string) (int, error)
}

// Config configures a Service. All fields are required.
type Config struct {
	ID      string // this node's UUID
	Catalog Catalog
	Gossip  Gossip
	// Client reaches any node that has the mesh secret, whether or not it is a known member.
	Client *http.Client
	// Mesh returns the ID and epoch of this node's mesh. The ID is "" until it has joined one.
	Mesh func() (id string, epoch metadata.Epoch)
	// TrustMembers makes the node accept these members in addition to those in its metadata.
	TrustMembers func([]metadata.Member)
	// FetchGossipAddr asks a member for its gossip address, on its peer port.
	FetchGossipAddr func(ctx context.Context, id string) (string, error)
	// SilenceTimeout is how long the node waits for a leader before it fetches the members.
	SilenceTimeout time.Duration
	Log            *slog.Logger
}

// Service watches for an unknown leader, and serves the members to other nodes.
type Service struct {
	cfg      Config
	isBehind atomic.Bool // the mesh has a leader that this node's metadata did not list, and the node has not caught up

	// These fields belong to Check.
	backoff     time.Duration
	nextAttempt time.Time
	invitations backoff.Schedule // by member ID
}

// New returns a Service. It does nothing until Check is called.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// Ready returns an error from when the node has learned of an unknown leader until it has caught up,
// or is disconnected again.
func (s *Service) Ready() error {
	if s.isBehind.Load() {
		return oci.ErrUnavailable.Because("the mesh got a new leader while this node was away, and this node has not caught up yet; if that lasts, check that the leader can reach its peer port")
	}
	return nil
}

// Check takes the next step towards a leader, if one is needed. Call it periodically, from one
// goroutine. It sends nothing while the node has a current log, or while gossip shows no unknown node.
func (s *Service) Check(ctx context.Context) {
	if mesh, _ := s.cfg.Mesh(); mesh == "" {
		return
	}
	raft := s.cfg.Catalog.Status()
	if raft.LastContact >= s.cfg.SilenceTimeout {
		s.trustMembersOfUnknownLeader(ctx, raft.Voters)
		return
	}
	s.backoff = 0
	s.nextAttempt = time.Time{}
	if s.isBehind.Load() && s.cfg.Catalog.Sync(ctx) == nil {
		s.isBehind.Store(false)
		s.cfg.Log.Info("this node has caught up with the new leader")
	}
	if raft.Leader == s.cfg.ID {
		s.inviteUnseenMembers(ctx)
	}
}

// trustMembersOfUnknownLeader fetches the current members from other nodes, with back-off, and trusts them if
// the leader is a node that this node does not know.
func (s *Service) trustMembersOfUnknownLeader(ctx context.Context, voters []string) {
	known := s.cfg.Catalog.Members()
	from := s.listSources(known, voters)
	if len(from.unknown) == 0 {
		s.isBehind.Store(false)
		return
	}
	if time.Now().Before(s.nextAttempt) {
		return
	}
	r, err := s.fetchFromBestSource(ctx, from, voters)
	s.backoff = backoff.Exponential{First: s.cfg.SilenceTimeout, Max: maxBackoff * s.cfg.SilenceTimeout}.Next(s.backoff)
	s.nextAttempt = time.Now().Add(s.backoff)
	if err != nil {
		s.cfg.Log.Info("this node has no leader, and could not fetch the current members", "reason", err)
	}
	if err != nil || hasMember(known, r.Leader) {
		s.isBehind.Store(false)
		return
	}
	// Set isBehind first: the node drops provisional keys whenever it is ready.
	if !s.isBehind.Swap(true) {
		s.cfg.Log.Info("the leader joined the mesh while this node was away; catching up", "leader", r.Leader)
	}
	s.cfg.TrustMembers(r.Members)
}

// sources holds the UUIDs of live nodes of this mesh, grouped by what the local metadata says of them.
type sources struct{ voters, nonVoters, unknown []string }

// listSources returns the nodes to ask for the current members: all live voters, and a random sample of the
// other nodes. It omits removed members.
func (s *Service) listSources(known []metadata.Member, voters []string) (from sources) {
	mesh, _ := s.cfg.Mesh()
	peers := s.cfg.Gossip.Peers()
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	for _, p := range peers {
		switch {
		case p.ID == s.cfg.ID || p.Cluster != mesh:
		case !hasMember(known, p.ID):
			if removed, err := s.cfg.Catalog.WasRemoved(p.ID); err == nil && !removed {
				from.unknown = append(from.unknown, p.ID)
			}
		case slices.Contains(voters, p.ID):
			from.voters = append(from.voters, p.ID)
		default:
			from.nonVoters = append(from.nonVoters, p.ID)
		}
	}
	from.nonVoters = from.nonVoters[:min(len(from.nonVoters), maxSources)]
	from.unknown = from.unknown[:min(len(from.unknown), maxSources)]
	return from
}

// fetchFromBestSource fetches the roster from a known member, or else from an unknown node. It asks no
// unknown node if most known voters are up but cannot supply a roster, because the mesh may merely have lost
// its quorum. A voter without a leader answers 503.
func (s *Service) fetchFromBestSource(ctx context.Context, from sources, voters []string) (roster, error) {
	answers, silent := s.fetchUntilFirstSuccess(ctx, slices.Concat(from.voters, from.nonVoters))
	if len(answers) > 0 {
		return answers[0].Value, nil
	}
	unanswered := 0
	if slices.Contains(voters, s.cfg.ID) {
		unanswered++
	}
	for _, voter := range silent[:len(from.voters)] {
		if peer.StatusCode(voter.Err) == http.StatusServiceUnavailable {
			unanswered++
		}
	}
	if unanswered > len(voters)/2 || len(from.unknown) == 0 {
		return roster{}, oci.ErrUnavailable.Because("most voters have no leader either")
	}
	answers, silent = s.fetchUntilFirstSuccess(ctx, from.unknown)
	if len(answers) > 0 {
		return answers[0].Value, nil
	}
	return roster{}, silent[len(silent)-1].Err
}

// fetchUntilFirstSuccess asks the nodes for the roster in parallel. The first success cancels the other requests.
func (s *Service) fetchUntilFirstSuccess(ctx context.Context, ids []string) ([]peer.Answer[string, roster], []peer.Silent[string]) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return peer.Gather(ctx, ids, nil, requestTimeout, func(ctx context.Context, id string) (roster, error) {
		r, err := s.fetchRoster(ctx, id)
		if err == nil {
			cancel()
		}
		return r, err
	})
}

func hasMember(members []metadata.Member, id string) bool {
	return slices.ContainsFunc(members, func(m metadata.Member) bool { return m.ID == id })
}
