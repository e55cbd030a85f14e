package mesh

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
)

const (
	// maxAllowance is the most bytes that a body is allowed at once. On a link without a limit, the
	// body then checks again whether one was set.
	maxAllowance = 16 << 20
	// unlimitedTTL is how long a node caches the limiter's answer that there is no limit.
	unlimitedTTL = 10 * time.Second
	// maxAllowanceRequests limits the allowance requests that wait on this node. Each belongs to a
	// body that some node of the zone is reading.
	maxAllowanceRequests = 4096
)

// linkLimits limits the rate at which this zone receives from each other zone. For each pair of
// zones, one node here is the limiter. It holds the token bucket from which all nodes of the zone
// get their allowances, so the limit applies to their sum, and the limiter's setting is the one that
// counts. A node that cannot reach the limiter uses an equal share of the rate.
type linkLimits struct {
	perSecond    int64         // this node's setting in bytes; 0 means no limit
	requestSlots chan struct{} // semaphore: one token per waiting allowance request

	mu     sync.Mutex
	byZone map[string]*inboundLink // keyed by the sending zone
}

func newLinkLimits(perSecond int64) linkLimits {
	return linkLimits{perSecond: perSecond, requestSlots: make(chan struct{}, maxAllowanceRequests), byZone: map[string]*inboundLink{}}
}

// inboundLink is the state of the link from one other zone into this one.
type inboundLink struct {
	zoneBucket *linkqueue.Bucket // the bucket for the whole zone, used while this node is the limiter; nil without a limit
	priority   linkPriority      // puts client traffic first, with or without a limit
	speed      linkSpeed         // the measured speed

	mu               sync.Mutex
	rate             int64             // bytes per second, as the limiter last reported; initially this node's setting
	rateUpdatedAt    time.Time         // when the limiter last reported rate
	skipLimiterUntil time.Time         // set after the limiter failed to answer
	fallback         *linkqueue.Bucket // this node's share, used while the limiter does not answer
}

// forZone returns the link from a zone, and creates it on first use.
func (l *linkLimits) forZone(from string) *inboundLink {
	l.mu.Lock()
	defer l.mu.Unlock()
	link := l.byZone[from]
	if link == nil {
		link = &inboundLink{rate: l.perSecond}
		if l.perSecond > 0 {
			link.zoneBucket = linkqueue.NewBucket(l.perSecond)
		}
		l.byZone[from] = link
	}
	return link
}

// isLimited reports whether the zone has a rate limit, as far as this node knows.
func (l *inboundLink) isLimited() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rate > 0
}

// maxReadSize returns the most bytes to read from the link at once. It is small enough that a node
// that follows the copy sees steady progress.
func (l *inboundLink) maxReadSize() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rate == 0 {
		return maxAllowance
	}
	return linkqueue.GrantSize(l.rate)
}

// allowanceRequest asks the limiter for permission to read more bytes.
type allowanceRequest struct {
	From   string        `json:"from"` // the sending zone
	Cause  Cause         `json:"cause"`
	Bytes  int64         `json:"bytes"`
	Waited time.Duration `json:"waited"`           // nanoseconds already spent on earlier requests for these bytes
	Yields bool          `json:"yields,omitempty"` // the bytes have low priority, see linkPriority
	Came   int64         `json:"came,omitempty"`   // if positive, this only reports bytes received for clients
}

// allowanceResponse is the limiter's answer to an allowanceRequest.
type allowanceResponse struct {
	Bytes int64 `json:"bytes"`          // bytes granted; 0 means ask again
	Rate  int64 `json:"rate"`           // the zone's limit in bytes per second; 0 means no limit
	Busy  bool  `json:"busy,omitempty"` // clients in the zone are waiting for bytes from this link
}

// rateLimiterNode returns the node of this zone that enforces the rate limit for the link from the zone from,
// and the number of live nodes in this zone.
func (b *Blobs) rateLimiterNode(from string) (id string, live int64) {
	pair := digest.FromString(from + " " + b.zone)
	for _, n := range b.members.Ring().Gateway(pair, b.zone) {
		if n.Down && n.ID != b.id {
			continue
		}
		live++
		if id == "" {
			id = n.ID
		}
	}
	if id == "" {
		return b.id, 1
	}
	return id, live
}

// waitForAllowance waits until up to n bytes may be received from a zone, and returns how many.
// cause and isLowPriority are functions because their values can change during the wait. onWait is
// called after each attempt that was granted nothing.
func (b *Blobs) waitForAllowance(ctx context.Context, from string, cause func() Cause, isLowPriority func() bool, n int64, onWait func()) (int64, error) {
	since := time.Now()
	for {
		got, err := b.tryGetAllowance(ctx, allowanceRequest{From: from, Cause: cause(), Bytes: n, Waited: time.Since(since), Yields: isLowPriority()})
		if err != nil || got > 0 {
			return got, err
		}
		onWait()
	}
}

