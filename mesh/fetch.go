package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// maxConcurrentRequests is how many of the nodes that probably lack a blob are asked
// at a time.
const maxConcurrentRequests = 8

// download finds the sources of one blob, one after the other, while it is written
// to this disk. It belongs to the one goroutine that does that.
// It is a Sender.
type download struct {
	b             *Blobs
	digest        digest.Digest
	usesZoneHead  bool  // the head of the zone for a neighbour; else this node was asked as the head
	isRepair      bool  // no client waited when it began
	cause         Cause // of a repair
	isPush        bool  // a push offered the blob
	isLowPriority bool  // to what clients wait for: that push does not wait

	clientWaiting atomic.Bool // one waits now

	isImport      bool  // it comes from outside, see Import
	resumesImport bool  // after other nodes, which may have a part of it
	upstreamErr   error // why it did not, last

	size         int64           // of the blob, -1 until a source said
	tried        map[string]bool // in this round
	denied       map[string]bool // nodes that said that they lack it
	contributors map[string]bool // nodes that sent bytes, or the first to say the size
	sizeMismatch bool            // a node has the blob in another size
	maxOffset    int64
	deadline     time.Time // for more than reached

	storesCopy bool          // into a copy that others may follow
	position   chainPosition // in the chain of the zone
	delta      deltaState
	ranges     fetchedRanges // that came ahead of it
}

func (b *Blobs) newDownload(d digest.Digest, usesZoneHead bool) *download {
	return &download{
		b: b, digest: d, usesZoneHead: usesZoneHead, size: -1, maxOffset: -1, storesCopy: true, position: chainPosition{placeKnown: make(chan struct{})},
		tried: map[string]bool{}, denied: map[string]bool{}, contributors: map[string]bool{},
	}
}

// Resumes says that a download may begin in the middle of the blob, where an earlier one
// ended: what came over a link, from outside or from another zone, does not cross it again.
func (dl *download) Resumes() bool { return dl.isImport || dl.b.hasOtherZones() }

// Next returns the bytes from off on of the next node that has more than that, and
// the size of the whole blob. They come at the pace of repairs, for one.
func (dl *download) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	body, size, err := dl.openSourceWithRetry(ctx, off)
	if err != nil {
		dl.unregister()
		dl.delta.partial.discard()
		return nil, 0, err
	}
	return dl.throttleIfRepair(ctx, body), size, nil
}

// throttleIfRepair holds the body of a repair to the pace of repairs.
func (dl *download) throttleIfRepair(ctx context.Context, body io.ReadCloser) io.ReadCloser {
	if !dl.isRepair {
		return body
	}
	return throttledBody{throttledReader{ctx, body, dl.b.repairLimiter, &dl.clientWaiting}, body}
}

// currentCause is what its bytes are for now, should they come from another zone.
func (dl *download) currentCause() Cause {
	if dl.isPush && (!dl.isLowPriority || !dl.clientWaiting.Load()) {
		return CausePush
	}
	if dl.isRepair && !dl.clientWaiting.Load() {
		return dl.cause
	}
	return CausePull
}

// openSourceWithRetry does the work of Next. As long as no source has answered, one
// round decides: the blob is proved absent, or unavailable. Once a response
// has begun, rounds follow each other until one has an answer, or there was no
// progress for a long time, or the only answers contradict its size.
func (dl *download) openSourceWithRetry(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if dl.size < 0 {
		body, err := dl.openSourceOnce(ctx, off)
		switch {
		case err == nil:
			return body, dl.size, nil
		case dl.isImport:
			return nil, 0, dl.upstreamErr
		}
		return nil, 0, dl.missError(ctx)
	}
	if off > dl.maxOffset {
		dl.maxOffset, dl.deadline = off, time.Now().Add(dl.b.timeouts.Persist)
	}
	for pause := dl.b.timeouts.Pause; ; pause = min(2*pause, 16*dl.b.timeouts.Pause) {
		body, err := dl.openSourceOnce(ctx, off)
		if err == nil {
			return body, dl.size, nil
		}
		var final interface{ Final() }
		if errors.As(err, &final) {
			return nil, 0, err
		}
		if dl.sizeMismatch {
			// After those that contradict, so that they are asked before.
			for id := range dl.contributors {
				dl.b.markSuspect(id, dl.digest, "the others have the blob in another size")
			}
			return nil, 0, oci.ErrUnavailable.Because("the nodes disagree about the size of the blob")
		}
		if time.Now().After(dl.deadline) {
			return nil, 0, oci.ErrUnavailable.Because("no source for the rest of the blob")
		}
		select {
		case <-ctx.Done():
			return nil, 0, context.Cause(ctx)
		case <-time.After(pause):
		}
		clear(dl.tried)
	}
}

