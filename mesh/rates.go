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
)

const (
	// maxAllowance is how many bytes a body is allowed at once where no rate is
	// set, until it looks again whether one is.
	maxAllowance = 16 << 20
	// unlimitedTTL is how long a node relies on there being no rate.
	unlimitedTTL = 10 * time.Second
	// maxAllowanceRequests bounds the requests for an allowance that wait here. Each is of a
	// body that some node reads.
	maxAllowanceRequests = 4096
)

// linkLimits is the limits of what comes into this zone, one for each other zone.
// One node of the zone, the rate limiter of the pair, has the bucket from which all nodes
// of the zone take their allowances, so that the limit holds for all of them
// together. The limiter's setting is what counts. A node to which it gives no
// answer goes on with its share of the rate.
type linkLimits struct {
	perSecond    int64         // this node's setting; 0 is no limit
	requestSlots chan struct{} // a token for each request that waits

	mu     sync.Mutex
	byZone map[string]*inboundLink // by the zone that they come from
}

func newLinkLimits(perSecond int64) linkLimits {
	return linkLimits{perSecond: perSecond, requestSlots: make(chan struct{}, maxAllowanceRequests), byZone: map[string]*inboundLink{}}
}

// inboundLink is what may come into this zone from one other.
type inboundLink struct {
	zoneBucket *priorityBucket // the zone's, for when this node is the limiter
	priority   linkPriority    // with a rate or without
	speed      linkSpeed       // as it was seen

	mu               sync.Mutex
	rate             int64           // as the limiter last said, at first this node's own
	rateUpdatedAt    time.Time       // when it said so
	skipLimiterUntil time.Time       // until then the limiter is not asked
	fallback         *priorityBucket // this node's, for when the limiter gives no answer
}

// forZone returns that of a zone of the mesh.
func (r *linkLimits) forZone(from string) *inboundLink {
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.byZone[from]
	if q == nil {
		q = &inboundLink{rate: r.perSecond}
		if r.perSecond > 0 {
			q.zoneBucket = newPriorityBucket(r.perSecond)
		}
		r.byZone[from] = q
	}
	return q
}

// maxReadSize returns how much is read at once: so little that a node that follows the copy
// sees it grow.
func (q *inboundLink) maxReadSize() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.rate == 0 {
		return maxAllowance
	}
	return grantSize(q.rate)
}

// allowanceRequest is what a node asks of the limiter: to read on.
type allowanceRequest struct {
	From   string        `json:"from"` // the zone where the bytes come from
	Cause  Cause         `json:"cause"`
	Bytes  int64         `json:"bytes"`
	Waited time.Duration `json:"waited"`           // nanoseconds, in requests before this one
	Yields bool          `json:"yields,omitempty"` // to clients of the whole zone, see giveway.go
	Came   int64         `json:"came,omitempty"`   // above 0, it asks for nothing: so many bytes came for clients
}

// allowanceResponse is the limiter's answer.
type allowanceResponse struct {
	Bytes int64 `json:"bytes"`          // that may come in; 0 says to ask again
	Rate  int64 `json:"rate"`           // bytes a second for the zone; 0 is no limit
	Busy  bool  `json:"busy,omitempty"` // clients of the zone wait for bytes
}

// rateLimiterNode returns the node of this zone that keeps the rate of what comes from
// another one, and how many nodes of this zone are alive.
func (b *Blobs) rateLimiterNode(from string) (id string, live int64) {
	pair := digest.FromString(from + " " + b.zone)
	for _, n := range b.members.Ring().Gateway(pair, b.zone) {
		if n.Down && n.ID != b.id {
			continue
		}
		if live++; id == "" {
			id = n.ID
		}
	}
	if id == "" {
		return b.id, 1
	}
	return id, live
}

// waitForAllowance waits until some of n bytes may come from another zone, and returns
// how many. What they are for may change meanwhile, and whether they give way to
// others. held is called now and then.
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

