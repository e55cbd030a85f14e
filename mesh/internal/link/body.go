package link

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

var errTooSlow = errors.New("the link is slower than it was")

// Body is a blob body from another node or an upstream. Its extra method makes the compiler
// check that each wrapper passes the link state on.
type Body interface {
	io.ReadCloser
	// LinkState reports whether the body comes from another zone, and whether it is being held back,
	// for example by a rate limit.
	LinkState() (crosses, held bool)
}

// sameZoneBody is a body from a node in this zone. It is never throttled.
type sameZoneBody struct{ io.ReadCloser }

func (sameZoneBody) LinkState() (crosses, held bool) { return false, false }

// crossZoneBody is a rate-limited body from another zone. After each read it waits for an allowance
// that covers the bytes just read, so that flow control keeps the following bytes at the sender.
type crossZoneBody struct {
	body              io.ReadCloser
	links             *Links
	ctx               context.Context
	cancel            context.CancelFunc
	from              string
	cause             func() Cause
	isLowPriorityPush bool  // the body belongs to a push that does not wait for it
	remaining         int64 // bytes still expected; negative if unknown
	timer             transferTimer
	isRequest         bool        // the body may come from a client, at any speed
	mayLag            bool        // the source or its reader may be slower than the link
	isGrowing         bool        // see MarkAsGrowing
	isOnTrial         bool        // see PutOnTrial
	isDelta           bool        // the body is a delta, so its length is unknown
	credit            int64       // bytes allowed but not yet read; negative if reading is ahead of the allowance
	isThrottled       atomic.Bool // a Read is waiting for an allowance
	onThrottled       func()      // called periodically while throttled

	mu            sync.Mutex
	keepAlive     func() // tells the sender that this node is alive; may be nil
	lastKeepAlive time.Time
}

// Read implements io.Reader.
func (c *crossZoneBody) Read(p []byte) (int, error) {
	link := c.links.forZone(c.from)
	began := time.Now()
	n, err := c.body.Read(p[:min(int64(len(p)), link.maxReadSize())])
	if !c.isDelta { // a delta piles up in buffers while this node computes, which would distort the speed
		isLast := err == io.EOF || c.remaining == int64(n)
		err = cmp.Or(err, c.measureRead(link, n, began, isLast))
	}
	c.links.traffic.Counter(c.from, c.links.self.Zone, c.cause()).Add(int64(n))
	if !c.isLowPriority() {
		c.links.reportClientBytes(c.ctx, c.from, n)
	}
	c.credit -= int64(n)
	c.remaining -= int64(n)
	if waitErr := c.waitForCredit(); waitErr != nil && err == nil {
		err = waitErr
	}
	return n, err
}

// measureRead adds a Read of n bytes, which has just returned, to what is known of the link's speed. It fails if the
// body is on trial, and too slow.
func (c *crossZoneBody) measureRead(link *inboundLink, n int, began time.Time, isLast bool) error {
	speed := &link.speed
	now := time.Now()
	c.timer.recordRead(n, began, now)
	roundTrip := speed.shortestRoundTrip()

	isSaturating := c.timer.isPastSlowStart(roundTrip, now) && c.isUnrestrained(link, now)
	total := speed.recordBytes(int64(n), now, isSaturating)
	if c.mayLag || c.isGrowing {
		return nil
	}

	class := Unknown
	if isLast || c.isOnTrial {
		class = c.classify(speed, roundTrip, now)
	}
	hasFailedTrial := c.isOnTrial && class == Slow
	if isLast || hasFailedTrial {
		speed.rememberBody(class)
	}
	// A pull also counts as saturating behind a rate limit or a slow client, which must not be remembered as the link's speed.
	showsCapacity := isSaturating && c.timer.isWaitingForLink(now)
	linkRate := c.timer.measureLink(total, roundTrip, now)
	if showsCapacity {
		speed.overrule(linkRate, c.timer.firstRead, now)
	}
	if isLast || showsCapacity {
		speed.rememberPeak(showsCapacity)
	}
	if hasFailedTrial && !isLast {
		return errTooSlow
	}
	return nil
}

// classify tells whether the body so far shows a link that reaches FastRate.
func (c *crossZoneBody) classify(speed *Speed, roundTrip time.Duration, now time.Time) Class {
	class := c.timer.classify(roundTrip, now)
	if c.isOnTrial && c.timer.received < minJudgedSize && c.timer.isPastSlowStart(roundTrip, now) {
		class = Slow
	}
	if class != Slow {
		return class
	}
	if peak, _ := speed.peakRate(now); peak >= FastRate { // the body shares the link, or its sender has paused
		return Unknown
	}
	return Slow
}

// isUnrestrained reports whether only the link can be holding the body back.
func (c *crossZoneBody) isUnrestrained(link *inboundLink, now time.Time) bool {
	switch {
	case c.cause() == CausePull:
		return true
	case c.isRequest, c.mayLag:
		return false
	case c.from == peers.UpstreamID && link.priority.hasClientTraffic(): // background work yields below this reader
		return false
	}
	return c.timer.isWaitingForLink(now)
}

// isLowPriority reports whether the body must give way to client traffic.
func (c *crossZoneBody) isLowPriority() bool {
	cause := c.cause()
	return IsBackground(cause) || (c.isLowPriorityPush && cause == CausePush)
}

