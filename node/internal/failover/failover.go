package failover

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Catalog is this node's replica of the metadata.
type Catalog interface {
	Status() metadata.Status
	Cluster() metadata.Cluster
	Members() []metadata.Member
	LastLogEntry(ctx context.Context) (term, index uint64, err error)
	Sync(ctx context.Context) error
	LogTime() time.Time
}

// Clients is the node's public port, which holds the requests of clients while the node restarts for a recovery.
type Clients interface {
	ExpectRestart()
	IsRestartExpected() bool
}

// Config configures a Service. All fields but Request are required.
type Config struct {
	ID, Name, Zone string // of this node
	Request        string // the ID or ID@ZONE in this node's settings, or ""
	Records        *Records
	Catalog        Catalog
	Peers          func() []gossip.Peer // the live nodes of this mesh or of none, including this one
	// Client reaches any node that has the mesh secret, whether or not it is a member.
	Client *http.Client
	// Restart stops the node and starts it again. It is called once Records has a Plan.
	Restart func()
	Clients Clients
	// IsRunning reports whether a member answers at its address, in any epoch.
	IsRunning func(ctx context.Context, id string) bool
	// CheckWritable returns nil if this node accepts pushes.
	CheckWritable func(context.Context) error
	// SaveBackup saves this node's metadata, and returns the file's path.
	SaveBackup func(context.Context) (string, error)
	// LoadOrigin returns the recovery with which this node's epoch began, or nil.
	LoadOrigin func() *Origin
	// SettleDelay is how long the same nodes must have been running without a leader before a recovery.
	SettleDelay time.Duration
	// IncompleteDelay replaces SettleDelay while a member is missing. That member may be slow to start,
	// and have the newest log or restore the quorum.
	IncompleteDelay time.Duration
	Log             *slog.Logger
}

// Service acts on a request for a recovery, and answers the other nodes.
type Service struct {
	cfg Config
	// request is Config.Request, or one that was taken over from a node of this zone. An orchestrator
	// restarts nodes one at a time, and gets no further than the first while there is no quorum.
	request atomic.Pointer[string]

	command      commandSlot
	isLeaderless atomic.Bool // as of the last CheckCommand
	openedAt     time.Time

	agreedAt         atomic.Pointer[time.Time] // when this node last gave a promise; nil if it has given none since its start
	areSurvivorsBack atomic.Bool               // CheckSurvivorsAreBack has succeeded

	// These fields belong to Check.
	candidateAmong []string  // UUIDs of the nodes among which this one is the candidate
	candidateSince time.Time // when candidateAmong last changed
	lastReason     string    // the reason for waiting that was logged last
	nextSearch     time.Time // when a node without a request may ask its zone for one again
}

// New returns a Service. It only answers other nodes until Check is called.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, openedAt: time.Now()}
	s.request.Store(&cfg.Request)
	return s
}

// Check takes the next step of a requested recovery. Call it periodically, from one goroutine. It sends
// nothing to other nodes while there is a leader.
func (s *Service) Check(ctx context.Context) {
	raft := s.cfg.Catalog.Status()
	if s.cfg.Records.Plan() != nil {
		return
	}
	if raft.Leader != "" {
		s.candidateAmong = nil
		s.dismissRequestIfLeaderExists(ctx)
		return
	}
	if raft.LastContact < s.cfg.SettleDelay || !s.hasMetadata() {
		return
	}
	err := s.tryToRecover(ctx, raft.Voters)
	if err != nil && ctx.Err() == nil && err.Error() != s.lastReason {
		s.lastReason = err.Error()
		s.cfg.Log.Warn("the requested recovery has not begun", "recovery", *s.request.Load(), "reason", err)
	}
}

// splitRequest returns the parts of ID@ZONE. The zone is optional.
func splitRequest(request string) (id, zone string) {
	id, zone, _ = strings.Cut(request, "@")
	return id, zone
}

// isOpen reports whether this node may still act on request.
func (s *Service) isOpen(request string) bool {
	id, zone := splitRequest(request)
	return id != "" && (zone == "" || zone == s.cfg.Zone) && s.cfg.Records.isOpenTo(id, s.cfg.ID)
}

// pendingRecoveryRequest returns the recovery request if this node may still act on it, and otherwise "".
func (s *Service) pendingRecoveryRequest() string {
	if request := *s.request.Load(); s.isOpen(request) {
		return request
	}
	return ""
}

// dismissRequestIfLeaderExists marks the requested recovery ID as used if a quorum confirms that the mesh has
// a leader.
func (s *Service) dismissRequestIfLeaderExists(ctx context.Context) {
	id, _ := splitRequest(s.pendingRecoveryRequest())
	if id == "" || s.cfg.Catalog.Sync(ctx) != nil {
		return
	}
	if err := s.cfg.Records.markIDUsed(id, s.cfg.ID); err != nil {
		s.cfg.Log.Warn("could not mark the recovery ID as used; retrying", "error", err)
		return
	}
	s.cfg.Log.Info("the mesh has a leader, so the recovery ID has no effect from now on", "recovery", id)
}

