package download

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// heartbeatInterval is how often a download that receives nothing reports to the zone head that it
// is alive.
const heartbeatInterval = 2 * line.StepEvery

// sourceStream is the part of a download that comes from one source. It tracks the progress and
// reports it to the zone head.
type sourceStream struct {
	link.Body
	dl       *download
	node     string
	size     int64        // size of the whole blob
	lastRead atomic.Int64 // when bytes last arrived, in nanoseconds since the node started

	isRemote       bool // the source is in another zone, or is an upstream
	meter          linkqueue.Meter
	hasDelivered   atomic.Bool // a Read has returned bytes
	heartbeatTimer *time.Timer
}

// trackSource wraps body, which node sends, in a sourceStream and makes it the download's current
// stream.
func (dl *download) trackSource(body link.Body, node string) *sourceStream {
	_, isRemote := dl.svc.self.RemoteZoneOf(node)
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	src := &sourceStream{Body: body, dl: dl, node: node, size: dl.size, isRemote: isRemote}
	dl.position.stream = src
	dl.position.source = node
	src.lastRead.Store(int64(time.Since(dl.svc.started)))
	dl.svc.inbound.add(src)
	src.heartbeatTimer = time.AfterFunc(heartbeatInterval, src.heartbeat)
	return src
}

// heartbeat runs periodically until the stream is closed. While no bytes arrive, it sends progress reports to
// the zone head, either to say that a remote source is still alive or to learn whether to keep waiting for a
// neighbour. It also checks that the zone of a stalled source still answers.
func (src *sourceStream) heartbeat() {
	p := &src.dl.position
	p.mu.Lock()
	current := p.stream == src
	if current {
		src.heartbeatTimer.Reset(heartbeatInterval)
	}
	p.mu.Unlock()
	if crosses, _ := src.LinkState(); current && src.idleTime() >= heartbeatInterval && (!crosses || src.isIdleButAlive()) {
		src.dl.reportProgressAsync(false)
	}
	if current && src.isStalled() {
		// The store then calls Next, which opens another source.
		src.dl.abandonIfZoneIsSilent(src.node, src.isStalled, func() { _ = src.Body.Close() })
	}
}

// isStalled reports whether the stream is open, and has delivered nothing for link.SilenceProbeDelay.
func (src *sourceStream) isStalled() bool {
	p := &src.dl.position
	p.mu.Lock()
	isCurrent := p.stream == src
	p.mu.Unlock()
	return isCurrent && src.idleTime() >= link.SilenceProbeDelay
}

// idleTime returns how long ago the last bytes arrived.
func (src *sourceStream) idleTime() time.Duration {
	return time.Since(src.dl.svc.started) - time.Duration(src.lastRead.Load())
}

// isIdleButAlive reports whether a source outside the zone sends nothing although it is alive,
// because it is computing a delta or is throttled. src may be nil.
func (src *sourceStream) isIdleButAlive() bool {
	if src == nil || src.idleTime() < heartbeatInterval {
		return false
	}
	_, held := src.LinkState()
	return held
}

func (src *sourceStream) Read(p []byte) (int, error) {
	n, err := src.Body.Read(p)
	if n > 0 {
		now := time.Now()
		src.lastRead.Store(int64(now.Sub(src.dl.svc.started)))
		src.hasDelivered.Store(true)
		src.meter.Add(n, now)
		src.dl.svc.inbound.all.Add(n, now)
		src.dl.svc.inbound.total.Add(int64(n))
		if src.isRemote {
			src.dl.svc.inbound.remote.Add(n, now)
		}
		src.dl.contributors[src.node] = true
		src.dl.position.offset.Add(int64(n))
		src.dl.reportProgressAsync(false)
	}
	return n, err
}

// Close implements io.Closer. The reader calls it exactly once, even if a switch of source has
// already closed the underlying body.
func (src *sourceStream) Close() error {
	if src.hasDelivered.Load() {
		src.dl.position.lastDelivery.Store(new(time.Now().Add(-src.idleTime())))
	}
	src.dl.svc.inbound.remove(src)
	src.heartbeatTimer.Stop()
	src.dl.position.mu.Lock()
	src.dl.position.stream = nil
	src.dl.position.mu.Unlock()
	if src.dl.size > smallBlobSize && src.dl.size == src.dl.position.offset.Load() {
		src.dl.reportProgressAsync(true)
	}
	src.dl.unregister()
	return src.Body.Close()
}

// Held implements Sender for the current stream.
func (dl *download) Held() bool {
	dl.position.mu.Lock()
	src := dl.position.stream
	dl.position.mu.Unlock()
	return src != nil && src.isSilenceExpected()
}

// isSilenceExpected reports whether the download should keep waiting for a source that sends
// nothing. It should if the body is throttled (see package link), or if FetchState.IsLinkAlive says so.
// Otherwise, unless the source is down, it waits:
//
//   - for a source in another zone, up to Patience.Link: the link may be slow, and another source
//     would share it and need a new connection;
//   - as long for a planned neighbour that is sending other layers, because TCP shares a full link unevenly;
//   - for a neighbour while a client waits, as long as the zone head says that no node in the zone
//     has more;
//   - for a neighbour in the background, up to Patience.Persist: the neighbour may be throttled, and
//     asking elsewhere would send the blob over a link again.
func (src *sourceStream) isSilenceExpected() bool {
	svc := src.dl.svc
	crosses, held := src.LinkState()
	if held || (src.node == peers.UpstreamID && svc.upstreams.DescribeFetch(src.dl.digest).IsLinkAlive) {
		return true
	}
	silent := src.idleTime()
	timeout := svc.self.Timeouts.Persist
	switch {
	case crosses, src.dl.steering.is(byPlan) && svc.inbound.isReceivingFrom(src.node):
		timeout = svc.self.Timeouts.Link
	case src.dl.CurrentCause() == link.CausePull:
		src.dl.position.mu.Lock()
		silent = time.Since(src.dl.position.lastToldToStay)
		timeout = svc.self.Timeouts.Answer
		src.dl.position.mu.Unlock()
	}
	return silent < timeout && !svc.self.Members.Down(src.node)
}

// idleTimeoutReader is a response body that cancels its request if a Read blocks for longer than
// timeout.
type idleTimeoutReader struct {
	io.ReadCloser
	timeout time.Duration
	cancel  context.CancelFunc // cancels the request's context
}

// Read implements io.Reader.
func (r idleTimeoutReader) Read(p []byte) (int, error) {
	return outbound.IdleReader{Body: r.ReadCloser, Timeout: r.timeout, Abort: r.cancel}.Read(p)
}

// Close implements io.Closer.
func (r idleTimeoutReader) Close() error {
	defer r.cancel()
	return r.ReadCloser.Close()
}