// waitForCredit waits until the allowance covers all bytes read so far. It also requests credit for
// the bytes still expected.
func (c *crossZoneBody) waitForCredit() error {
	if c.credit >= 0 {
		return nil
	}
	c.isThrottled.Store(true)
	defer c.isThrottled.Store(false)
	for c.credit < 0 {
		want := int64(maxAllowance)
		switch {
		case c.isDelta: // request nothing ahead: unused credit would be lost to other transfers
			want = 0
		case c.remaining >= 0:
			want = min(want, c.remaining)
		}
		onWait := func() {
			c.sendKeepAlive()
			c.onThrottled()
		}
		want -= c.credit
		var err error
		if c.isLowPriority() {
			if want, err = c.links.forZone(c.from).priority.waitForCredit(c.ctx, want, onWait); err != nil {
				return err
			}
		}
		got, err := c.links.waitForAllowance(c.ctx, c.from, c.cause, c.isLowPriority, want, onWait)
		if err != nil {
			return err
		}
		c.credit += got
		c.sendKeepAlive()
	}
	return nil
}

// sendKeepAlive tells the sender that this node is alive, often enough to prevent its stall timeout.
func (c *crossZoneBody) sendKeepAlive() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.keepAlive != nil && time.Since(c.lastKeepAlive) >= c.links.self.Timeouts.Stall/4 {
		c.lastKeepAlive = time.Now()
		c.keepAlive()
	}
}

// Close implements io.Closer. It unblocks a Read that waits for an allowance, and stops the
// keep-alives.
func (c *crossZoneBody) Close() error {
	c.cancel()
	c.mu.Lock()
	c.keepAlive = nil
	c.mu.Unlock()
	return c.body.Close()
}

func (c *crossZoneBody) LinkState() (crosses, held bool) { return true, c.isThrottled.Load() }

// LimitResponseBody applies the zone's rate limit to a response body from node, if that is in
// another zone. remaining is the body's length. onThrottled is called periodically while the body is
// throttled.
func (l *Links) LimitResponseBody(
	ctx context.Context, body io.ReadCloser, node string, remaining int64, cause func() Cause, onThrottled func(),
) Body {
	zone, other := l.self.RemoteZoneOf(node)
	if !other {
		return sameZoneBody{body}
	}
	ctx, cancel := context.WithCancel(ctx)
	return &crossZoneBody{
		body: body, links: l, ctx: ctx, cancel: cancel, from: zone, cause: cause, remaining: remaining, onThrottled: onThrottled,
	}
}

// LimitRequestBody applies the zone's rate limit to the body of r, if the sender is in another zone.
// While the body is throttled, and until it is closed, the sender gets "102 Processing" (RFC 2518,
// section 10.1).
func (l *Links) LimitRequestBody(w http.ResponseWriter, r *http.Request, body io.ReadCloser, cause func() Cause) Body {
	zone, _, ok := l.RemoteZoneAndCause(r)
	if !ok {
		return sameZoneBody{body}
	}
	if roundTrip := l.FindRoundTrip(zone); roundTrip > 0 {
		l.Speed(zone).RecordRoundTrip(roundTrip)
	}
	ctx, cancel := context.WithCancel(r.Context())
	return &crossZoneBody{
		body: body, links: l, ctx: ctx, cancel: cancel, from: zone, cause: cause, remaining: r.ContentLength, onThrottled: func() {},
		isRequest:         true,
		isLowPriorityPush: r.Header.Get(LowPriorityHeader) != "",
		keepAlive:         func() { w.WriteHeader(http.StatusProcessing) }, lastKeepAlive: time.Now(),
	}
}

// upstreamBody is a body from an upstream. The zone's rate limit applies to it, but it does not get
// the longer stall timeout of a node in another zone.
type upstreamBody struct{ *crossZoneBody }

func (o upstreamBody) LinkState() (crosses, held bool) { return false, o.isThrottled.Load() }

// LimitUpstreamBody applies the zone's rate limit to an upstream's body, which has remaining bytes
// left. showsLink says that the upstream is a mesh, and that body holds no background work below LANRate.
func (l *Links) LimitUpstreamBody(ctx context.Context, body io.ReadCloser, remaining int64, cause func() Cause, showsLink bool) Body {
	ctx, cancel := context.WithCancel(ctx)
	return upstreamBody{
		&crossZoneBody{body: body, links: l, ctx: ctx, cancel: cancel, from: peers.UpstreamID, cause: cause,
			remaining: remaining, onThrottled: func() {}, mayLag: !showsLink},
	}
}

// DescribeBody says what a body from LimitResponseBody or LimitUpstreamBody carries, before its first Read. A delta
// does not measure the link. The copy of a push that does not wait for it gives way to client traffic.
func DescribeBody(body Body, isDelta, isLowPriorityPush bool) {
	switch c := body.(type) {
	case *crossZoneBody:
		c.isDelta = isDelta
		c.isLowPriorityPush = isLowPriorityPush
	case upstreamBody:
		c.isDelta = isDelta
	}
}

// MarkAsGrowing says that the source of a body from LimitResponseBody may still be receiving the blob, so that the body's
// speed is not remembered as the link's. It must be called before the first Read.
func MarkAsGrowing(body Body) {
	if c, ok := body.(*crossZoneBody); ok {
		c.isGrowing = true
	}
}

// PutOnTrial makes a body from LimitRequestBody fail if it is clearly slower than FastRate, until the link has reached that.
// It is for a body that is accepted only because the link was fast, and must be called before the first Read.
func PutOnTrial(body Body) {
	if c, ok := body.(*crossZoneBody); ok {
		c.isOnTrial = true
	}
}
