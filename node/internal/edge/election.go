package edge

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/peer"
)

// The poller is the live node with the lowest ID among those that can poll. Two pollers, as while
// gossip disagrees, waste bytes but do no harm: every change is checked against the stored list.

// PeerPath is the peer route at which a node tells what it does for the site.
const PeerPath = "/node/edge"

const (
	electionInterval = 5 * time.Second
	peerTimeout      = 3 * time.Second
	// quorumGrace is how long a poller stays one without a quorum, so that it outlasts Raft's elections.
	quorumGrace = 30 * time.Second
)

// peerState is the response of PeerPath.
type peerState struct {
	CanPoll  bool              `json:"canPoll,omitempty"`
	Received int64             `json:"received,omitempty"` // bytes from the centre since the node started
	Status   *admin.EdgeStatus `json:"status,omitempty"`   // only from the poller
}

// ServePeer handles PeerPath.
func (s *Site) ServePeer(w http.ResponseWriter, _ *http.Request) {
	s.mu.Lock()
	state := peerState{CanPoll: s.canPoll}
	s.mu.Unlock()
	state.Received = s.cfg.Mirror.ReceivedFromCentre()
	if status, isPoller := s.LocalStatus(); isPoller {
		state.Status = &status
	}
	_ = json.NewEncoder(w).Encode(state) // fails only if the caller has disconnected
}

// fetchPeerStates returns the states of the other live members that answer.
func (s *Site) fetchPeerStates(ctx context.Context) map[string]peerState {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	states := map[string]peerState{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, id := range s.cfg.Alive() {
		if id == s.cfg.NodeID {
			continue
		}
		calls.Go(func() {
			var state peerState
			if peer.Call(ctx, s.cfg.Peers, peer.Request{Method: http.MethodGet, Node: id, Path: PeerPath}, &state) == nil {
				mu.Lock()
				defer mu.Unlock()
				states[id] = state
			}
		})
	}
	calls.Wait()
	return states
}

// Run follows the centre whenever this node is the poller, until ctx ends.
func (s *Site) Run(ctx context.Context) {
	if s.cfg.URL == "" {
		return
	}
	var f *follower
	stop := func() {}
	defer func() { stop() }()
	peers := map[string]peerState{}
	for lastWritable, delay := (time.Time{}), time.Duration(0); sleep(ctx, delay, nil); {
		check, cancel := context.WithTimeout(ctx, peerTimeout)
		if s.cfg.CheckWritable(check) == nil {
			lastWritable = time.Now()
		}
		cancel()
		canPoll := !lastWritable.IsZero() && time.Since(lastWritable) < quorumGrace
		s.mu.Lock()
		s.canPoll = canPoll
		s.mu.Unlock()
		maps.Copy(peers, s.fetchPeerStates(ctx)) // a live member that does not answer keeps its last state
		alive := s.cfg.Alive()
		maps.DeleteFunc(peers, func(id string, _ peerState) bool { return !slices.Contains(alive, id) })
		switch isPoller := canPoll && !hasPrecedingPoller(s.cfg.NodeID, peers); {
		case isPoller && f == nil:
			f = s.newFollower()
			stop = s.startFollower(ctx, f)
		case !isPoller && f != nil:
			stop()
			f, stop = nil, func() {}
		}
		if f != nil {
			for id, state := range peers {
				f.usage.observe(id, state.Received)
			}
		}
		if delay = s.scale(electionInterval); lastWritable.IsZero() {
			delay /= 20 // the node is starting
		}
	}
}

func hasPrecedingPoller(self string, peers map[string]peerState) bool {
	for id, state := range peers {
		if state.CanPoll && id < self {
			return true
		}
	}
	return false
}

// startFollower makes this node the poller until stop is called.
func (s *Site) startFollower(ctx context.Context, f *follower) (stop func()) {
	s.setFollower(f)
	s.cfg.Log.Info("this node follows the centre for its site", "centre", s.cfg.URL)
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { f.follow(ctx) })
	return func() {
		cancel()
		running.Wait()
		s.setFollower(nil)
	}
}

func (s *Site) setFollower(f *follower) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.follower = f
}
