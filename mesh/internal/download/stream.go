package download

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// The store hashes a download from its start, through one body after another. For a large blob, a body is one of:
//
//   - a stream from a source, which ends where the plan says (limitedStream);
//   - a probe: a stream of one byte, by which a download that needs only ranges finds a source and the blob's size;
//   - the bytes that fetches of ranges have written (presentBody).

// maxFailedRoutes is how many sources in a row may fail to send a range before the download asks for a stream.
const maxFailedRoutes = 3

// sourceInfo is what a response reveals about its sender.
type sourceInfo struct {
	isComplete    bool // it has the whole blob, and may be asked over several connections
	refusesRanges bool
	latency       time.Duration
	bucketReader  string // see schedule.Route.BucketReader
}

// describeRoute returns the route of a download that has chosen node. While any node is a suspect, all bytes come from
// one, so that another mismatch names it.
func (dl *download) describeRoute(node string, info sourceInfo, resp deltas.Response) schedule.Route {
	svc := dl.svc
	if dl.isImport() {
		node = peers.UpstreamID // a member with a partial copy is waiting for this node
	}
	route := schedule.Route{Source: node, Latency: info.latency, RefusesRanges: info.refusesRanges, BucketReader: info.bucketReader}
	route.Zone, route.IsRemote = svc.self.RemoteZoneOf(node)
	route.IsLimited = route.IsRemote && svc.links.IsLimited(route.Zone)
	if len(svc.suspects.forBlob(dl.digest)) > 0 {
		return route
	}
	route.MaySplit = info.isComplete && resp.Result != deltas.ResultProbing
	r := svc.self.Members.Ring()
	for _, s := range r.Sources(dl.digest, svc.self.ID, svc.self.Zone) {
		if len(route.Holders) < r.Replicas() && s.ID != node && !dl.denied[s.ID] && svc.isUsableSource(s.ID, route.Zone) {
			route.Holders = append(route.Holders, s.ID)
		}
	}
	if !route.IsRemote && route.MaySplit && dl.kind != forPush {
		route.Fallback, route.FallbackLatency = dl.chooseFallback()
	}
	return route
}

// scheduleStream makes body, the response to q, the stream of the download's plan. It returns body unchanged if the
// download needs no plan.
func (dl *download) scheduleStream(ctx context.Context, body link.Body, q blobRequest, info sourceInfo, resp deltas.Response) link.Body {
	if dl.size <= smallBlobSize || !dl.storesCopy() {
		return body
	}
	route := dl.describeRoute(q.node, info, resp)
	f := dl.fetcher.Load()
	if f == nil {
		f = newRangeFetcher(ctx, dl, route)
		if f == nil {
			return body
		}
		dl.fetcher.Store(f)
	}
	dl.noDeltaResult = resp.Result
	if resp.Result == deltas.ResultProbing {
		dl.noDeltaResult = deltas.ResultFastLink // on a slow link, a delta would have replaced this stream
	}
	s := &limitedStream{Body: body, fetcher: f, link: dl.svc.history.Link(route.Zone)}
	s.off.Store(q.off)
	s.end.Store(dl.size)
	f.mu.Lock()
	defer f.mu.Unlock()
	route.RefusesRanges = route.RefusesRanges || (q.partial == schedule.Unwanted && f.failedRoutes >= maxFailedRoutes)
	f.route = route
	f.plan = schedule.Plan{}
	dl.lastStream = s
	f.scheduler.SetRoute(route)
	switch {
	case q.partial != schedule.Unwanted:
		f.kind = schedule.OpeningStream
		f.mayUseDelta = f.mayUseDelta && route.BucketReader == ""
		s.end.Store(q.end)
	case resp.IsDelta():
		f.kind = schedule.DeltaStream
		f.stream = s
		f.mayUseDelta = true
	case q.end > 0: // a sample of the link's speed, which decides about a delta
		f.kind = schedule.OpeningStream
		f.mayUseDelta = true
	default:
		f.kind = schedule.PlainStream
		f.stream = s
		f.mayUseDelta = false
	}
	return s
}

// errStreamEnd ends a body whose next bytes are fetched as ranges, or are not wanted now.
var errStreamEnd = errors.New("the next bytes are fetched as ranges")

// limitedStream is a stream that ends where the plan says.
type limitedStream struct {
	link.Body
	fetcher   *rangeFetcher
	link      *schedule.Link
	off, end  atomic.Int64
	isStopped atomic.Bool // it has reached its end, so its source has not failed
}

