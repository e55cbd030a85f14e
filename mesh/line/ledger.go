package line

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/opencontainers/go-digest"
)

const (
	// StepEvery is the shortest interval at which a downloading node reports its progress.
	StepEvery = 250 * time.Millisecond
	// silenceTimeout is how long a node still counts as downloading after its last report. It equals
	// the idle timeout of a download's source.
	silenceTimeout = 5 * time.Second
	// chainTTL is how long the head remembers finished nodes. A node that asks later gets the blob
	// from its owners.
	chainTTL = 10 * time.Minute
	// maxChains and maxChainNodes bound the ledger's memory. The least recently updated entry is
	// evicted.
	maxChains     = 256
	maxChainNodes = 1024
	// maxAvoided bounds the number of parents that one node avoids.
	maxAvoided = 16
)

// Step is a node's progress report for one blob. The node sends it to the zone head every StepEvery,
// and whenever its source changes.
type Step struct {
	Node  string `json:"node"`
	Place int64  `json:"place,omitempty"` // position in the chain; 0 in the first report
	At    int64  `json:"at"`              // bytes downloaded
	From  string `json:"from,omitempty"`  // current parent; "" if the node has no source in the zone
	Left  string `json:"left,omitempty"`  // a parent that the node gave up on
	Early bool   `json:"early,omitempty"` // the node in Left is alive, but does not have the next byte yet
	Ask   bool   `json:"ask,omitempty"`   // the node has no source and asks for a parent
	Done  bool   `json:"done,omitempty"`  // the node has the whole blob
	Idle  bool   `json:"idle,omitempty"`  // the source outside the zone is alive, but is computing and sends nothing

	IsPlanned bool `json:"planned,omitempty"` // the planner of an image has chosen From, so the head must not change it

	Inflow     int64 `json:"inflow,omitempty"` // bytes per second of all the node's downloads; 0 if not measured yet
	SharesLink bool  `json:"shares,omitempty"` // other downloads have run beside this one
	FromIsSlow bool  `json:"slow,omitempty"`   // the head of another blob has found From slow; see Turn.Slow

	Doubts []string `json:"doubts,omitempty"` // nodes that sent corrupt data for this blob
}

// Turn is the zone head's reply to a Step. From is the parent to download from.
//
// If the Step had Ask set, an empty From means that no node in the zone is ahead. The node should
// then fetch from outside the zone or, if Wait is set, ask again later because another node does
// that. For other Steps, an empty From means no change. To a node of another zone, Wait says that a
// later Step will probably be answered with a parent.
//
// Stay tells the node to keep a silent parent: no node in the zone is ahead, and more data will
// come.
type Turn struct {
	Place int64  `json:"place"`
	From  string `json:"from,omitempty"`
	Wait  bool   `json:"wait,omitempty"`
	Stay  bool   `json:"stay,omitempty"`

	// Slow is the parent that the node leaves, if that has proved slow. The node then tells the heads of its other blobs, which
	// cannot measure a parent that has finished theirs.
	Slow string `json:"slow,omitempty"`
	// Delay lengthens the time to the next report beyond StepEvery, as long as bytes arrive.
	Delay time.Duration `json:"delay,omitempty"`
}

// Ledger is the zone head's record of which node downloads which blob from which parent. It exists
// only in memory; a new head rebuilds it from the next reports. It is safe for concurrent use.
type Ledger struct {
	self string

	mu        sync.Mutex
	chains    *simplelru.LRU[digest.Digest, *chain]
	slowUntil map[string]time.Time // nodes that slowed down others, with the expiry of that mark
	lastPlace int64                // the last position assigned
	headPlace int64                // the head's own position, before all others whatever the clocks say
}

// chain holds the nodes that are downloading one blob or have finished it.
type chain struct {
	lastUsed  time.Time
	nodes     map[string]*follower
	slowUntil map[string]time.Time // shared with the Ledger
}

