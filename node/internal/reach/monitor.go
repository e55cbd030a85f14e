package reach

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// Config holds the dependencies of a Monitor. All fields are required.
type Config struct {
	ID string // this node's UUID
	// Resolve returns the address of a member's peer port.
	Resolve func(id string) (addr string, ok bool)
	// DialTCP opens a direct connection to the peer port of member id.
	DialTCP func(ctx context.Context, id, addr string) (net.Conn, error)
	// DialHTTP opens a direct, authenticated connection to the HTTP server of a member.
	DialHTTP func(ctx context.Context, id string) (net.Conn, error)
	// Handshake runs a TLS handshake over c, whose first message has at least size bytes. The answer fills a packet of Ethernet.
	Handshake func(ctx context.Context, c net.Conn, size int) error
	// ProbeDisk syncs a small write to the disk of the Raft log. It returns when that has succeeded or failed.
	ProbeDisk func()
	Timing    Timing
	Log       *slog.Logger
}

// Mesh is the current state of the mesh, as this node knows it.
type Mesh struct {
	Members       []Member
	Leader        string        // "" if none is known
	LeaderSilence time.Duration // time since the last message from a leader; 0 on the leader
}

// Gossip carries this node's report to the other members.
type Gossip interface {
	// MaxReportSize returns the bytes that are left for a report.
	MaxReportSize() int
	PublishReport(report string) error
}

// Timing holds the intervals and timeouts of a Monitor.
type Timing struct {
	Tick     time.Duration // interval of the loop, and the pause before a failed probe is repeated
	Stall    time.Duration // time without a response after which a link is probed; also the timeout of the first probe
	Connect  time.Duration // timeout of later probes, and of a connection
	Rotation time.Duration // interval between probes of links that are not suspect; broken links are probed twice as often
	Behind   time.Duration // time without a leader after which a node reports that it is behind
	Confirm  time.Duration // time after which gossip would have reported a dead member
	Sample   time.Duration // interval between samples of the delays
}

// DefaultTiming finds a link that drops packets about ten seconds after it is used. The rotation
// costs each node about 0.3 kbit/s between zones, and its handshakes about as much.
func DefaultTiming() Timing {
	return Timing{
		Tick: time.Second, Stall: 2 * time.Second, Connect: 5 * time.Second,
		Rotation: 10 * time.Second, Behind: 10 * time.Second, Confirm: time.Minute, Sample: time.Second,
	}
}

// FastTiming is for meshes inside one process. Connect and Sample stay long, because a busy CPU must
// not look like a broken link or a slow member.
func FastTiming() Timing {
	return Timing{
		Tick: 200 * time.Millisecond, Stall: 500 * time.Millisecond, Connect: 5 * time.Second,
		Rotation: 2 * time.Second, Behind: 5 * time.Second, Confirm: 30 * time.Second, Sample: time.Second,
	}
}

// publishBurst is how many reports a node may publish at once. After that it publishes one per
// Timing.Rotation, because each report is sent to every member.
const publishBurst = 8

// Monitor watches the links from this node to the other members. It is safe for concurrent use.
// Until Run is called, it only opens direct connections.
type Monitor struct {
	cfg     Config
	started time.Time
	view    atomic.Pointer[View] // never nil
	tasks   sync.WaitGroup       // the loops that measure delays, probes, searches for relays, and tunnels that this node serves

	relayedBytes atomic.Int64
	delays       delayMeter
	hasLogWrite  atomic.Bool  // the Raft log was written since recheckDisk last looked
	burstsEndAt  atomic.Int64 // uptime until which the link is measured with bursts of probes

	mu           sync.Mutex
	isStopped    bool
	links        map[string]*link      // by member ID; only the links that this node needs
	conns        map[*conn]struct{}    // open connections from Connect
	tunnels      map[net.Conn]struct{} // inbound ends of the tunnels that this node serves
	activeProbes int
	rotations    int // number of rotations so far, which selects the next zone
	nextRotation time.Time
	nextRecheck  time.Time
	outliers     []Outlier // result of the last findOutliers
}

// link is the state of the link to one member. Monitor.mu guards all fields but heardAt.
type link struct {
	member  Member
	heardAt atomic.Int64 // Monitor.uptime when a direct connection last received bytes

	isSuspect bool // a probe is due
	isProbing bool
	probedAt  time.Time // end of the last probe

	needsHandshake    bool      // the next probe that may have a handshake should have one
	handshakeAt       time.Time // end of the last probe with a handshake
	dropsLargePackets bool      // the link is broken although it opens TCP connections

	distance   time.Duration // shortest recent round trip of a probe
	distanceAt time.Time     // when distance was measured

	brokenSince time.Time // zero while the link works
	isConfirmed bool      // the link is broken although the member runs

	relay       string // ID of the member through which connections go; "" for direct connections
	isSearching bool
	searchDelay time.Duration // back-off between searches for a relay
	nextSearch  time.Time
}

func (l *link) isBroken() bool { return !l.brokenSince.IsZero() }

// New returns a Monitor that knows no members yet.
func New(cfg Config) *Monitor {
	m := &Monitor{cfg: cfg, started: time.Now(), links: map[string]*link{}, conns: map[*conn]struct{}{}, tunnels: map[net.Conn]struct{}{}}
	m.view.Store(&View{})
	return m
}

