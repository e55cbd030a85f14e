package download

import (
	"cmp"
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

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// download is the Sender that finds sources for one blob, one after another, while the store writes
// the blob to disk. The goroutine that writes the blob owns it; only purpose, the atomic fields, position
// and announcing are shared with other goroutines.
type download struct {
	purpose
	svc    *Service
	digest digest.Digest

	clientWaiting atomic.Bool // a client waits for the stream
	wasDemoted    atomic.Bool // the stream is background work unless clientWaiting is set, as that of a repair is
	announcing    lock.Mutex  // keeps the requests of announcePriority in order
	sharesLink    atomic.Bool // see line.Step.SharesLink
	isProbing     atomic.Bool // abandonIfZoneIsSilent is checking the current source
	isStranded    atomic.Bool // no node that is up has the rest of the blob, see recordFailedRound
	strandedAt    time.Time   // when isStranded was set

	isWaitingForZone bool      // the last round asked no member, see errWaitForZone
	membersAskedAt   time.Time // when the search began, or recordFailedRound last had the members' answers

	isMetered          bool  // every byte from the upstream counts, see FetchState
	isFromRemoteCentre bool  // see FetchState
	upstreamErr        error // the last error from the upstream
	hasReadBucket      bool  // the bucket may have sent some of the bytes

	size         int64           // size of the blob; -1 until a source has reported it
	tried        map[string]bool // nodes already asked in the current round
	denied       map[string]bool // nodes that answered that they lack the blob
	contributors map[string]bool // nodes that sent bytes, and the first node to report the size
	zoneLackedAt time.Time       // when findHolderInZone last found no holder
	sizeMismatch bool            // a source reported a different size
	lastOffset   int64           // of the previous search
	maxOffset    int64
	deadline     time.Time // the download fails unless it gets past maxOffset by then

	position chainPosition // position in the zone's chain
	delta    deltaState

	pull            atomic.Pointer[pull] // nil unless the download has a plan, or waits for one
	steering        steeringState
	plannedFailures int // see maxPlannedFailures

	startsPartial bool                         // the first reader wants only ranges, so the download begins with a probe
	requestEnd    int64                        // if not 0, the next request asks only for the bytes up to here
	fetcher       atomic.Pointer[rangeFetcher] // nil for a small blob, and until a source has answered
	lastStream    *limitedStream               // the last body, if it came from a source
	noDeltaResult string                       // why the last stream was no delta
}

// newDownload returns a download of d that has not started. The store starts it by calling Next.
func (svc *Service) newDownload(d digest.Digest, why purpose) *download {
	dl := &download{
		svc: svc, digest: d, purpose: why, size: -1, maxOffset: -1,
		position: chainPosition{placeKnown: make(chan struct{})},
		tried:    map[string]bool{}, denied: map[string]bool{}, contributors: map[string]bool{},
	}
	dl.delta.Receiver = svc.deltas.NewReceiver(d, dl)
	return dl
}

// AllowRetry lets the current round ask node again.
func (dl *download) AllowRetry(node string) { delete(dl.tried, node) }

// NoteProgress restarts the download's deadline at its next search for a source.
func (dl *download) NoteProgress() { dl.maxOffset = -1 }

// Resumes implements Sender. A download resumes a partial file if its bytes may have come from an
// upstream or another zone, so that they do not cross the link again.
func (dl *download) Resumes() bool { return dl.isImport() || dl.svc.self.HasOtherZones() }

// Next implements Sender. It opens the next source that has more than off bytes.
func (dl *download) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if body, err := dl.continueWithRanges(ctx, off); body != nil || err != nil {
		return body, dl.size, err
	}
	return dl.openStream(ctx, off)
}

// openStream searches for a source, and returns its bytes from off.
func (dl *download) openStream(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if off < dl.lastOffset { // as when the store gives up a partial file; the earlier answers were about other bytes
		clear(dl.tried)
		clear(dl.denied)
	}
	dl.lastOffset = off
	isFirst := dl.size < 0
	if dl.storesCopy() && dl.fetcher.Load() == nil {
		dl.requestEnd = 0
		if isFirst && dl.read.Partial != nil {
			dl.startsPartial = true
			dl.requestEnd = off + 1
		}
	}
	body, size, err := dl.openSourceWithRetry(ctx, off)
	if err == nil && isFirst && dl.storesCopy() {
		if err = dl.refuseIfItWouldEvict(size - off); err != nil {
			_ = body.Close()
		}
	}
	if err != nil {
		dl.unregister()
		return nil, 0, err
	}
	if dl.storesCopy() {
		dl.svc.deltas.NoteLayer(dl.digest, size)
	}
	return dl.throttleInBackground(ctx, body), size, nil
}

