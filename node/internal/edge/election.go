package edge

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The poller is the live node with the highest term among those that can poll, and then with the lowest ID. A node
// raises its term if it reaches the centre while the poller does not, so an outage of all links moves no role.
//
// Two pollers, as while gossip disagrees, waste bytes but do no harm: every change is checked against the
// stored list.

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
	Term     uint64            `json:"term,omitempty"`
	IsCutOff bool              `json:"isCutOff,omitempty"` // the poller's last request did not reach the centre
	Received int64             `json:"received,omitempty"` // bytes from the centre since the node started
	Status   *admin.EdgeStatus `json:"status,omitempty"`   // only from the poller

	Access *admin.CentreAccess `json:"access,omitempty"` // only from the poller, for accessParameter
	Pulled *int64              `json:"pulled,omitempty"` // the part of Received for clients; nil from version 0.10.0
}

// ServePeer handles PeerPath.
func (s *Site) ServePeer(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	state := peerState{CanPoll: s.canPoll, Term: s.term}
	f := s.follower
	s.mu.Unlock()
	state.IsCutOff = f != nil && f.isCutOff()
	state.Pulled = s.countPulled() // it samples the sockets for Received too
	state.Received = s.cfg.Mirror.ReceivedFromCentre()
	if status, isPoller := s.LocalStatus(); isPoller {
		state.Status = &status
	}
	if repo := r.URL.Query().Get(accessParameter); repo != "" && f != nil {
		state.Access = f.askForAccess(r.Context(), repo)
	}
	_ = json.NewEncoder(w).Encode(state) // fails only if the caller has disconnected
}

// listPeers returns the IDs of the other members that are up.
func (s *Site) listPeers() []string {
	return slices.DeleteFunc(slices.Clone(s.cfg.Alive()), func(id string) bool { return id == s.cfg.NodeID })
}

// fetchPeerStates returns the states of the other live members that answer.
func (s *Site) fetchPeerStates(ctx context.Context) map[string]peerState {
	answers, _ := peer.Gather(ctx, s.listPeers(), nil, peerTimeout, func(ctx context.Context, id string) (state peerState, err error) {
		err = peer.Call(ctx, s.cfg.Peers, peer.Request{Method: http.MethodGet, Node: id, Path: PeerPath}, &state)
		return state, err
	})
	states := map[string]peerState{}
	for _, a := range answers {
		states[a.Member] = a.Value
	}
	return states
}

// Run follows the centre whenever this node is the poller, until ctx ends.
func (s *Site) Run(ctx context.Context) {
	if s.cfg.URL == "" {
		return
	}
	ctx = metadata.WithAutomatic(ctx) // the centre sends its list again
	var f *follower
	stop := func() {}
	defer func() { stop() }()
	peers := map[string]peerState{}
	var probes probeSchedule
	isUnmetered := s.isUnmetered() // when peers was fetched
	via := route{flags: address{s.cfg.URL, string(s.cfg.CA)}}
	for lastWritable, delay := (time.Time{}), time.Duration(0); sleep(ctx, delay, s.wakeElection); {
		check, cancel := context.WithTimeout(ctx, peerTimeout)
		if s.cfg.CheckWritable(check) == nil {
			lastWritable = time.Now()
		}
		cancel()
		var err error
		via, err = s.findRoute(via)
		canPoll := err == nil && !lastWritable.IsZero() && time.Since(lastWritable) < quorumGrace
		s.mu.Lock()
		s.canPoll = canPoll
		s.mu.Unlock()
		wasUnmetered := isUnmetered
		isUnmetered = s.isUnmetered()
		maps.Copy(peers, s.fetchPeerStates(ctx)) // a live member that does not answer keeps its last state
		alive := s.cfg.Alive()
		maps.DeleteFunc(peers, func(id string, _ peerState) bool { return !slices.Contains(alive, id) })
		if canPoll && f == nil {
			s.relieveCutOffPoller(ctx, via, peers, &probes)
		}
		switch isPoller := s.electPoller(peers) == s.cfg.NodeID; {
		case isPoller && (f == nil || f.route != via):
			stop()
			f = s.newFollower(via)
			stop = s.startFollower(ctx, f)
		case !isPoller && f != nil:
			stop()
			f = nil
			stop = func() {}
		}
		if f != nil {
			f.observePeerBytes(peers, wasUnmetered)
		}
		delay = s.scale(electionInterval)
		if lastWritable.IsZero() {
			delay /= 20 // the node is starting
		}
	}
}

func (f *follower) isCutOff() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return isUnanswered(f.pollErr)
}

// probeSchedule spaces the attempts to reach the centre by another way than the poller's.
type probeSchedule struct {
	retries retryDelays
	due     time.Time
}

// relieveCutOffPoller gives this node the highest term if it reaches the centre, and no poller does.
func (s *Site) relieveCutOffPoller(ctx context.Context, via route, peers map[string]peerState, probes *probeSchedule) {
	var highest uint64
	var hasCutOff, hasConnected bool
	for _, state := range peers {
		highest = max(highest, state.Term)
		hasCutOff = hasCutOff || state.IsCutOff
		hasConnected = hasConnected || (state.Status != nil && !state.IsCutOff)
	}
	if !hasCutOff || hasConnected {
		*probes = probeSchedule{}
		return
	}
	if time.Now().Before(probes.due) {
		return
	}
	centre := newCentreClient(s.cfg.Network, via.URL, []byte(via.CA), s.clock)
	defer centre.connections.close()
	if _, err := centre.identify(ctx); err != nil {
		probes.due = time.Now().Add(s.scale(probes.retries.next(maxRetryDelay)))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.term = highest + 1
}

// electPoller ranks this node and its peers, and returns the poller, or "" if no node can poll.
func (s *Site) electPoller(peers map[string]peerState) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	states := maps.Clone(peers)
	states[s.cfg.NodeID] = peerState{CanPoll: s.canPoll, Term: s.term}
	maps.DeleteFunc(states, func(_ string, state peerState) bool { return !state.CanPoll })
	s.pollers = slices.SortedFunc(maps.Keys(states), func(a, b string) int {
		return cmp.Or(cmp.Compare(states[b].Term, states[a].Term), cmp.Compare(a, b))
	})
	if len(s.pollers) == 0 {
		return ""
	}
	return s.pollers[0]
}

// RankPollers returns the poller of the last election, and then the nodes that would succeed it. The caller must not
// modify the result.
func (s *Site) RankPollers() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pollers
}

// startFollower makes this node the poller until stop is called.
func (s *Site) startFollower(ctx context.Context, f *follower) (stop func()) {
	s.setFollower(f)
	s.cfg.Log.Info("this node follows the centre for its site", "centre", f.route.URL)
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
