package link

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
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
func (l *Links) rateLimiterNode(from string) (id string, live int64) {
	pair := digest.FromString(from + " " + l.self.Zone)
	for _, n := range l.self.Members.Ring().Gateway(pair, l.self.Zone) {
		if n.Down && n.ID != l.self.ID {
			continue
		}
		live++
		if id == "" {
			id = n.ID
		}
	}
	if id == "" {
		return l.self.ID, 1
	}
	return id, live
}

// waitForAllowance waits until up to n bytes may be received from a zone, and returns how many.
// cause and isLowPriority are functions because their values can change during the wait. onWait is
// called after each attempt that was granted nothing.
func (l *Links) waitForAllowance(
	ctx context.Context, from string, cause func() Cause, isLowPriority func() bool, n int64, onWait func(),
) (int64, error) {
	since := time.Now()
	for {
		got, err := l.tryGetAllowance(ctx, allowanceRequest{From: from, Cause: cause(), Bytes: n,
			Waited: time.Since(since), Yields: isLowPriority()})
		if err != nil || got > 0 {
			return got, err
		}
		onWait()
	}
}

// tryGetAllowance makes one attempt to get permission to receive bytes. It asks the zone's limiter node or,
// if that node does not answer, takes from this node's share of the rate. It returns the number of bytes
// granted, or 0 if none were granted in time.
func (l *Links) tryGetAllowance(ctx context.Context, req allowanceRequest) (int64, error) {
	link := l.forZone(req.From)
	limiter, live := l.rateLimiterNode(req.From)
	if limiter == l.self.ID {
		return l.grantFromBucket(ctx, link.zoneBucket, req)
	}
	link.mu.Lock()
	isUnlimited := link.rate == 0 && time.Since(link.rateUpdatedAt) < unlimitedTTL
	link.mu.Unlock()
	if isUnlimited && (!req.Yields || link.priority.isZoneKnownIdle()) {
		return req.Bytes, nil
	}
	if !l.shouldSkipLimiter(link, limiter) {
		answer, err := l.askLimiterAndRecord(ctx, link, limiter, req)
		if err == nil || ctx.Err() != nil {
			return answer.Bytes, err
		}
	}
	return l.grantFromBucket(ctx, link.fallbackBucket(live), req)
}

// shouldSkipLimiter reports whether the limiter has recently failed to answer.
func (l *Links) shouldSkipLimiter(link *inboundLink, limiter string) bool {
	link.mu.Lock()
	defer link.mu.Unlock()
	return time.Now().Before(link.skipLimiterUntil) || l.peers.IsSilentNeighbour(limiter)
}

// askLimiterAndRecord sends req to the limiter node, and records from its response the rate limit and whether
// the zone has client traffic. A limiter that does not answer is skipped for peers.UnresponsiveTTL.
func (l *Links) askLimiterAndRecord(
	ctx context.Context, link *inboundLink, limiter string, req allowanceRequest,
) (allowanceResponse, error) {
	answer, err := l.sendAllowanceRequest(ctx, limiter, req)
	if ctx.Err() != nil {
		return allowanceResponse{}, context.Cause(ctx)
	}
	link.mu.Lock()
	defer link.mu.Unlock()
	if err != nil {
		link.skipLimiterUntil = time.Now().Add(peers.UnresponsiveTTL)
		l.self.Log.Debug("the node that keeps the rate limit does not answer; using this node's share",
			"node", limiter, "from", req.From, "error", err)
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
func (l *Links) grantFromBucket(ctx context.Context, bucket *linkqueue.Bucket, req allowanceRequest) (int64, error) {
	if bucket == nil {
		return req.Bytes, nil
	}
	wait, cancel := context.WithTimeout(ctx, l.self.Timeouts.Answer/4)
	defer cancel()
	n, err := bucket.Take(wait, req.Cause.priority(), time.Now().Add(-req.Waited), req.Bytes)
	if err != nil && ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	return n, nil
}

// sendAllowanceRequest sends req to the limiter, and validates the response.
func (l *Links) sendAllowanceRequest(ctx context.Context, limiter string, req allowanceRequest) (allowanceResponse, error) {
	var a allowanceResponse
	if err := l.peers.CallJSON(ctx, l.self.Timeouts.Answer, limiter, "/blobs/allowance", req, &a); err != nil {
		return allowanceResponse{}, err
	}
	if a.Bytes < 0 || a.Bytes > req.Bytes || a.Rate < 0 {
		return allowanceResponse{}, oci.ErrUnavailable.Because("impossible answer from a peer")
	}
	return a, nil
}

// ServeAllowance handles an allowanceRequest from a node of this zone that considers this node the limiter.
// It waits only briefly for an allowance, and stops waiting if the requester disconnects.
func (l *Links) ServeAllowance(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, peers.MaxMessageSize))
	if err != nil {
		return oci.ErrSizeInvalid.Wrap(err)
	}
	var req allowanceRequest
	if err := json.Unmarshal(body, &req); err != nil || req.Bytes <= 0 || req.Cause.priority() < 0 || req.Waited < 0 || req.Came < 0 {
		return oci.ErrUnsupported.Because("the request for an allowance cannot be parsed")
	}
	asker, known := l.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !known || asker.Zone != l.self.Zone || req.From == l.self.Zone || !l.self.IsKnownZone(req.From) {
		return oci.ErrUnsupported.Because("this node does not limit the rate from zone %.40q", req.From)
	}
	select {
	case l.requestSlots <- struct{}{}:
		defer func() { <-l.requestSlots }()
	default:
		return oci.ErrUnavailable.Because("too many nodes wait for the rate limit")
	}
	link := l.forZone(req.From)
	if req.Came > 0 {
		link.priority.recordClientBytes(req.Came)
		return peers.WriteJSON(w, allowanceResponse{Rate: l.perSecond, Busy: true})
	}
	if req.Yields {
		req.Bytes = l.grantLowPriority(r.Context(), link, req.Bytes)
		if req.Bytes == 0 {
			return peers.WriteJSON(w, allowanceResponse{Rate: l.perSecond, Busy: true})
		}
	}
	n, err := l.grantFromBucket(r.Context(), link.zoneBucket, req)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	return peers.WriteJSON(w, allowanceResponse{Bytes: n, Rate: l.perSecond, Busy: req.Yields && link.priority.hasClientTraffic()})
}
