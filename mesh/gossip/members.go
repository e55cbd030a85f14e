package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/loglimit"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Config holds the settings for Start.
type Config struct {
	ID        string   // this node's UUID
	Meta      Meta     // metadata that this node announces
	Bind      string   // host:port for UDP and TCP; port 0 picks a free port
	Advertise string   // host or host:port at which other nodes reach Bind; required unless Bind names a host
	Keys      [][]byte // 32-byte AES-256 keys, derived from the secrets; the first encrypts, and any can decrypt
	Seeds     []string // host:port of members; retried while this node is alone or a member is missing
	StatePath string   // file that remembers known members across restarts; created if missing
	Timing    Timing   // the zero value means LAN()
	Log       *slog.Logger

	// Network opens the sockets. The zero value is the machine's network.
	Network network.Network
}

// Timing holds the intervals and timeouts of failure detection and gossip.
type Timing struct {
	Probe     time.Duration // interval between probes, each of one member
	ProbeWait time.Duration // timeout for the UDP ack of a probe
	Gossip    time.Duration // interval between gossip broadcasts
	PushPull  time.Duration // interval between full state syncs
	Suspicion int           // memberlist's SuspicionMult: probe intervals from suspect to down, scaled by log(nodes)
	Stream    time.Duration // timeout for a TCP dial, and for each exchange over TCP
	Rejoin    time.Duration // shortest interval between attempts to reach lost members and seeds
	Settle    time.Duration // grace period after Start before a member that has not been seen counts as down
}

// LAN returns memberlist's default timing. A silent member is down after 5 to 25 seconds, and each
// node sends about 150 bytes per second.
func LAN() Timing {
	return Timing{
		Probe: time.Second, ProbeWait: 500 * time.Millisecond, Gossip: 200 * time.Millisecond,
		PushPull: 30 * time.Second, Suspicion: 4, Stream: 5 * time.Second,
		Rejoin: 15 * time.Second, Settle: 10 * time.Second,
	}
}

// WAN returns a timing for slow or long-distance links. An ack may take two seconds, a silent member
// is down after 11 to 50 seconds, and traffic is half that of LAN. Lost members are retried more
// often, because such a link can return at any moment.
func WAN() Timing {
	return Timing{
		Probe: 2 * time.Second, ProbeWait: 1500 * time.Millisecond, Gossip: 500 * time.Millisecond,
		PushPull: time.Minute, Suspicion: 4, Stream: 10 * time.Second,
		Rejoin: 5 * time.Second, Settle: 15 * time.Second,
	}
}

// Fast returns a timing for meshes inside one process, where no packets are lost. A silent member is
// down after about a second.
func Fast() Timing {
	return Timing{
		Probe: 200 * time.Millisecond, ProbeWait: 150 * time.Millisecond, Gossip: 20 * time.Millisecond,
		PushPull: time.Second, Suspicion: 3, Stream: 2 * time.Second,
		Rejoin: 300 * time.Millisecond, Settle: time.Second,
	}
}

// Peer is a node as announced through gossip.
type Peer struct {
	ID      string
	Name    string
	Zone    string
	Addr    string // host:port of its peer port
	Gossip  string // host:port of its gossip port
	Cluster string // UUID of its mesh; "" until it joins one
	Level   uint32
	Machine string `json:",omitempty"` // see Meta.Machine

}

// RosterMember is a member as recorded by Raft. A member that is draining or out owns no blobs, but
// is still asked for those it has.
type RosterMember struct {
	ID       string
	Zone     string
	Weight   uint32
	Draining bool // an operator is taking it out of service
	Out      bool // it has been down for a long time

	Domain string // machine or rack within the zone; may be empty
	NoVote bool   // it must never vote, so it is not a witness
}

// Members is this node's view of the mesh. It is safe for concurrent use. Only Join, UpdateMeta,
// PublishReport, Leave and Close can block.
type Members struct {
	id        string
	log       *slog.Logger
	timing    Timing
	statePath string
	seeds     []string
	selfAddr  string // this node's advertised gossip address
	list      *memberlist.Memberlist
	transport *transport
	ring      atomic.Pointer[ring.Ring]
	logLimit  *loglimit.Limit // limits log messages that other nodes can trigger

	datagramHandler atomic.Pointer[func([]byte)] // see HandleDatagrams

	// mu guards the fields of this group. memberlist holds its own locks during the callbacks that
	// take mu, so never call memberlist with mu held.
	mu            sync.Mutex
	meta          Meta
	encodedMeta   []byte
	report        string // see PublishReport
	entries       map[string]*peerState
	roster        []RosterMember
	replicas      int
	survivesZone  bool
	cloneConflict addressConflict // a clone of this node; see recordClone
	graceEnded    bool
	changed       chan struct{}
	closed        bool

	lifecycleMu lock.Mutex // serializes UpdateMeta, PublishReport, Leave and Close
	cancel      context.CancelFunc
	tasks       sync.WaitGroup
	dirty       chan struct{} // signals that the state file may be out of date
	rejoinCh    chan struct{} // triggers a rejoin attempt before the next interval
}

