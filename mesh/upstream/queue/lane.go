package queue

import (
	"cmp"
	"slices"
	"time"
)

type laneKind int

const (
	lookupLane laneKind = iota
	rangeLane
	smallBlobLane
	largeBlobLane
	laneKinds
)

// What a transfer counts in its lane's window, in bytes.
const (
	lookupCost   = 16 << 10 // a large manifest, or a short one and a handshake
	rangeCost    = 1 << 20
	overheadCost = 1 << 10 // the headers of a blob's request and response
	maxBlobCost  = 4 << 20 // about the most that the buffers of one stream hold
)

// windowLimits are the windows of a kind of lane, in bytes. They also bound the memory of unread responses.
type windowLimits struct {
	client            int64
	initialBackground int64 // until a transfer has measured the link
	maxBackground     int64
}

var windows = [laneKinds]windowLimits{
	lookupLane:    {client: MaxTransfers * lookupCost, initialBackground: 8 * lookupCost, maxBackground: MaxTransfers * lookupCost},
	rangeLane:     {client: 32 * rangeCost}, // a client for models reads 16 at once
	smallBlobLane: {client: 32 << 20, initialBackground: 256 << 10, maxBackground: 16 << 20},
	largeBlobLane: {client: 64 << 20, maxBackground: 32 << 20},
}

const (
	// queueDelay is how long a lane's background transfers may queue on the link, and so delay an urgent request.
	queueDelay = 500 * time.Millisecond
	// maxGrowth is the factor by which a window grows in a round trip without a sign of a full link.
	maxGrowth = 4
	// maxRoundTrip limits the time that counts as a transfer's latency. On a thin link, even the quickest takes long.
	maxRoundTrip = 750 * time.Millisecond
	// measurementTTL is how long an idle lane trusts its window. The link may have changed since.
	measurementTTL = 30 * time.Second
)

// transfer is a request that waits or runs in a lane.
type transfer struct {
	Request
	laneKind laneKind
	class    SizeClass
	cost     int64
	admitted chan struct{} // closed when the transfer may start

	arrival         uint64    // its place among the transfers of its lane
	startedAt       time.Time // zero while it waits
	finishedAtStart int64     // lane.finished at that time
}

func newTransfer(r Request) *transfer {
	t := &transfer{Request: r, admitted: make(chan struct{})}
	switch r.Kind {
	case Lookup:
		t.laneKind = lookupLane
		t.cost = lookupCost
	case Range:
		t.laneKind = rangeLane
		t.cost = rangeCost
	case Blob:
		t.laneKind = smallBlobLane
		t.class = ClassifySize(r.Size)
		t.cost = min(max(r.Size, 0), maxBlobCost-overheadCost) + overheadCost
	}

	if t.class > tinyBlobs {
		t.laneKind = largeBlobLane
	}
	return t
}

// lane runs transfers of one priority and kind, in the order of their arrival. The queue's lock guards it.
type lane struct {
	waiting  [sizeClasses][]*transfer // in the order of arrival
	arrivals uint64

	running        int
	runningByClass [sizeClasses]int
	underWay       int64 // the cost of the running transfers

	finished   int64         // the cost of all that have ended
	finishedAt time.Time     // when the last one did
	quickest   time.Duration // the shortest time that one has taken; 0 before the first
	measured   int64         // the window that the link has shown room for; only background work uses it
}

func (l *lane) enqueue(t *transfer, now time.Time) {
	if l.running == 0 && now.Sub(l.finishedAt) > measurementTTL {
		l.measured = windows[t.laneKind].initialBackground
		l.quickest = 0
	}

	l.arrivals++
	t.arrival = l.arrivals
	l.waiting[t.class] = append(l.waiting[t.class], t)
}

// admitWaiting starts the oldest transfers while they fit. Each class of size may run one beside those.
func (l *lane) admitWaiting(maxTransfers int, now time.Time) {
	for t := l.findOldest(); t != nil && l.running < max(maxTransfers, t.Streams) && l.fits(t); t = l.findOldest() {
		l.start(t, now)
	}

	for class, waiting := range l.waiting {
		if len(waiting) > 0 && l.runningByClass[class] == 0 && SizeClass(class) != largeBlobs {
			l.start(waiting[0], now)
		}
	}
}

func (l *lane) findOldest() (oldest *transfer) {
	for _, waiting := range l.waiting {
		if len(waiting) > 0 && (oldest == nil || waiting[0].arrival < oldest.arrival) {
			oldest = waiting[0]
		}
	}
	return oldest
}

func (l *lane) fits(t *transfer) bool {
	if l.running < cmp.Or(t.Streams, DefaultStreams) {
		return true
	}

	window := l.measured
	if t.Priority == Client {
		window = windows[t.laneKind].client
	}
	if t.MaxBytes != nil {
		window = min(window, t.MaxBytes())
	}
	return l.underWay+t.cost <= window
}

// start admits t, which is the first of its class.
func (l *lane) start(t *transfer, now time.Time) {
	l.waiting[t.class][0] = nil
	l.waiting[t.class] = l.waiting[t.class][1:]

	l.running++
	l.runningByClass[t.class]++
	l.underWay += t.cost

	t.startedAt = now
	t.finishedAtStart = l.finished
	close(t.admitted)
}

// remove takes a waiting or running transfer out of the lane. isSample says that its duration tells the speed of the link.
func (l *lane) remove(t *transfer, isSample bool, now time.Time) {
	if t.startedAt.IsZero() {
		l.waiting[t.class] = slices.DeleteFunc(l.waiting[t.class], func(other *transfer) bool { return other == t })
		return
	}

	l.running--
	l.runningByClass[t.class]--
	l.underWay -= t.cost
	if isSample {
		l.measure(t, now)
	}
}

// measure sets the window from the rate at which the lane has finished transfers while t ran.
func (l *lane) measure(t *transfer, now time.Time) {
	l.finished += t.cost
	l.finishedAt = now

	took := max(now.Sub(t.startedAt), time.Millisecond)
	l.quickest = min(cmp.Or(l.quickest, took), took, maxRoundTrip)

	// Without the latency, the first round trip already shows a fast link. The floor limits the error if all took as long.
	busy := max(took-l.quickest, took/maxGrowth)
	rate := float64(l.finished-t.finishedAtStart) / busy.Seconds()
	room := int64(rate * (l.quickest + queueDelay).Seconds())

	// One quick answer must not start a burst, which an upstream with a limit of concurrent requests would refuse.
	room = min(room, maxGrowth*max(l.measured, l.underWay+t.cost))

	// The first of a batch to end has seen little of its rate. So the window shrinks only by not replacing t.
	kept := min(l.measured-t.cost, l.underWay)

	// While nothing queues for long, the rate shows only the window, and not the link.
	if took < queueDelay {
		kept = min(l.measured+(maxGrowth-1)*t.cost, maxGrowth*(l.underWay+t.cost))
	}
	l.measured = min(max(room, kept), windows[t.laneKind].maxBackground)
}