// follower is the state of one node in a chain.
type follower struct {
	node              string
	place             int64
	offset            int64
	parent            string
	parentSince       time.Time
	done              bool
	isOwner           bool                 // it had the blob before the chain began; see Ledger.AddOwners
	lastSeen          time.Time            // time of its last report
	reportDelay       time.Duration        // the last Turn.Delay
	unreachable       bool                 // another node has failed to download from it since its last report
	avoidUntil        map[string]time.Time // nodes that must not be its parent, with the expiry of each entry
	formerGrandparent string               // the parent of the parent that it just left
	timesAssigned     int                  // how often it has been assigned as a parent
	wasParent         bool                 // a report has named it, whether or not the head had assigned it
	slowReports       int                  // consecutive reports in which its parent looked slow
	slowLinkMoves     int                  // how often it has been moved because of a slow link
	bypassed          string               // the parent that it bypassed; confirmOrRevertBypass decides whether that one is slow
	isWaiting         bool                 // it waits for another node to fetch more from outside the zone
	isSourceIdle      bool                 // see Step.Idle
	fetchStarted      time.Time            // when it last began to fetch from outside the zone

	lastProgress time.Time // when offset last grew
	rate         float64   // last measured download rate, in bytes per second
	sampleStart  time.Time // start of the period that rate covers
	sampleTime   time.Time // when rate was measured
	sampleOffset int64     // offset when rate was measured
	inflow       float64   // see Step.Inflow
	sharesLink   bool      // see Step.SharesLink
	lastMoved    time.Time // when the head last changed its parent
}

// New returns an empty ledger for the zone head self.
func New(self string, now time.Time) *Ledger {
	chains, _ := simplelru.NewLRU[digest.Digest, *chain](maxChains, nil) // fails only for a size below 1
	return &Ledger{
		self: self, chains: chains, headPlace: now.UnixNano() / 2, lastPlace: now.UnixNano(),
		slowUntil: map[string]time.Time{},
	}
}

// Step records the report s for the blob d, and returns the reply. head describes this node's own
// progress on d.
func (l *Ledger) Step(d digest.Digest, s, head Step, now time.Time) Turn {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.getOrCreateChain(d, now)
	if f := n.nodes[s.Node]; f != nil && f.done && f.place == s.Place && !s.Ask && !s.Done {
		return Turn{Place: f.place} // a delayed report that arrived after the final one
	}
	if s.Node != l.self {
		n.recordProgressReport(head, cmp.Or(head.Place, l.headPlace), now)
	}
	f := n.recordProgressReport(s, l.chainPositionFor(s, now), now)
	t := Turn{Place: f.place}
	f.isWaiting = false
	switch {
	case s.Done:
	case s.Ask:
		t.From = assignAsParent(n.chooseParent(f, n.countChildren(f, 0, now), l.self, now))
		f.isWaiting = t.From == "" && n.shouldWaitForFetcher(f, now)
		if t.From == "" && !f.isWaiting && now.Sub(f.fetchStarted) >= silenceTimeout {
			f.fetchStarted = now
		}
		f.parent, t.Wait = t.From, f.isWaiting
	case s.IsPlanned:
		t.Delay = n.chooseReportDelay(f, now)
	default:
		t.From = assignAsParent(n.chooseNewParent(f, s, l.self, now))
		if t.From != "" {
			if f.sharesLink && now.Before(n.slowUntil[f.parent]) && !s.FromIsSlow {
				t.Slow = f.parent
			}
			f.parent = t.From
			f.parentSince = now
			f.lastMoved = now
		} else {
			t.Stay = n.isZoneStalled(f, now)
			t.Delay = n.chooseReportDelay(f, now)
		}
	}
	f.reportDelay = t.Delay
	return t
}

// AddOwners tells the ledger which nodes of the zone should hold d, besides the head. Each of them starts a branch of
// the chain. One that lacks the blob refuses its first child, and is not assigned again.
func (l *Ledger) AddOwners(d digest.Digest, owners []string, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.getOrCreateChain(d, now)
	for _, node := range owners {
		if n.nodes[node] == nil && node != l.self && len(n.nodes) < maxChainNodes {
			n.nodes[node] = &follower{node: node, done: true, isOwner: true, lastSeen: now}
		}
	}
}

// chainPositionFor returns the chain position of the node that sent s. A new node goes last.
func (l *Ledger) chainPositionFor(s Step, now time.Time) int64 {
	switch {
	case s.Place != 0:
		l.lastPlace = max(l.lastPlace, s.Place) // a place from a planner follows another node's clock
		return s.Place
	case s.Node == l.self:
		return l.headPlace
	}
	l.lastPlace = max(l.lastPlace+1, now.UnixNano())
	return l.lastPlace
}