// setEnd moves the end of the stream. If the stream is there already, a pending Read returns.
func (s *limitedStream) setEnd(end int64) {
	s.end.Store(end)
	if off := s.off.Load(); end <= off && off < s.fetcher.size && !s.isStopped.Swap(true) {
		_ = s.Body.Close()
	}
}

// Read implements io.Reader.
func (s *limitedStream) Read(p []byte) (n int, err error) {
	s.fetcher.start()
	if left := s.end.Load() - s.off.Load(); left > 0 {
		n, err = s.Body.Read(p[:min(int64(len(p)), left)])
		s.link.Count(n)
	}
	if off := s.off.Add(int64(n)); off >= s.end.Load() && off < s.fetcher.size {
		s.isStopped.Store(true)
		err = errStreamEnd
	}
	return n, err
}

// continueWithRanges returns the download's next body if that comes from fetched ranges. If it returns nil, the caller
// must open a source, and dl.requestEnd says whether for a probe.
func (dl *download) continueWithRanges(ctx context.Context, off int64) (io.ReadCloser, error) {
	f := dl.fetcher.Load()
	if f == nil {
		return nil, nil
	}
	f.mu.Lock()
	if f.plan.NeedsSource {
		f.failedRoutes++
	}
	plan := f.plan
	route := f.route
	endErr := f.endErr
	mayProbe := f.failedRoutes < maxFailedRoutes
	f.kind = schedule.OpeningStream
	f.stream = nil
	f.mu.Unlock()
	last := dl.lastStream
	dl.lastStream = nil
	switch {
	case endErr != nil:
		return nil, endErr
	case last != nil && !last.isStopped.Load(): // it has failed, or has made way for a delta or a better source
	case last == nil && plan.StreamEnd > off:
		if plan.ResumesStream || dl.hasDeltaBase(ctx, route, off) {
			return nil, nil
		}
		return dl.openPresentBytes(ctx, f, route.Source, off), nil
	case last != nil:
		clear(dl.tried) // the source has not failed, so it may be asked again
		return dl.openPresentBytes(ctx, f, route.Source, off), nil
	default:
		dl.tried[route.Source] = true
	}
	if (last == nil && mayProbe) || dl.requestEnd > 0 {
		dl.requestEnd = off + 1
	}
	return nil, nil
}

// hasDeltaBase reports whether a stream from off could be a delta. If not, no plan asks for that again.
func (dl *download) hasDeltaBase(ctx context.Context, route schedule.Route, off int64) bool {
	if route.Source != peers.UpstreamID || dl.svc.upstreams.GivesDeltas(ctx, dl.digest) {
		dl.refreshLinkAssumptions()
		bases, _, reason := dl.deltaBases(ctx, route.Zone, route.Source, off)
		dl.noDeltaResult = reason
		if len(bases) > 0 {
			return true
		}
	}
	f := dl.fetcher.Load()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mayUseDelta = false
	return false
}

// openPresentBytes returns a presentBody at off. Status and the zone head see it as a stream from source.
func (dl *download) openPresentBytes(ctx context.Context, f *rangeFetcher, source string, off int64) io.ReadCloser {
	dl.requestEnd = 0
	dl.publish(ctx, off)
	dl.setReferralsEnabled(false)
	body := &presentBody{fetcher: f, off: off, closed: make(chan struct{})}
	src := dl.trackSource(dl.countAsWholeLayer(body, source, dl.noDeltaResult), source)
	dl.position.forgetSource()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.kind = schedule.NoStream
	f.plan = schedule.Plan{}
	f.wake()
	return src
}

// presentBody reads what fetches of ranges have written. At a gap it waits, unless the plan needs a source.
type presentBody struct {
	fetcher  *rangeFetcher
	off      int64
	closed   chan struct{}
	isClosed atomic.Bool
}

// LinkState implements link.Body. The body is always held, because each fetch has its own timeout.
func (*presentBody) LinkState() (crosses, held bool) { return true, true }

// Read implements io.Reader.
func (b *presentBody) Read(p []byte) (int, error) {
	for f := b.fetcher; len(p) > 0; {
		if n, err := f.copy.ReadPresent(p, b.off); n > 0 || err != nil {
			b.off += int64(n)
			return n, err
		}
		f.mu.Lock()
		isOver := f.endErr != nil || f.plan.NeedsSource || f.plan.StreamEnd > b.off
		f.mu.Unlock()
		if isOver {
			return 0, io.EOF
		}
		select {
		case <-f.progressed:
		case <-b.closed:
			return 0, fs.ErrClosed
		}
	}
	return 0, nil
}

// Close implements io.Closer. It unblocks a pending Read.
func (b *presentBody) Close() error {
	if !b.isClosed.Swap(true) {
		close(b.closed)
	}
	return nil
}
