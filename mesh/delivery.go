package mesh

import (
	"io"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/line"
)

// heartbeatInterval is how often a download that gets nothing says that it goes on.
const heartbeatInterval = 2 * line.StepEvery

// sourceBody is a body that another node sends. Whatever wraps one says too how it comes,
// or does not compile.
type sourceBody interface {
	io.ReadCloser
	// linkState reports whether the body comes from another zone, and whether a rate
	// holds it back now.
	linkState() (crosses, held bool)
}

// sameZoneBody is a body from a node of this zone.
type sameZoneBody struct{ io.ReadCloser }

func (sameZoneBody) linkState() (crosses, held bool) { return false, false }

// sourceStream is what one node sends of a blob.
type sourceStream struct {
	sourceBody
	dl       *download
	node     string
	size     int64        // of the blob
	lastRead atomic.Int64 // when the last bytes did, in nanoseconds since the start of the node

	isRemote       bool // the node is in another zone, or an upstream
	meter          rateMeter
	heartbeatTimer *time.Timer
}

// trackSource wraps what node sends.
func (dl *download) trackSource(body sourceBody, node string) *sourceStream {
	_, isRemote := dl.b.remoteZoneOf(node)
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	src := &sourceStream{sourceBody: body, dl: dl, node: node, size: dl.size, isRemote: isRemote}
	dl.position.stream, dl.position.source = src, node
	src.lastRead.Store(int64(time.Since(dl.b.started)))
	dl.b.inbound.add(src)
	src.heartbeatTimer = time.AfterFunc(heartbeatInterval, src.heartbeat)
	return src
}

// heartbeat is called again and again until the delivery is closed. Where nothing comes, the
// zone head hears that the source is alive, or says whether a neighbour is waited for.
func (src *sourceStream) heartbeat() {
	p := &src.dl.position
	p.mu.Lock()
	current := p.stream == src
	if current {
		src.heartbeatTimer.Reset(heartbeatInterval)
	}
	p.mu.Unlock()
	if crosses, _ := src.linkState(); current && src.idleTime() >= heartbeatInterval && (!crosses || src.isIdleButAlive()) {
		src.dl.reportProgressAsync(false)
	}
}

// idleTime returns for how long nothing has come.
func (src *sourceStream) idleTime() time.Duration {
	return time.Since(src.dl.b.started) - time.Duration(src.lastRead.Load())
}

// isIdleButAlive reports whether nothing comes from outside the zone though the source is alive: it
// computes, or a rate holds it back.
func (src *sourceStream) isIdleButAlive() bool {
	if src == nil || src.idleTime() < heartbeatInterval {
		return false
	}
	_, held := src.linkState()
	return held
}

func (src *sourceStream) Read(p []byte) (int, error) {
	n, err := src.sourceBody.Read(p)
	if n > 0 {
		now := time.Now()
		src.lastRead.Store(int64(now.Sub(src.dl.b.started)))
		if src.meter.add(n, now); src.isRemote {
			src.dl.b.inbound.remote.add(n, now)
		}
		src.dl.contributors[src.node] = true
		src.dl.position.offset.Add(int64(n))
		src.dl.reportProgressAsync(false)
	}
	return n, err
}

// Close comes once from the reader, also where a move has ended the body.
func (src *sourceStream) Close() error {
	src.dl.b.inbound.remove(src)
	src.heartbeatTimer.Stop()
	src.dl.position.mu.Lock()
	src.dl.position.stream = nil
	src.dl.position.mu.Unlock()
	if src.dl.size > smallBlobSize && src.dl.size == src.dl.position.offset.Load() {
		src.dl.reportProgressAsync(true)
	}
	src.dl.unregister()
	return src.sourceBody.Close()
}

// Held implements Sender, for the delivery that is being read.
func (dl *download) Held() bool {
	dl.position.mu.Lock()
	src := dl.position.stream
	dl.position.mu.Unlock()
	return src != nil && src.isSilenceExpected()
}

// isSilenceExpected reports whether silence is no fault of the node: a rate holds back what
// comes from it, see crossing; or a slow link does, which another source there
// would use too, by a new connection; or it holds back what comes to a neighbour,
// which a repair waits for, since asking elsewhere would have the blob cross a link
// once more. What a client waits for stays with a neighbour as long as the zone head says
// that nobody here has more.
func (src *sourceStream) isSilenceExpected() bool {
	b := src.dl.b
	crosses, held := src.linkState()
	if held {
		return true
	}
	silent, timeout := src.idleTime(), b.timeouts.Persist
	switch {
	case crosses:
		timeout = b.timeouts.Link
	case src.dl.currentCause() == CausePull:
		src.dl.position.mu.Lock()
		silent, timeout = time.Since(src.dl.position.lastToldToStay), b.timeouts.Answer
		src.dl.position.mu.Unlock()
	}
	return silent < timeout && !b.members.Down(src.node)
}