// peerState is what this node knows about another node.
type peerState struct {
	Peer
	alive          bool // memberlist reports it alive, whichever mesh it belongs to
	seen           bool // seen since Start, not just loaded from the state file
	hasPendingAddr bool // Peer has a new address that memberlist has not accepted yet; see handleAddressConflict
	warnedForeign  bool // the warning that it belongs to another mesh has been logged

	report string // what it last passed to PublishReport

	accepted    Peer   // the announcement that memberlist currently holds
	refutedAddr string // a conflicting gossip address that is ignored; see revertProvisionalAddr
	conflict    addressConflict
}

// Start listens for gossip and runs until Close. It immediately tries to rejoin the members in the
// state file; use Join for other addresses. ctx bounds only DNS lookups.
func Start(ctx context.Context, cfg Config) (*Members, error) {
	if cfg.Timing == (Timing{}) {
		cfg.Timing = LAN()
	}
	encoded, err := cfg.Meta.encode()
	if err != nil {
		return nil, fmt.Errorf("announce node: %w", err)
	}
	m := &Members{
		id: cfg.ID, log: cfg.Log, timing: cfg.Timing, statePath: cfg.StatePath, seeds: cfg.Seeds,
		meta: cfg.Meta, encodedMeta: encoded, entries: map[string]*peerState{}, replicas: 1,
		changed: make(chan struct{}), dirty: make(chan struct{}, 1), rejoinCh: make(chan struct{}, 1),
		logLimit: loglimit.New(logRepeatInterval),
	}
	m.rebuildRing()
	if err := m.loadKnownMembers(); err != nil {
		return nil, err
	}
	background, cancel := context.WithCancel(context.Background())
	m.cancel = cancel
	if err := m.startGossip(ctx, background, cfg); err != nil {
		cancel()
		return nil, err
	}
	m.tasks.Go(func() { m.saveStateLoop(background) })
	m.tasks.Go(func() { m.rejoinLoop(background) })
	return m, nil
}

// Address returns this node's advertised gossip address.
func (m *Members) Address() string { return m.selfAddr }

// Peers returns the live nodes that belong to this mesh or to none yet, sorted by name. It includes
// this node.
func (m *Members) Peers() []Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	peers := []Peer{newPeer(m.id, m.selfAddr, m.meta)}
	for _, e := range m.entries {
		if m.isLivePeer(e) {
			peers = append(peers, e.Peer)
		}
	}
	slices.SortFunc(peers, func(a, b Peer) int {
		return strings.Compare(a.Name+"\x00"+a.ID, b.Name+"\x00"+b.ID)
	})
	return peers
}

// KnownPeers returns the last announcements of the other nodes. Those of live nodes come first, and the rest may be from
// before Start.
func (m *Members) KnownPeers() []Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	var live, others []Peer
	for _, id := range slices.Sorted(maps.Keys(m.entries)) {
		if e := m.entries[id]; m.isLivePeer(e) {
			live = append(live, e.Peer)
		} else {
			others = append(others, e.Peer)
		}
	}
	return append(live, others...)
}

// Addr returns the last known address of a node's peer port, even if the node is down.
func (m *Members) Addr(id string) (string, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if id == m.id {
		return m.meta.Peer, true
	}
	e, ok := m.entries[id]
	if !ok || e.Addr == "" {
		return "", false
	}
	return e.Addr, true
}

// Machine returns the Meta.Machine that a node last announced, even if the node is down.
func (m *Members) Machine(id string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e, ok := m.entries[id]; ok {
		return e.Machine
	}
	return ""
}

// Alive returns the IDs of this node and of the roster members that gossip reports alive.
func (m *Members) Alive() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	alive := []string{m.id}
	for _, r := range m.roster {
		if e, ok := m.entries[r.ID]; ok && m.isLivePeer(e) {
			alive = append(alive, r.ID)
		}
	}
	return alive
}

// Down reports whether a node appears to be down. A member that has not been seen since Start counts
// as up until Timing.Settle has passed.
func (m *Members) Down(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.isDown(id)
}

// Ring returns the placement ring for the last roster, with the current liveness of each node.
func (m *Members) Ring() *ring.Ring { return m.ring.Load() }