// tryGetAllowance makes one attempt to get permission to receive bytes. It asks the zone's limiter node or,
// if that node does not answer, takes from this node's share of the rate. It returns the number of bytes
// granted, or 0 if none were granted in time.
func (b *Blobs) tryGetAllowance(ctx context.Context, req allowanceRequest) (int64, error) {
	link := b.linkLimits.forZone(req.From)
	limiter, live := b.rateLimiterNode(req.From)
	if limiter == b.id {
		return b.grantFromBucket(ctx, link.zoneBucket, req)
	}
	link.mu.Lock()
	isUnlimited := link.rate == 0 && time.Since(link.rateUpdatedAt) < unlimitedTTL
	link.mu.Unlock()
	if isUnlimited && (!req.Yields || link.priority.isZoneKnownIdle()) {
		return req.Bytes, nil
	}
	if !b.shouldSkipLimiter(link, limiter) {
		answer, err := b.askLimiterAndRecord(ctx, link, limiter, req)
		if err == nil || ctx.Err() != nil {
			return answer.Bytes, err
		}
	}
	return b.grantFromBucket(ctx, link.fallbackBucket(live), req)
}

// shouldSkipLimiter reports whether the limiter has recently failed to answer.
func (b *Blobs) shouldSkipLimiter(link *inboundLink, limiter string) bool {
	link.mu.Lock()
	defer link.mu.Unlock()
	return time.Now().Before(link.skipLimiterUntil) || b.isUnresponsive(limiter)
}

// askLimiterAndRecord sends req to the limiter node, and records from its response the rate limit and whether
// the zone has client traffic. A limiter that does not answer is skipped for unresponsiveTTL.
func (b *Blobs) askLimiterAndRecord(ctx context.Context, link *inboundLink, limiter string, req allowanceRequest) (allowanceResponse, error) {
	answer, err := b.sendAllowanceRequest(ctx, limiter, req)
	if ctx.Err() != nil {
		return allowanceResponse{}, context.Cause(ctx)
	}
	link.mu.Lock()
	defer link.mu.Unlock()
	if err != nil {
		link.skipLimiterUntil = time.Now().Add(unresponsiveTTL)
		b.log.Debug("the node that keeps the rate limit does not answer; using this node's share", "node", limiter, "from", req.From, "error", err)
		return allowanceResponse{}, err
	}
	link.rate = answer.Rate
	link.rateUpdatedAt = time.Now()
	link.priority.recordLimiterStatus(answer.Busy)
	return answer, nil
}

// fallbackBucket returns the bucket for this node's equal share of the zone's rate, or nil if there
// is no limit.
func (l *inboundLink) fallbackBucket(liveNodes int64) *linkqueue.Bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rate == 0 {
		return nil
	}
	share := max(1, l.rate/liveNodes)
	if l.fallback == nil {
		l.fallback = linkqueue.NewBucket(share)
	}
	l.fallback.SetRate(share)
	return l.fallback
}

// grantFromBucket takes up to req.Bytes from a bucket; a nil bucket grants everything. If nothing
// becomes available within a short wait, it returns 0, so that a remote requester asks again,
// possibly with another priority, instead of timing out.
func (b *Blobs) grantFromBucket(ctx context.Context, bucket *linkqueue.Bucket, req allowanceRequest) (int64, error) {
	if bucket == nil {
		return req.Bytes, nil
	}
	wait, cancel := context.WithTimeout(ctx, b.timeouts.Answer/4)
	defer cancel()
	n, err := bucket.Take(wait, req.Cause.priority(), time.Now().Add(-req.Waited), req.Bytes)
	if err != nil && ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	return n, nil
}

// sendAllowanceRequest sends req to the limiter, and validates the response.
func (b *Blobs) sendAllowanceRequest(ctx context.Context, limiter string, req allowanceRequest) (allowanceResponse, error) {
	var a allowanceResponse
	if err := b.callPeerJSON(ctx, b.timeouts.Answer, limiter, "/blobs/allowance", req, &a); err != nil {
		return allowanceResponse{}, err
	}
	if a.Bytes < 0 || a.Bytes > req.Bytes || a.Rate < 0 {
		return allowanceResponse{}, oci.ErrUnavailable.Because("impossible answer from a peer")
	}
	return a, nil
}