// getOrCreateChain returns the chain of d. Before it creates one, it drops expired entries and, at
// the limit, the least recently used chain.
func (l *Ledger) getOrCreateChain(d digest.Digest, now time.Time) *chain {
	n, exists := l.chains.Get(d)
	if !exists {
		l.dropExpiredChains(now)
		maps.DeleteFunc(l.slowUntil, func(_ string, until time.Time) bool { return !now.Before(until) })
		n = &chain{nodes: map[string]*follower{}, slowUntil: l.slowUntil}
		l.chains.Add(d, n)
	}
	n.lastUsed = now
	return n
}

// dropExpiredChains removes the chains that have not been used for chainTTL.
func (l *Ledger) dropExpiredChains(now time.Time) {
	for {
		_, oldest, exists := l.chains.GetOldest()
		if !exists || now.Sub(oldest.lastUsed) <= chainTTL {
			return
		}
		l.chains.RemoveOldest()
	}
}

// recordProgressReport updates the state of the node that sent the progress report s, and returns that state.
func (n *chain) recordProgressReport(s Step, place int64, now time.Time) *follower {
	f := n.nodes[s.Node]
	if f == nil {
		if len(n.nodes) >= maxChainNodes {
			oldest := slices.MinFunc(slices.Collect(maps.Values(n.nodes)), func(a, b *follower) int { return a.lastSeen.Compare(b.lastSeen) })
			delete(n.nodes, oldest.node)
		}
		f = &follower{node: s.Node}
		n.nodes[s.Node] = f
	}
	if f.place != place { // the node has started a new download
		*f = follower{node: s.Node, place: place}
	}
	if s.At > f.offset || f.lastProgress.IsZero() {
		f.lastProgress = now
	}
	f.offset = s.At
	if s.From != f.parent || s.Ask {
		f.parentSince = now
	}
	f.parent = s.From
	if parent := n.nodes[s.From]; parent != nil {
		parent.wasParent = true
	}
	f.done = s.Done
	f.isSourceIdle = s.Idle
	f.lastSeen = now
	f.unreachable = false
	f.updateRate(now)
	f.inflow = float64(s.Inflow)
	f.sharesLink = s.SharesLink
	for _, suspect := range s.Doubts {
		if n.nodes[suspect] != nil {
			f.avoid(suspect, now.Add(silenceTimeout))
		}
	}
	f.formerGrandparent = ""
	switch left := n.nodes[s.Left]; {
	case left == nil:
	case s.Early && !left.done:
		f.avoid(s.Left, now.Add(StepEvery))
	default: // a silent parent may just have had no data yet, so the penalty is short
		f.avoid(s.Left, now.Add(silenceTimeout))
		left.unreachable, left.isSourceIdle, f.formerGrandparent = true, false, left.parent
	}
	return f
}

// avoid excludes node as a parent of f until the given time.
func (f *follower) avoid(node string, until time.Time) {
	if f.avoidUntil == nil || len(f.avoidUntil) >= maxAvoided {
		f.avoidUntil = map[string]time.Time{}
	}
	f.avoidUntil[node] = until
}

// isAvoiding reports whether node is currently excluded as a parent of f.
func (f *follower) isAvoiding(node string, now time.Time) bool { return now.Before(f.avoidUntil[node]) }

// assignAsParent counts that f was assigned as a parent, and returns f's node ID. It returns "" if f is nil.
func assignAsParent(f *follower) string {
	if f == nil {
		return ""
	}
	f.timesAssigned++
	return f.node
}

// updateRate measures f's download rate, unless the last sample is too recent to give a reliable
// value.
func (f *follower) updateRate(now time.Time) {
	since := now.Sub(f.sampleTime)
	switch {
	case f.sampleTime.IsZero():
	case since < StepEvery*2/3 || f.done:
		return
	default:
		f.rate = float64(f.offset-f.sampleOffset) / since.Seconds()
	}
	f.sampleStart = f.sampleTime
	f.sampleTime, f.sampleOffset = now, f.offset
}

// isActive reports whether f is believed to be downloading, or to have the whole blob.
func (f *follower) isActive(now time.Time) bool {
	memory := silenceTimeout
	if f.done {
		memory = chainTTL
	}
	return !f.unreachable && now.Sub(f.lastSeen) < memory
}
