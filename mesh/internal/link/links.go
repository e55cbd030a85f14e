package link

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// Config holds the dependencies and settings of Links.
type Config struct {
	Self      *peers.Self
	Peers     *peers.Client
	Rate      int64 // bytes per second that this zone may receive from each other zone; 0 means no limit
	IsMetered bool  // every byte counts, so every link is classified as slow

	RepairRate  int64                         // bytes per second for background work; 0 means no limit
	RoundTripTo func(id string) time.Duration // 0 if it is unknown; may be nil
	StatePath   string                        // the file that keeps the links' speeds across restarts; may be empty
}

// Links is this node's end of the links to all other zones. It is safe for concurrent use.
type Links struct {
	self         *peers.Self
	peers        *peers.Client
	perSecond    int64 // this node's setting in bytes; 0 means no limit
	isMetered    bool
	repairRate   int64
	roundTripTo  func(id string) time.Duration
	requestSlots chan struct{} // semaphore: one token per waiting allowance request
	traffic      TrafficCounters

	statePath     string
	saving        lock.Mutex  // held while statePath is written
	isSavePending atomic.Bool // a goroutine waits for saving

	mu     sync.Mutex
	byZone map[string]*inboundLink // keyed by the sending zone
}

// New returns links of which only the estimates in Config.StatePath are known.
func New(cfg Config) *Links {
	l := &Links{
		self: cfg.Self, peers: cfg.Peers, perSecond: cfg.Rate, isMetered: cfg.IsMetered, roundTripTo: cfg.RoundTripTo,
		requestSlots: make(chan struct{}, maxAllowanceRequests), byZone: map[string]*inboundLink{}, statePath: cfg.StatePath,
		repairRate: cfg.RepairRate,
	}
	l.readEstimates()
	return l
}

// Rate returns this node's setting of Config.Rate.
func (l *Links) Rate() int64 { return l.perSecond }

// IsLimited reports whether the link from a zone has a rate limit, as far as this node knows.
func (l *Links) IsLimited(from string) bool { return l.forZone(from).isLimited() }

// HoldsBackBackground reports whether the repair rate is so low that a background body may not show its link's speed.
func (l *Links) HoldsBackBackground() bool { return l.repairRate > 0 && l.repairRate < 2*LANRate }

// Speed returns the measured speed of the link from a zone.
func (l *Links) Speed(from string) *Speed { return &l.forZone(from).speed }

// inboundLink is the state of the link from one other zone into this one.
type inboundLink struct {
	zoneBucket *linkqueue.Bucket // the bucket for the whole zone, used while this node is the limiter; nil without a limit
	priority   linkPriority      // puts client traffic first, with or without a limit
	speed      Speed             // the measured speed

	mu               sync.Mutex
	rate             int64             // bytes per second, as the limiter last reported; initially this node's setting
	rateUpdatedAt    time.Time         // when the limiter last reported rate
	skipLimiterUntil time.Time         // set after the limiter failed to answer
	fallback         *linkqueue.Bucket // this node's share, used while the limiter does not answer
}

// forZone returns the link from a zone, and creates it on first use.
func (l *Links) forZone(from string) *inboundLink {
	l.mu.Lock()
	defer l.mu.Unlock()
	link := l.byZone[from]
	if link == nil {
		link = &inboundLink{rate: l.perSecond}
		link.speed.onEstimate = l.saveEstimates
		if l.perSecond > 0 {
			link.zoneBucket = linkqueue.NewBucket(l.perSecond)
		}
		l.byZone[from] = link
	}
	return link
}