var errNoSource = errors.New("no node serves it")

// openFromMembers asks everyone not tried in this round, likely holders first and one by
// one, the others together, then those that seem down: gossip may be wrong. Last
// come those that sent wrong bytes, those of long ago first.
func (dl *download) openFromMembers(ctx context.Context, off int64) (io.ReadCloser, error) {
	if dl.storesCopy {
		body, err := dl.openFromNeighbour(ctx, off)
		if err == nil || errors.Is(err, errWaitForZone) && dl.size >= 0 {
			return body, err
		}
	}
	suspects := dl.b.suspects.forBlob(dl.digest)
	if to := dl.takeReferral(); to != "" && suspects[to].IsZero() {
		clear(dl.tried) // that was no fault of theirs
		if body, err := dl.openFromNode(ctx, blobRequest{node: to, off: off}); err == nil {
			return body, nil
		}
	}
	r := dl.b.members.Ring()
	var likely, others, down, suspected []string
	gateway := ""
	for _, s := range r.Sources(dl.digest, dl.b.id, dl.b.zone) {
		if dl.tried[s.ID] {
			continue
		}
		if s.Gateway && dl.usesZoneHead && !dl.storesCopy && dl.size < 0 {
			gateway = s.ID
		}
		switch {
		case !suspects[s.ID].IsZero():
			suspected = append(suspected, s.ID)
		case s.Down || dl.b.isUnresponsive(s.ID):
			down = append(down, s.ID)
		case len(likely) <= 2*r.Replicas():
			likely = append(likely, s.ID)
		default:
			others = append(others, s.ID)
		}
	}
	for _, id := range likely {
		if body, err := dl.openFromNode(ctx, blobRequest{node: id, off: off, mayFill: id == gateway}); err == nil {
			return body, nil
		}
	}
	for _, group := range [][]string{others, down} {
		if body, err := dl.openFromAny(ctx, group, off); err == nil {
			return body, nil
		}
	}
	slices.SortStableFunc(suspected, func(a, b string) int { return suspects[a].Compare(suspects[b]) })
	for _, id := range suspected {
		if body, err := dl.openFromNode(ctx, blobRequest{node: id, off: off}); err == nil {
			return body, nil
		}
	}
	return nil, errNoSource
}

// missError says what a round without an answer proves: absence, if every member
// denied having the blob.
func (dl *download) missError(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	nodes := dl.b.members.Ring().Nodes()
	silent := 0
	for _, n := range nodes {
		if n.ID != dl.b.id && !dl.denied[n.ID] {
			silent++
		}
	}
	switch {
	case len(nodes) == 0:
		dl.b.stats.update(func(s *Stats) { s.MissUnavailable++ })
		return oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	case silent > 0:
		dl.b.stats.update(func(s *Stats) { s.MissUnavailable++ })
		return oci.ErrUnavailable.Because("%d nodes that may hold the blob cannot be asked", silent)
	}
	dl.b.stats.update(func(s *Stats) { s.MissUnknown++ })
	return oci.ErrBlobUnknown
}