// tryGetAllowance asks once: the limiter, or where that gives no answer the share of
// this node.
func (b *Blobs) tryGetAllowance(ctx context.Context, w allowanceRequest) (int64, error) {
	q := b.linkLimits.forZone(w.From)
	limiter, live := b.rateLimiterNode(w.From)
	if limiter == b.id {
		return b.grantFromBucket(ctx, q.zoneBucket, w)
	}
	q.mu.Lock()
	free := q.rate == 0 && time.Since(q.rateUpdatedAt) < unlimitedTTL
	q.mu.Unlock()
	if free && (!w.Yields || q.priority.isZoneKnownIdle()) {
		return w.Bytes, nil
	}
	if !b.shouldSkipLimiter(q, limiter) {
		answer, err := b.askLimiterAndRecord(ctx, q, limiter, w)
		if err == nil || ctx.Err() != nil {
			return answer.Bytes, err
		}
	}
	return b.grantFromBucket(ctx, q.fallbackBucket(live), w)
}

// shouldSkipLimiter reports whether the limiter is not to be asked now.
func (b *Blobs) shouldSkipLimiter(q *inboundLink, limiter string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return time.Now().Before(q.skipLimiterUntil) || b.isUnresponsive(limiter)
}

// askLimiterAndRecord asks the limiter, and remembers what it says; one that gives no answer is
// not asked for a while.
func (b *Blobs) askLimiterAndRecord(ctx context.Context, q *inboundLink, limiter string, w allowanceRequest) (allowanceResponse, error) {
	answer, err := b.sendAllowanceRequest(ctx, limiter, w)
	if ctx.Err() != nil {
		return allowanceResponse{}, context.Cause(ctx)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if err != nil {
		q.skipLimiterUntil = time.Now().Add(unresponsiveTTL)
		b.log.Debug("the node that keeps the rate limit does not answer; using this node's share", "node", limiter, "from", w.From, "error", err)
		return allowanceResponse{}, err
	}
	q.rate, q.rateUpdatedAt = answer.Rate, time.Now()
	q.priority.recordLimiterStatus(answer.Busy)
	return answer, nil
}

// fallbackBucket returns the bucket of this node alone, one of live nodes; nil where there
// is no limit.
func (q *inboundLink) fallbackBucket(liveNodes int64) *priorityBucket {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.rate == 0 {
		return nil
	}
	share := max(1, q.rate/liveNodes)
	if q.fallback == nil {
		q.fallback = newPriorityBucket(share)
	}
	q.fallback.setRate(share)
	return q.fallback
}

// grantFromBucket takes from a bucket what w asks for, waiting no longer than a node that
// asks would: by then the wish may be another one.
func (b *Blobs) grantFromBucket(ctx context.Context, from *priorityBucket, w allowanceRequest) (int64, error) {
	if from == nil {
		return w.Bytes, nil
	}
	wait, cancel := context.WithTimeout(ctx, b.timeouts.Answer/4)
	defer cancel()
	n, err := from.take(wait, w.Cause.priority(), time.Now().Add(-w.Waited), w.Bytes)
	if err != nil && ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	return n, nil
}

func (b *Blobs) sendAllowanceRequest(ctx context.Context, limiter string, w allowanceRequest) (allowanceResponse, error) {
	var a allowanceResponse
	if err := b.callPeerJSON(ctx, b.timeouts.Answer, limiter, "/blobs/allowance", w, &a); err != nil {
		return allowanceResponse{}, err
	}
	if a.Bytes < 0 || a.Bytes > w.Bytes || a.Rate < 0 {
		return allowanceResponse{}, oci.ErrUnavailable.Because("impossible answer from a peer")
	}
	return a, nil
}

// serveAllowance answers a node of this zone that takes this one for the limiter.
// A request waits for a moment only, and not at all once the asker has gone.
func (b *Blobs) serveAllowance(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxMessageSize))
	if err != nil {
		return oci.ErrSizeInvalid.Wrap(err)
	}
	var req allowanceRequest
	if err := json.Unmarshal(body, &req); err != nil || req.Bytes <= 0 || req.Cause.priority() < 0 || req.Waited < 0 || req.Came < 0 {
		return oci.ErrUnsupported.Because("the request for an allowance cannot be parsed")
	}
	if asker, known := b.members.Ring().Node(callerID(r.Context())); !known || asker.Zone != b.zone || req.From == b.zone || !b.isKnownZone(req.From) {
		return oci.ErrUnsupported.Because("this node does not limit the rate from zone %.40q", req.From)
	}
	select {
	case b.linkLimits.requestSlots <- struct{}{}:
		defer func() { <-b.linkLimits.requestSlots }()
	default:
		return oci.ErrUnavailable.Because("too many nodes wait for the rate limit")
	}
	q := b.linkLimits.forZone(req.From)
	if req.Came > 0 {
		q.priority.recordClientBytes(req.Came)
		return b.writeJSON(w, allowanceResponse{Rate: b.linkLimits.perSecond, Busy: true})
	}
	if req.Yields {
		if req.Bytes = b.grantLowPriority(r.Context(), q, req.Bytes); req.Bytes == 0 {
			return b.writeJSON(w, allowanceResponse{Rate: b.linkLimits.perSecond, Busy: true})
		}
	}
	n, err := b.grantFromBucket(r.Context(), q.zoneBucket, req)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	return b.writeJSON(w, allowanceResponse{Bytes: n, Rate: b.linkLimits.perSecond, Busy: req.Yields && q.priority.hasClientTraffic()})
}