// uptime returns a monotonic time that fits into an atomic integer.
func (m *Monitor) uptime() int64 { return int64(time.Since(m.started)) }

// View returns the broken links of the mesh, as of the last tick.
func (m *Monitor) View() View { return *m.view.Load() }

// IsUnreachable reports whether this node cannot connect directly to the member, which may be dead or
// reachable through a relay.
func (m *Monitor) IsUnreachable(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.links[id]
	return l != nil && l.isBroken()
}

// IsReachable reports whether this node watches its link to the member, and has not found it broken.
func (m *Monitor) IsReachable(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.links[id]
	return l != nil && l.member.IsUp && !l.isBroken()
}

// Stats describes the work of this node as a relay.
type Stats struct {
	Tunnels      int   // open now
	RelayedBytes int64 // total, in both directions
}

// Stats returns the current statistics.
func (m *Monitor) Stats() Stats {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Stats{Tunnels: len(m.tunnels), RelayedBytes: m.relayedBytes.Load()}
}

// Run probes links and publishes this node's report until ctx ends. It then closes the tunnels that this
// node serves, and waits for its goroutines.
func (m *Monitor) Run(ctx context.Context, currentMesh func() Mesh, gossip Gossip) {
	defer m.stop()
	m.tasks.Go(func() { m.sampleDelays(ctx) })
	m.tasks.Go(func() { m.recheckDisk(ctx) })
	m.tasks.Go(func() { m.recheckLink(ctx) })
	tick := time.NewTicker(m.cfg.Timing.Tick)
	defer tick.Stop()
	limiter := rate.NewLimiter(rate.Every(m.cfg.Timing.Rotation), publishBurst)
	published := ""
	for {
		report := m.runTick(ctx, currentMesh(), gossip.MaxReportSize())
		// Other changes leave half of the burst to the urgent ones.
		isDue := parseReport(report).isUrgentAfter(parseReport(published)) || limiter.Tokens() > publishBurst/2
		if report != published && isDue && limiter.Allow() {
			if err := gossip.PublishReport(report); err != nil {
				m.cfg.Log.Debug("could not publish the broken links", "error", err)
			} else {
				published = report
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// runTick updates the links and the view, starts the probes that are due, closes obsolete connections, and
// returns this node's report.
func (m *Monitor) runTick(ctx context.Context, mesh Mesh, maxReportSize int) string {
	at := slices.IndexFunc(mesh.Members, func(o Member) bool { return o.ID == m.cfg.ID })
	if at < 0 { // this node has not joined yet
		return ""
	}
	self := mesh.Members[at]
	now := time.Now()
	m.mu.Lock()
	m.updateLinks(self, mesh.Members)
	m.confirmBrokenLinks(mesh, now)
	self.Report = appendDelays(m.buildReport(self, mesh, maxReportSize), m.delays.read(), maxReportSize)
	mesh.Members[at] = self
	if old := m.View(); !old.hasMembers(mesh.Members) {
		view := newView(mesh.Members)
		m.view.Store(&view)
		m.suspectReportedLinks(self, old, view)
	}
	m.outliers = findOutliers(m.View(), m.outliers, now, outlierHoldSamples*m.cfg.Timing.Sample)
	obsolete := m.flagStalledAndListObsolete()
	m.scheduleRoutineProbes(self, now)
	m.startProbes(ctx, now)
	m.mu.Unlock()
	for _, c := range obsolete {
		_ = c.Close()
	}
	return self.Report
}

// updateLinks makes m.links match the members. The caller holds m.mu.
func (m *Monitor) updateLinks(self Member, members []Member) {
	links := make(map[string]*link, len(members))
	for _, o := range members {
		if !needsLink(self, o) {
			continue
		}
		l := m.links[o.ID]
		switch {
		case l == nil:
			l = m.findOrCreateLink(o.ID)
		case !o.IsUp && !l.isConfirmed: // the member is dead, rather than its link broken
			l.brokenSince = time.Time{}
			l.dropsLargePackets = false
			l.relay = ""
		case o.IsUp && !l.member.IsUp && l.isBroken():
			l.isSuspect = true
		}
		l.member, links[o.ID] = o, l
	}
	m.links = links
	for _, l := range links {
		if via := links[l.relay]; l.relay != "" && (via == nil || via.isBroken() || !via.member.IsUp) {
			l.relay = ""
			l.nextSearch = time.Time{}
		}
	}
}

// buildReport encodes the links that are confirmed as broken, and whether this node has not heard from the
// leader for too long. The caller holds m.mu.
func (m *Monitor) buildReport(self Member, mesh Mesh, maxSize int) string {
	var broken []Member
	reached := []Member{self}
	for _, o := range mesh.Members {
		switch l := m.links[o.ID]; {
		case l == nil:
		case l.isConfirmed:
			broken = append(broken, o)
		case o.IsUp:
			reached = append(reached, o)
		}
	}
	return encodeReport(broken, reached, mesh.LeaderSilence > m.cfg.Timing.Behind, maxSize)
}

func (m *Monitor) stop() {
	m.mu.Lock()
	m.isStopped = true
	for c := range m.tunnels {
		m.tasks.Go(func() { _ = c.Close() })
	}
	m.mu.Unlock()
	m.tasks.Wait()
}