// openFromNode asks one node for the bytes from an offset on.
func (dl *download) openFromNode(ctx context.Context, q blobRequest) (io.ReadCloser, error) {
	id := q.node
	dl.tried[id] = true
	q.digest, q.cause = dl.digest, dl.currentCause()
	q.isRepair = dl.isRepair && q.cause != CausePull
	zone, isRemote := dl.b.remoteZoneOf(id)
	if first := dl.delta.partial.resumableFrom(); isRemote && first != "" && first != id {
		// Only its sender can continue a delta. That may have failed because this zone's link
		// was down, so it is asked again once another node shows that the link works.
		if _, ok := dl.findHolder(ctx, []string{id}, q.off); !ok {
			return nil, errNoSource
		}
		if body, err := dl.openFromNode(ctx, blobRequest{node: first, off: q.off}); err == nil {
			return body, nil
		}
	}
	var resp deltaResponse
	if isRemote {
		resp.result = dl.prepareDeltaRequest(ctx, zone, &q)
		q.deltaResponse = &resp
	}
	body, size, err := dl.b.requestBlob(ctx, http.MethodGet, q)
	if err == nil && dl.size >= 0 && size != dl.size {
		_ = body.Close()
		err = fmt.Errorf("it has %d bytes there and %d elsewhere", size, dl.size)
		dl.sizeMismatch = true
		dl.b.markSuspect(id, dl.digest, err.Error())
	}
	if err == nil {
		if q.mayFill {
			dl.b.stats.update(func(s *Stats) { s.GatewayServed++ })
		}
		if dl.size < 0 {
			dl.size = size
			dl.contributors[id] = true
		}
		// The head is to know that this download goes on, however slowly.
		idle := func() { dl.reportProgressAsync(false) }
		stream := dl.b.limitResponseBody(ctx, body, id, q.lastByte(size)+1-q.off, dl.currentCause, idle)
		if isRemote {
			stream = dl.decodeRemoteBody(ctx, stream, resp, q)
		} else {
			dl.delta.partial.discard()
		}
		src := dl.trackSource(stream, id)
		if isRemote && q.end == 0 {
			dl.setReferralsEnabled(resp.base == "")
		}
		if q.isRepair && dl.clientWaiting.Load() {
			dl.unthrottleSource() // a client came meanwhile
		}
		return src, nil
	}
	dl.recordSourceError(ctx, id, err)
	return nil, err
}

// recordSourceError remembers that a node did not serve.
func (dl *download) recordSourceError(ctx context.Context, id string, err error) {
	dl.tried[id] = true
	if errors.Is(err, oci.ErrBlobUnknown) {
		dl.denied[id] = true
		return
	}
	dl.b.log.Debug("source does not serve a blob", "node", id, "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
}

// openFromAny asks nodes which of them has the blob, and then the first that does
// for its bytes.
func (dl *download) openFromAny(ctx context.Context, ids []string, off int64) (io.ReadCloser, error) {
	for len(ids) > 0 {
		id, ok := dl.findHolder(ctx, ids, off)
		if !ok {
			break
		}
		if body, err := dl.openFromNode(ctx, blobRequest{node: id, off: off}); err == nil {
			return body, nil
		}
		var rest []string
		for _, id := range ids {
			if !dl.tried[id] {
				rest = append(rest, id)
			}
		}
		ids = rest
	}
	return nil, errNoSource
}

// findHolder asks ids at once, a few at a time, and returns the first that has more
// than off bytes. Those whose answer was not needed any more stay untried.
func (dl *download) findHolder(ctx context.Context, ids []string, off int64) (winner string, ok bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var asking errgroup.Group
	asking.SetLimit(maxConcurrentRequests)
	cause := dl.currentCause()
	for _, id := range ids {
		asking.Go(func() error {
			if ctx.Err() != nil {
				return nil
			}
			_, _, err := dl.b.requestBlob(ctx, http.MethodHead, blobRequest{node: id, digest: dl.digest, off: off, isRepair: cause != CausePull, cause: cause})
			mu.Lock()
			defer mu.Unlock()
			switch {
			case ok:
			case err == nil:
				winner, ok = id, true
				cancel()
			default:
				dl.recordSourceError(ctx, id, err)
			}
			return nil
		})
	}
	_ = asking.Wait() // always nil
	return winner, ok
}