// crossZoneBody is a body that comes from another zone. Its reader waits for an
// allowance for the bytes just read, so that the next ones stay with the sender.
type crossZoneBody struct {
	body              io.ReadCloser
	b                 *Blobs
	ctx               context.Context
	cancel            context.CancelFunc
	from              string
	cause             func() Cause
	isLowPriorityPush bool        // to what clients wait for, though it is a push
	remaining         int64       // to come; below 0 where that is not known
	firstRead         time.Time   // when the first bytes came
	isDelta           bool        // and how long it is nobody knows
	credit            int64       // allowed and not read yet; below 0, read and not allowed yet
	isThrottled       atomic.Bool // it waits for an allowance
	onThrottled       func()      // called now and then while it does

	mu            sync.Mutex
	keepAlive     func() // nil, or tells the sender that this node is alive
	lastKeepAlive time.Time
}

// Read implements io.Reader.
func (c *crossZoneBody) Read(p []byte) (int, error) {
	q := c.b.linkLimits.forZone(c.from)
	n, err := c.body.Read(p[:min(int64(len(p)), q.maxReadSize())])
	now := time.Now()
	if c.firstRead.IsZero() {
		c.firstRead = now
	}
	if !c.isDelta { // of which much may have come while this node computed
		q.speed.recordBytes(int64(n), now, now.Sub(c.firstRead) >= speedProbeInterval && c.cause() == CausePull)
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

// isLowPriority reports whether clients wait for other bytes more than for these.
func (c *crossZoneBody) isLowPriority() bool {
	cause := c.cause()
	return cause.priority() > 0 || c.isLowPriorityPush && cause == CausePush
}

// waitForCredit waits until all that was read is allowed, and some of what comes next.
func (c *crossZoneBody) waitForCredit() error {
	if c.credit >= 0 {
		return nil
	}
	c.isThrottled.Store(true)
	defer c.isThrottled.Store(false)
	for c.credit < 0 {
		want := int64(maxAllowance)
		switch {
		case c.isDelta: // what is allowed and does not come would be lost to others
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

// sendKeepAlive tells the sender, often enough for it not to give this node up.
func (c *crossZoneBody) sendKeepAlive() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.keepAlive != nil && time.Since(c.lastKeepAlive) >= c.b.timeouts.Stall/4 {
		c.lastKeepAlive = time.Now()
		c.keepAlive()
	}
}

// Close implements io.Closer. It frees a Read that waits for an
// allowance, and tells the sender nothing any more.
func (c *crossZoneBody) Close() error {
	c.cancel()
	c.mu.Lock()
	c.keepAlive = nil
	c.mu.Unlock()
	return c.body.Close()
}

func (c *crossZoneBody) linkState() (crosses, held bool) { return true, c.isThrottled.Load() }

// limitResponseBody returns what node sends, held back where that is of another zone. left
// is how many bytes it is. idle is called now and then while it is held back.
func (b *Blobs) limitResponseBody(ctx context.Context, body io.ReadCloser, node string, remaining int64, cause func() Cause, onThrottled func()) sourceBody {
	zone, other := b.remoteZoneOf(node)
	if !other {
		return sameZoneBody{body}
	}
	ctx, cancel := context.WithCancel(ctx)
	return &crossZoneBody{body: body, b: b, ctx: ctx, cancel: cancel, from: zone, cause: cause, remaining: remaining, onThrottled: onThrottled}
}

// limitRequestBody returns body, of the request r, held back where r is of another
// zone. The sender hears that with 102 (Processing, RFC 2518 section 10.1), until
// the body is closed.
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