// serveAllowance handles an allowanceRequest from a node of this zone that considers this node the limiter.
// It waits only briefly for an allowance, and stops waiting if the requester disconnects.
func (b *Blobs) serveAllowance(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxMessageSize))
	if err != nil {
		return oci.ErrSizeInvalid.Wrap(err)
	}
	var req allowanceRequest
	if err := json.Unmarshal(body, &req); err != nil || req.Bytes <= 0 || req.Cause.priority() < 0 || req.Waited < 0 || req.Came < 0 {
		return oci.ErrUnsupported.Because("the request for an allowance cannot be parsed")
	}
	if asker, known := b.members.Ring().Node(peer.Caller(r.Context())); !known || asker.Zone != b.zone || req.From == b.zone || !b.isKnownZone(req.From) {
		return oci.ErrUnsupported.Because("this node does not limit the rate from zone %.40q", req.From)
	}
	select {
	case b.linkLimits.requestSlots <- struct{}{}:
		defer func() { <-b.linkLimits.requestSlots }()
	default:
		return oci.ErrUnavailable.Because("too many nodes wait for the rate limit")
	}
	link := b.linkLimits.forZone(req.From)
	if req.Came > 0 {
		link.priority.recordClientBytes(req.Came)
		return b.writeJSON(w, allowanceResponse{Rate: b.linkLimits.perSecond, Busy: true})
	}
	if req.Yields {
		req.Bytes = b.grantLowPriority(r.Context(), link, req.Bytes)
		if req.Bytes == 0 {
			return b.writeJSON(w, allowanceResponse{Rate: b.linkLimits.perSecond, Busy: true})
		}
	}
	n, err := b.grantFromBucket(r.Context(), link.zoneBucket, req)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	return b.writeJSON(w, allowanceResponse{Bytes: n, Rate: b.linkLimits.perSecond, Busy: req.Yields && link.priority.hasClientTraffic()})
}

// crossZoneBody is a rate-limited body from another zone. After each read it waits for an allowance
// that covers the bytes just read, so that flow control keeps the following bytes at the sender.
type crossZoneBody struct {
	body              io.ReadCloser
	b                 *Blobs
	ctx               context.Context
	cancel            context.CancelFunc
	from              string
	cause             func() Cause
	isLowPriorityPush bool        // the body belongs to a push that does not wait for it
	remaining         int64       // bytes still expected; negative if unknown
	firstRead         time.Time   // when the first Read returned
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
	link := c.b.linkLimits.forZone(c.from)
	n, err := c.body.Read(p[:min(int64(len(p)), link.maxReadSize())])
	now := time.Now()
	if c.firstRead.IsZero() {
		c.firstRead = now
	}
	if !c.isDelta { // a delta piles up in buffers while this node computes, which would distort the speed
		link.speed.recordBytes(int64(n), now, now.Sub(c.firstRead) >= speedProbeInterval && c.cause() == CausePull)
	}
	c.b.traffic.counter(c.from, c.b.zone, c.cause()).Add(int64(n))
	if !c.isLowPriority() {
		c.b.reportClientBytes(c.ctx, c.from, n)
	}
	c.credit -= int64(n)
	c.remaining -= int64(n)
	if waitErr := c.waitForCredit(); waitErr != nil && err == nil {
		err = waitErr
	}
	return n, err
}

// isLowPriority reports whether the body must give way to client traffic.
func (c *crossZoneBody) isLowPriority() bool {
	cause := c.cause()
	return cause.priority() > 0 || (c.isLowPriorityPush && cause == CausePush)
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
			if want, err = c.b.linkLimits.forZone(c.from).priority.waitForCredit(c.ctx, want, onWait); err != nil {
				return err
			}
		}
		got, err := c.b.waitForAllowance(c.ctx, c.from, c.cause, c.isLowPriority, want, onWait)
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
	if c.keepAlive != nil && time.Since(c.lastKeepAlive) >= c.b.timeouts.Stall/4 {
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

func (c *crossZoneBody) linkState() (crosses, held bool) { return true, c.isThrottled.Load() }

// limitResponseBody applies the zone's rate limit to a response body from node, if that is in
// another zone. remaining is the body's length. onThrottled is called periodically while the body is
// throttled.
func (b *Blobs) limitResponseBody(ctx context.Context, body io.ReadCloser, node string, remaining int64, cause func() Cause, onThrottled func()) sourceBody {
	zone, other := b.remoteZoneOf(node)
	if !other {
		return sameZoneBody{body}
	}
	ctx, cancel := context.WithCancel(ctx)
	return &crossZoneBody{body: body, b: b, ctx: ctx, cancel: cancel, from: zone, cause: cause, remaining: remaining, onThrottled: onThrottled}
}

// limitRequestBody applies the zone's rate limit to the body of r, if the sender is in another zone.
// While the body is throttled, and until it is closed, the sender gets "102 Processing" (RFC 2518,
// section 10.1).
func (b *Blobs) limitRequestBody(w http.ResponseWriter, r *http.Request, body io.ReadCloser, cause func() Cause) sourceBody {
	zone, _, ok := b.remoteZoneAndCause(r)
	if !ok {
		return sameZoneBody{body}
	}
	ctx, cancel := context.WithCancel(r.Context())
	return &crossZoneBody{
		body: body, b: b, ctx: ctx, cancel: cancel, from: zone, cause: cause, remaining: r.ContentLength, onThrottled: func() {},
		isLowPriorityPush: r.Header.Get(lowPriorityHeader) != "",
		keepAlive:         func() { w.WriteHeader(http.StatusProcessing) }, lastKeepAlive: time.Now(),
	}
}