// tryToRecover schedules the recovery if it is requested and this node is the one to carry it out. It
// returns the reason why a requested recovery must wait.
func (s *Service) tryToRecover(ctx context.Context, voters []string) (err error) {
	id, _ := splitRequest(s.pendingRecoveryRequest())
	if id == "" {
		if time.Now().Before(s.nextSearch) { // an ordinary outage may last for days
			return nil
		}
		s.nextSearch = time.Now().Add(s.cfg.SettleDelay / 2)
	}
	others, silent := s.fetchStates(ctx, s.peersToAsk(id != ""))
	if id == "" {
		s.adoptRequest(others)
		return nil
	}
	defer func() {
		if errors.As(err, new(finalError)) {
			s.candidateAmong = nil
			err = errors.Join(err, s.cfg.Records.markIDUsed(id, s.cfg.ID))
		}
	}()
	self, err := s.ownState(ctx)
	if err != nil {
		return err
	}
	if self.Request == "" { // promised to another node meanwhile
		return nil
	}
	v := survey{self: self, nodes: append([]nodeState{self}, others...), members: s.cfg.Catalog.Members(), voters: voters}
	if err = silent; err == nil {
		err = v.checkSelfShouldRecover()
	}
	if err != nil {
		s.candidateAmong = nil
		return err
	}
	if err := s.checkSettled(v); err != nil {
		return err
	}
	plan := Plan{ID: id, Epoch: s.cfg.Catalog.Cluster().Epoch, Keep: v.otherSurvivors()}
	return s.scheduleRecovery(ctx, plan, v.nodes, v.absentMembers())
}

// scheduleRecovery collects the promises of nodes, stores plan, and restarts this node for it. absent is
// promiseRequest.Absent.
func (s *Service) scheduleRecovery(ctx context.Context, plan Plan, nodes []nodeState, absent []string) error {
	plan.At = time.Now()
	if err := s.collectPromises(ctx, promiseRequest{ID: plan.ID, Epoch: plan.Epoch, Absent: absent}, nodes); err != nil {
		return err
	}
	if err := s.cfg.Records.storePlan(plan, s.cfg.ID); err != nil {
		return err
	}

	s.expectRestart()
	s.cfg.Restart()
	return nil
}

// expectRestart notes that this node has agreed to a recovery.
func (s *Service) expectRestart() {
	s.agreedAt.Store(new(time.Now()))
	s.cfg.Clients.ExpectRestart()
}

// peersToAsk returns the other live nodes. Without an open request it returns only those of this zone, so
// that an ordinary outage causes no traffic between zones.
func (s *Service) peersToAsk(hasRequest bool) []gossip.Peer {
	return slices.DeleteFunc(s.cfg.Peers(), func(p gossip.Peer) bool {
		return p.ID == s.cfg.ID || (!hasRequest && p.Zone != s.cfg.Zone)
	})
}

// adoptRequest adopts the recovery request of another node of this zone, unless this node has already used
// the request's ID.
func (s *Service) adoptRequest(others []nodeState) {
	for _, n := range others {
		if n.Zone == s.cfg.Zone && s.isOpen(n.Request) {
			s.request.Store(&n.Request)
			s.cfg.Log.Warn("another node of this zone was started with --recover; taking part", "recovery", n.Request, "node", n.Name)
			return
		}
	}
}

// checkSettled returns nil once this node has been the candidate among the same nodes for long enough.
func (s *Service) checkSettled(v survey) error {
	var ids []string
	for _, n := range v.nodes {
		ids = append(ids, n.ID)
	}
	if !slices.Equal(ids, s.candidateAmong) {
		s.candidateAmong = ids
		s.candidateSince = time.Now()
	}
	delay := s.cfg.SettleDelay
	if !v.isComplete() {
		delay = s.cfg.IncompleteDelay
	}
	if time.Since(s.candidateSince) < delay {
		return errors.New("this node has the newest log, and recovers the mesh if no other node starts within " + delay.String())
	}
	return nil
}

// hasMetadata reports whether this node has metadata with which the mesh could continue.
func (s *Service) hasMetadata() bool {
	return s.cfg.Catalog.Cluster().ID != "" &&
		slices.ContainsFunc(s.cfg.Catalog.Members(), func(m metadata.Member) bool { return m.ID == s.cfg.ID })
}

func (s *Service) ownState(ctx context.Context) (state nodeState, err error) {
	state = nodeState{ID: s.cfg.ID, Name: s.cfg.Name, Zone: s.cfg.Zone, Request: s.pendingRecoveryRequest(), HasLeader: s.cfg.Catalog.Status().Leader != ""}
	state.IsAbstaining = s.cfg.Catalog.Status().IsAbstaining
	if s.hasMetadata() {
		state.Term, state.Index, err = s.cfg.Catalog.LastLogEntry(ctx)
	}
	return state, err
}