// openSourceWithRetry opens a source for the bytes from off. Before any source has answered, a single round
// decides whether the blob is unknown or unavailable. After that, rounds are repeated with back-off until a
// source answers, Patience.Persist passes without progress, recordFailedRound gives up because no live member
// has the missing bytes, or the only answers contradict the blob's size.
func (dl *download) openSourceWithRetry(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if dl.size < 0 {
		body, err := dl.openSourceOnce(ctx, off)
		switch {
		case err == nil:
			return body, dl.size, nil
		case errors.Is(err, errNoReader):
			return nil, 0, err
		case dl.isImport():
			return nil, 0, dl.upstreamErr
		}
		return nil, 0, dl.missError(ctx)
	}
	if off > dl.maxOffset {
		dl.maxOffset, dl.deadline = off, time.Now().Add(dl.svc.self.Timeouts.Persist)
	}
	dl.membersAskedAt = time.Now()
	pauses := backoff.Exponential{First: dl.svc.self.Timeouts.Pause, Max: 16 * dl.svc.self.Timeouts.Pause}
	for pause, began := pauses.First, time.Now(); ; pause = pauses.Next(pause) {
		if err := dl.fetcher.Load().checkNotEnded(); err != nil {
			return nil, 0, err
		}
		clear(dl.denied) // a node that lacked the bytes earlier may have them now
		body, err := dl.openSourceOnce(ctx, off)
		if err == nil {
			dl.isStranded.Store(false)
			return body, dl.size, nil
		}
		var final interface{ Final() }
		if errors.As(err, &final) {
			return nil, 0, err
		}
		if dl.sizeMismatch {
			// The contributors are marked after the nodes that contradicted them, so the next
			// download tries those nodes first.
			for id := range dl.contributors {
				dl.svc.markSuspect(id, dl.digest, "the others have the blob in another size")
			}
			return nil, 0, oci.ErrUnavailable.Because("the nodes disagree about the size of the blob")
		}
		if err := dl.recordFailedRound(ctx, off); err != nil {
			return nil, 0, err
		}
		// A lazy puller retries or turns elsewhere, but only after an error.
		isTooLateForShortReads := time.Since(began) > dl.svc.self.Timeouts.Stall && dl.svc.demands.summarize(dl.digest).hasOnlyShortReads()
		if time.Now().After(dl.deadline) || isTooLateForShortReads {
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

// openFromMembers tries each member that was not yet tried in this round, in this order: the
// neighbour in the chain; a node that another zone referred to; and the others. A bucket that serves
// this zone comes after the zone's healthy members.
func (dl *download) openFromMembers(ctx context.Context, off int64) (io.ReadCloser, error) {
	if dl.storesCopy() {
		body, err := dl.openFromNeighbour(ctx, off)
		dl.isWaitingForZone = errors.Is(err, errWaitForZone) && dl.size >= 0
		if err == nil || errors.Is(err, errNoReader) || dl.isWaitingForZone {
			return body, err
		}
	}
	suspects := dl.svc.suspects.forBlob(dl.digest)
	if to := dl.takeReferral(); to != "" && suspects[to].IsZero() {
		clear(dl.tried) // the previous sources did not fail, so they may be asked again
		if body, err := dl.openFromNode(ctx, blobRequest{node: to, off: off}); err == nil {
			return body, nil
		}
	}
	if dl.prefersBucket(ctx) {
		isHealthyInZone := func(id string) bool { return suspects[id].IsZero() && dl.svc.isUsableSource(id, dl.svc.self.Zone) }
		if body, err := dl.searchMembers(ctx, off, isHealthyInZone); err == nil {
			return body, nil
		}
		if body, err := dl.openBucket(ctx, off); err == nil {
			return body, nil
		}
	}
	return dl.searchMembers(ctx, off, func(string) bool { return true })
}

// searchMembers tries the members that include accepts, in this order: likely holders, one by one; the other live
// members, several at once; members that seem down, because gossip may be wrong; and members suspected of sending wrong
// bytes, oldest suspicion first. Before it turns to a live member of another zone, it asks who in this zone holds the blob.
func (dl *download) searchMembers(ctx context.Context, off int64, include func(id string) bool) (io.ReadCloser, error) {
	suspects := dl.svc.suspects.forBlob(dl.digest)
	r := dl.svc.self.Members.Ring()
	var likely, others, down, suspected []string
	gateway := ""
	for _, s := range dl.svc.listSources(r, dl.digest) {
		if dl.tried[s.ID] || !include(s.ID) {
			continue
		}
		if s.Gateway && !dl.skipsZoneHead && !dl.storesCopy() && dl.size < 0 {
			gateway = s.ID
		}
		switch {
		case !suspects[s.ID].IsZero():
			suspected = append(suspected, s.ID)
		case s.Down || dl.svc.peers.IsUnresponsive(s.ID) || dl.svc.silentZones.HasNode(s.ID):
			down = append(down, s.ID)
		case dl.expectsMiss && dl.svc.isRemote(s.ID):
			others = append(others, s.ID)
		case len(likely) <= 2*r.Replicas():
			likely = append(likely, s.ID)
		default:
			others = append(others, s.ID)
		}
	}
	firstRemote := slices.IndexFunc(likely, dl.svc.isRemote)
	for i, id := range likely {
		if i == firstRemote {
			if body, err := dl.openInZone(ctx, off); err == nil {
				return body, nil
			}
		}
		if dl.svc.silentZones.HasNode(id) { // found out during this round
			down = append(down, id)
			continue
		}
		if body, err := dl.openFromNode(ctx, blobRequest{node: id, off: off, mayFill: id == gateway}); err == nil {
			return body, nil
		}
	}
	if firstRemote < 0 && slices.ContainsFunc(others, dl.svc.isRemote) {
		if body, err := dl.openInZone(ctx, off); err == nil {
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

// missError returns the error for a round in which no source served the blob. It is ErrBlobUnknown
// only if every member denied having the blob and it is not saved, and ErrUnavailable otherwise.
func (dl *download) missError(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	nodes := dl.svc.self.Members.Ring().Nodes()
	silent := 0
	for _, n := range nodes {
		if n.ID != dl.svc.self.ID && !dl.denied[n.ID] {
			silent++
		}
	}
	switch {
	case len(nodes) == 0:
		dl.svc.self.Stats.Update(func(s *peers.Stats) { s.MissUnavailable++ })
		return oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	case dl.tried[bucketSource]:
		dl.svc.self.Stats.Update(func(s *peers.Stats) { s.MissUnavailable++ })
		return errBucketFails
	case silent > 0:
		dl.svc.self.Stats.Update(func(s *peers.Stats) { s.MissUnavailable++ })
		return oci.ErrUnavailable.Because("%d nodes that may hold the blob cannot be asked", silent)
	}
	dl.svc.self.Stats.Update(func(s *peers.Stats) { s.MissUnknown++ })
	return oci.ErrBlobUnknown
}

// openFromNode requests the blob from q.node, starting at q.off. A node in another zone may answer
// with a delta; the returned body always yields the blob's own bytes.
func (dl *download) openFromNode(ctx context.Context, q blobRequest) (io.ReadCloser, error) {
	id := q.node
	dl.tried[id] = true
	q.digest, q.cause = dl.digest, dl.CurrentCause()
	q.isRepair = dl.isInBackground()
	q.repo = dl.read.Repository
	q.isPassive = dl.read.IsPassive
	zone, isRemote := dl.svc.self.RemoteZoneOf(id)
	cause := dl.CurrentCause
	if dl.requestEnd > 0 {
		// No node waits for a reader without a copy, so it may wait for any range.
		q.end = dl.requestEnd
		q.partial = schedule.ShortRead
		q.mayBeAhead = !dl.storesCopy()
		cause = func() link.Cause { return q.cause }
	}
	if first := dl.previousDeltaSender(isRemote); first != "" && first != id {
		// Any other node would have to encode the delta again. The previous sender may have failed
		// because this zone's link was down, so it is retried once another node shows that the link works.
		if _, ok := dl.findHolder(ctx, []string{id}, q.off); !ok {
			return nil, errNoSource
		}
		if body, err := dl.openFromNode(ctx, blobRequest{node: first, off: q.off}); err == nil {
			return body, nil
		}
	}
	var resp deltas.Response
	if isRemote && dl.requestEnd == 0 {
		resp.Result = dl.prepareDeltaRequest(ctx, zone, &q)
		q.deltaResponse = &resp
	}
	var info sourceInfo
	q.sourceInfo = &info
	body, size, err := dl.requestUnlessZoneIsSilent(ctx, q)
	if err == nil && dl.size >= 0 && size != dl.size {
		_ = body.Close()
		err = fmt.Errorf("it has %d bytes there and %d elsewhere", size, dl.size)
		dl.sizeMismatch = true
		dl.svc.markSuspect(id, dl.digest, err.Error())
	}
	if err == nil {
		dl.svc.self.Log.Debug("a download has a source",
			"node", id, "digest", dl.digest, "offset", q.off, "reason", cmp.Or(q.reason, "search"), "request", oci.RequestID(ctx))
		if q.mayFill {
			dl.svc.self.Stats.Update(func(s *peers.Stats) { s.GatewayServed++ })
		}
		if dl.size < 0 {
			dl.size = size
			dl.contributors[id] = true
		}
		// While the body is throttled, the zone head must still hear that the download is alive.
		idle := func() { dl.reportProgressAsync(false) }
		stream := dl.svc.links.LimitResponseBody(ctx, body, id, q.lastByte(size)+1-q.off, cause, idle)
		if isRemote {
			dl.svc.recordLatency(zone, q, info)
			stream = dl.decodeRemoteBody(ctx, stream, resp, q)
		}
		src := dl.trackSource(dl.scheduleStream(ctx, stream, q, info, resp), id)
		if isRemote && q.end == 0 {
			dl.setReferralsEnabled(!resp.IsDelta())
		}
		if q.isRepair && dl.clientWaiting.Load() {
			dl.announcePriority() // a client started to wait during the request
		}
		return src, nil
	}
	if end := dl.requestEnd; end > 0 && ctx.Err() == nil && !errors.Is(err, oci.ErrBlobUnknown) && !dl.svc.peers.IsUnresponsive(id) {
		// The node has answered, and may be too old for a range with an end.
		dl.requestEnd = 0
		body, err := dl.openFromNode(ctx, blobRequest{node: id, off: q.off, mayFill: q.mayFill, place: q.place})
		if err != nil {
			dl.requestEnd = end
		}
		return body, err
	}
	dl.recordSourceError(ctx, id, err)
	return nil, err
}

// recordSourceError marks a node as tried, and as having denied the blob if err is ErrBlobUnknown.
func (dl *download) recordSourceError(ctx context.Context, id string, err error) {
	dl.tried[id] = true
	if errors.Is(err, oci.ErrBlobUnknown) {
		dl.denied[id] = true
		return
	}
	dl.svc.self.Log.Debug("source does not serve a blob", "node", id, "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
}

// openFromAny probes the nodes in ids, and opens the blob at the first that has it. If that fails,
// it probes the remaining nodes.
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

// findHolder sends concurrent HEAD requests to ids, and returns the first node that has more than
// off bytes. Nodes whose answer came too late are not marked as tried.
func (dl *download) findHolder(ctx context.Context, ids []string, off int64) (winner string, ok bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if dl.size < 0 && !slices.ContainsFunc(ids, func(id string) bool { return !dl.svc.self.Members.Down(id) }) {
		defer time.AfterFunc(downProbeTimeout, cancel).Stop()
	}
	var mu sync.Mutex
	var asking errgroup.Group
	asking.SetLimit(peers.MaxConcurrentRequests)
	cause := dl.CurrentCause()
	for _, id := range ids {
		asking.Go(func() error {
			if ctx.Err() != nil {
				return nil
			}
			q := blobRequest{node: id, digest: dl.digest, off: off, isRepair: cause != link.CausePull, cause: cause, isPassive: dl.read.IsPassive}
			if dl.requestEnd > 0 {
				q.partial = schedule.ShortRead
			}
			_, _, err := dl.svc.requestBlob(ctx, http.MethodHead, q)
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
	_ = asking.Wait() // the goroutines return no errors
	return winner, ok
}

// Stored implements Sender.
func (dl *download) Stored(size int64) {
	if p := dl.pull.Load(); p != nil {
		p.noteStored(p.indexes[dl.digest], size)
	}
	if dl.kind != forRepair && dl.kind != forPush {
		dl.svc.reconciler.RecordCacheGrowth(size)
	}
}