// SetRosterAndGoal sets the members of the mesh, the number of copies per blob, and whether blobs
// are placed to survive the loss of a zone.
func (m *Members) SetRosterAndGoal(roster []RosterMember, replicas int, survivesZone bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.roster = slices.Clone(roster)
	m.replicas = replicas
	m.survivesZone = survivesZone
	if slices.ContainsFunc(roster, func(r RosterMember) bool { return r.ID == m.id }) {
		// Forget dead nodes that were removed, so that rejoinLoop stops trying them.
		maps.DeleteFunc(m.entries, func(id string, e *peerState) bool { return !e.alive && !m.isInRoster(id) })
	}
	m.publishChange()
}

// Changed returns a channel that is closed at the next change of Peers, Alive, Addr or Ring. Get the
// channel before reading these, so that no change is missed.
func (m *Members) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

// UpdateMeta changes the metadata that this node announces. It returns when the update has been
// broadcast, or with ctx's error; in that case the next state sync carries the update.
func (m *Members) UpdateMeta(ctx context.Context, meta Meta) error {
	encoded, err := meta.encode()
	if err != nil {
		return fmt.Errorf("announce node: %w", err)
	}
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.isClosed() {
		return errClosed
	}
	m.mu.Lock()
	if withReport, fits := encodeWithReport(meta, m.report); fits {
		encoded = withReport
	}
	m.meta = meta
	m.encodedMeta = encoded
	m.publishChange()
	m.mu.Unlock()
	// memberlist takes a timeout instead of a context. It waits only for a packet to be sent, not
	// for acks.
	if err := m.list.UpdateNode(m.broadcastTimeout(ctx)); err != nil {
		m.log.Debug("announcing a change is slow", "error", err)
		return ctx.Err()
	}
	return nil
}

// Leave broadcasts a graceful leave, so that other nodes see this node as down without waiting for
// failed probes. It does not change the voters or the ownership of blobs.
func (m *Members) Leave(ctx context.Context) error {
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.isClosed() {
		return errClosed
	}
	if err := m.list.Leave(m.broadcastTimeout(ctx)); err != nil {
		return fmt.Errorf("leave gossip: %w", err)
	}
	return nil
}

// Close stops gossip without announcing it, as a crash would, and waits for all goroutines.
func (m *Members) Close() error {
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	m.mu.Lock()
	alreadyClosed := m.closed
	m.closed = true
	m.mu.Unlock()
	if alreadyClosed {
		return nil
	}
	m.cancel()
	err := m.list.Shutdown()
	m.tasks.Wait()
	return errors.Join(err, m.saveKnownMembers())
}

var errClosed = errors.New("gossip is closed")

func (m *Members) isClosed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.closed
}

// broadcastTimeout converts ctx's deadline into a timeout for memberlist, at most Timing.Stream.
func (m *Members) broadcastTimeout(ctx context.Context) time.Duration {
	wait := m.timing.Stream
	if end, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(end))
	}
	return max(wait, time.Millisecond) // memberlist treats 0 as no timeout
}

// The caller of each method below must hold m.mu.

// isLivePeer reports whether e is alive and not part of another mesh. Two meshes that share a secret
// can receive each other's gossip.
func (m *Members) isLivePeer(e *peerState) bool {
	return e.alive && (e.Cluster == "" || m.meta.Cluster == "" || e.Cluster == m.meta.Cluster)
}

func (m *Members) isInRoster(id string) bool {
	return slices.ContainsFunc(m.roster, func(r RosterMember) bool { return r.ID == id })
}

func (m *Members) isDown(id string) bool {
	if id == m.id {
		return false
	}
	e, ok := m.entries[id]
	if !ok || !e.seen {
		return m.graceEnded
	}
	return !m.isLivePeer(e)
}

// publishChange rebuilds the ring, wakes the callers of Changed and schedules a save of the state
// file. Call it after any change to entries, roster or meta.
func (m *Members) publishChange() {
	m.rebuildRing()
	close(m.changed)
	m.changed = make(chan struct{})
	backoff.Wake(m.dirty)
}

func (m *Members) rebuildRing() {
	nodes := make([]ring.Node, len(m.roster))
	for i, r := range m.roster {
		nodes[i] = ring.Node{ID: r.ID, Zone: r.Zone, Weight: r.Weight, Down: m.isDown(r.ID)}
		if r.Draining || r.Out {
			nodes[i].Weight = 0
		}
		nodes[i].Leaves = r.Draining
		nodes[i].Out = r.Out
		nodes[i].Domain = r.Domain
		nodes[i].IsWitness = r.Weight == 0 && !r.NoVote && !r.Draining && !r.Out
	}
	placement := ring.New(nodes, m.replicas)
	if m.survivesZone {
		placement = placement.WithZoneSurvival()
	}
	m.ring.Store(placement)
}
