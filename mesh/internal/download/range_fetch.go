package download

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

const (
	// maxRangeFetches limits the ranges that a node fetches for clients at once, for each of the two kinds of read.
	// Each takes a connection and about 200 KiB. Further ones wait.
	maxRangeFetches = 128
	// maxBackgroundFetches is the same for background work. It leaves most connections to an upstream for clients.
	maxBackgroundFetches = 8
	rangeBufferSize      = 32 << 10
)

func newRangeSlots() map[schedule.Priority]chan struct{} {
	return map[schedule.Priority]chan struct{}{
		schedule.ShortRead:  make(chan struct{}, maxRangeFetches),
		schedule.LongRead:   make(chan struct{}, maxRangeFetches),
		schedule.Background: make(chan struct{}, maxBackgroundFetches),
	}
}

// runFetch copies one range into the download's file, and has the download planned again.
func (f *rangeFetcher) runFetch(ctx context.Context, fetch *schedule.Fetch, route schedule.Route) {
	svc := f.dl.svc
	defer f.wake()
	defer fetch.Finish()
	// A request to a growing copy may wait for a fetch there. If it held a slot, two nodes could block each other.
	if slots := svc.rangeSlots[fetch.Priority]; route.MaySplit || route.Source == peers.UpstreamID {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-ctx.Done():
			return
		}
	}
	if err := f.copyRange(ctx, fetch, route); err != nil && ctx.Err() == nil {
		svc.self.Log.Debug("a source does not send a part of a blob", "node", fetch.Source, "digest", f.dl.digest, "offset", fetch.Start, "error", err)
	}
}

func (f *rangeFetcher) copyRange(ctx context.Context, fetch *schedule.Fetch, route schedule.Route) error {
	svc := f.dl.svc
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	body, err := f.openRange(ctx, fetch, route)
	if err != nil {
		return err
	}
	defer body.Close()
	var reads atomic.Int64
	svc.self.Tasks.Start(ctx, func(context.Context) { f.cancelIfSilent(ctx, cancel, fetch, body, &reads) })
	var from io.Reader = body
	if fetch.Priority == schedule.Background {
		from = throttledReader{ctx, body, svc.repairLimiter, new(atomic.Bool)}
	}
	meter := svc.history.Link(route.Zone)
	buf := make([]byte, min(rangeBufferSize, fetch.Len()))
	for off := fetch.Start; off < fetch.End; {
		n, err := from.Read(buf[:min(int64(len(buf)), fetch.End-off)])
		if n > 0 {
			if reads.Add(1) == 1 {
				f.recordSender(fetch.Source)
			}
			if err := f.copy.WriteAt(ctx, buf[:n], off); err != nil {
				return err
			}
			meter.Count(n)
			fetch.Advance(n)
			backoff.Wake(f.progressed)
		}
		off += int64(n)
		if err != nil && off < fetch.End {
			return err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failedRoutes = 0
	return nil
}

func (f *rangeFetcher) recordSender(node string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.senders[node] = true
}

// cancelIfSilent watches a fetch until ctx ends, and cancels it once reads has stood still for too long. The limits
// are those of a stream, see isSilenceExpected.
func (f *rangeFetcher) cancelIfSilent(ctx context.Context, cancel func(), fetch *schedule.Fetch, body link.Body, reads *atomic.Int64) {
	svc := f.dl.svc
	timeout := svc.self.Timeouts.Stall
	if _, isRemote := svc.self.RemoteZoneOf(fetch.Source); isRemote {
		timeout = svc.self.Timeouts.Link
	} else if fetch.Priority == schedule.Background {
		timeout = svc.self.Timeouts.Persist
	}
	tick := time.NewTicker(2 * schedule.StepInterval)
	defer tick.Stop()
	for seen, since := int64(0), time.Now(); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
		_, isHeld := body.LinkState()
		if isHeld {
			f.isThrottled.Store(true)
		}
		switch n, silence := reads.Load(), time.Since(since); {
		case n > seen || isHeld:
			seen = n
			since = time.Now()
		case silence > timeout, silence > svc.self.Timeouts.Answer && fetch.Source != peers.UpstreamID && svc.self.Members.Down(fetch.Source):
			cancel()
		}
	}
}

// openRange sends the request of a fetch. Only the source that the download chose may answer from a growing copy.
func (f *rangeFetcher) openRange(ctx context.Context, fetch *schedule.Fetch, route schedule.Route) (link.Body, error) {
	svc := f.dl.svc
	isChosen := fetch.Source == route.Source
	q := blobRequest{
		node: fetch.Source, digest: f.dl.digest, off: fetch.Start, end: fetch.End, cause: link.CausePull,
		mayBeAhead: isChosen, durableOnly: !isChosen, partial: fetch.Priority,
	}
	if fetch.Priority == schedule.Background {
		q.isRepair, q.cause = true, f.dl.backgroundCause()
	}
	if f.dl.CurrentCause() == link.CausePush {
		q.cause = link.CausePush
	}
	if route.BucketReader != "" {
		q.node = route.BucketReader
		body, _, err := svc.requestObject(ctx, q, func() link.Cause { return q.cause })
		return body, err
	}
	if q.node == peers.UpstreamID {
		return svc.requestUpstreamRange(ctx, q)
	}
	body, size, err := svc.requestBlob(ctx, http.MethodGet, q)
	if err != nil {
		return nil, err
	}
	if size != f.size {
		_ = body.Close()
		return nil, fmt.Errorf("it has %d bytes there and %d elsewhere", size, f.size)
	}
	return svc.links.LimitResponseBody(ctx, body, q.node, fetch.Len(), func() link.Cause { return q.cause }, func() {}), nil
}

// fetchUpstreamRange requests the bytes from q.off to q.end from the upstream.
func (svc *Service) fetchUpstreamRange(ctx context.Context, q blobRequest) (io.ReadCloser, error) {
	if q.isRepair {
		return svc.upstreams.FetchRangeInBackground(ctx, q.digest, q.off, q.end)
	}
	return svc.upstreams.FetchRange(ctx, q.digest, q.off, q.end)
}

// requestUpstreamRange is fetchUpstreamRange within the zone's rate limit.
func (svc *Service) requestUpstreamRange(ctx context.Context, q blobRequest) (link.Body, error) {
	body, err := svc.fetchUpstreamRange(ctx, q)
	if err != nil {
		return nil, err
	}
	return svc.links.LimitUpstreamBody(ctx, body, q.end-q.off, func() link.Cause { return q.cause }, false), nil
}

// openAheadForPeer opens the growing copy of a blob for a node that requests a range which the copy may lack. It
// refuses where the two could end up waiting for each other.
func (svc *Service) openAheadForPeer(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, bool) {
	if !q.mayBeAhead {
		return nil, 0, false
	}
	if f := svc.demands.summarize(q.digest).fetcher; f != nil && (f.isFedBy(peer.Caller(ctx)) || (f.isSeekingSource() && !f.isFedBy(peers.UpstreamID))) {
		return nil, 0, false
	}
	return svc.local.Follow(ctx, q.digest, -1)
}
