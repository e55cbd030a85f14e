package download

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
	"github.com/flotilla-registry/flotilla/mesh/line"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Blobs of mirrored repositories come from upstreams. For each blob, package node/mirror chooses one
// node to fetch it; the other nodes follow that node's growing copy like any other. An upstream
// never waits for a node of this mesh, so a download from it cannot be part of a deadlock.

// growingHeader marks the response of a mesh that is still fetching the blob from its own upstream. Package api sets it.
const growingHeader = "Flotilla-Growing"

// Import downloads d from its upstream to this node, unless another live member or the bucket has a copy. It calls
// grows as soon as other nodes can follow the growing copy, and returns nil once a complete copy is
// durable, here or on that member. resume means that members may already have a partial copy, which
// is then used first. It returns ErrOverdue if the download has ended because nothing needs the rest of the blob.
func (svc *Service) Import(ctx context.Context, d digest.Digest, read oci.Read, resume bool, grows func()) error {
	if svc.local.Has(d) || (!resume && svc.isHeldByOtherMember(ctx, d)) || svc.bucket.ProbeObject(ctx, d) {
		return nil
	}
	dl := svc.newDownload(d, purpose{kind: forImport, read: read, resumesImport: resume})
	f, _, err := svc.local.FillFrom(ctx, d, dl)
	if errors.Is(err, oci.ErrDiskFull) {
		svc.reconciler.Wake()
	}
	if err != nil {
		return fmt.Errorf("import blob: %w", peers.AsOCIError(err))
	}
	if running := svc.chains.lookup(d); running != nil && running.startsInBackground() {
		running.promote() // the upstreams have their own limits for background work
	}
	stopClosing := context.AfterFunc(ctx, func() { _ = f.Close() })
	_, err = f.Read(make([]byte, 1)) // other nodes can follow the copy only once it has a byte
	if stopClosing() {
		_ = f.Close()
	}
	if err != nil && err != io.EOF {
		return fmt.Errorf("import blob: %w", peers.AsOCIError(err))
	}
	grows()
	return svc.local.ObtainFrom(ctx, d, dl)
}

// isHeldByOtherMember reports whether another member confirms within peers.ProbeTimeout that it holds d.
// Concurrent imports share their requests, because each would otherwise open a connection to every member.
func (svc *Service) isHeldByOtherMember(ctx context.Context, d digest.Digest) bool {
	isSkipped := func(n ring.Node) bool { return n.ID == svc.self.ID || n.Down }
	_, isFound := svc.peers.FindHolder(ctx, slices.DeleteFunc(svc.self.Members.Ring().Nodes(), isSkipped), d)
	return isFound
}

// openSourceOnce makes one round over all sources, with the bucket and the upstream last, and opens the first that serves
// the bytes from off. An import skips the members, except to resume from a partial copy that an earlier
// import left. It also skips the bucket, because its caller takes the bytes as proof that the upstream has the blob.
func (dl *download) openSourceOnce(ctx context.Context, off int64) (io.ReadCloser, error) {
	find := dl.openFromMembers
	if dl.isImport() {
		find = dl.resumeFromPeer
	}
	body, err := find(ctx, off)
	if errors.Is(err, errNoSource) && !dl.isImport() {
		body, err = dl.openBucket(ctx, off)
	}
	if err == nil || errors.Is(err, errNoReader) || !dl.svc.hasUpstreams {
		return body, err
	}
	return dl.openUpstream(ctx, off)
}

// resumeFromPeer opens a live member's copy that has more than off bytes. It tries only if this
// download resumes another node's import.
func (dl *download) resumeFromPeer(ctx context.Context, off int64) (io.ReadCloser, error) {
	if !dl.resumesImport || dl.requestEnd > 0 {
		return nil, errNoSource
	}
	ids := slices.DeleteFunc(dl.svc.listOtherLiveMembers(), dl.svc.peers.IsUnresponsive)
	asking, cancel := context.WithTimeout(ctx, peers.ProbeTimeout)
	id, ok := dl.findHolder(asking, ids, off)
	cancel()
	if !ok {
		return nil, errNoSource
	}
	dl.joinChainAsOrigin(ctx, off)
	ctx, stop := context.WithCancel(ctx)
	body, err := dl.openFromNode(ctx, blobRequest{node: id, off: off})
	if err != nil {
		stop()
		return nil, err
	}
	// At the end of its partial copy the other node waits for this one, which must then fetch the
	// rest from the upstream. So a short silence ends the body.
	return idleTimeoutReader{body, peers.ProbeTimeout, stop}, nil
}

// openUpstream requests the bytes from offset off from the upstream. An upstream that is a mesh may
// send a delta.
func (dl *download) openUpstream(ctx context.Context, off int64) (io.ReadCloser, error) {
	var info sourceInfo
	if dl.requestEnd > 0 {
		if body, err := dl.openUpstreamRange(ctx, off); err == nil {
			return body, nil
		}
		info.refusesRanges = true // if the stream works; otherwise its error is the one to report
	}
	q := blobRequest{node: peers.UpstreamID, off: off}
	reqHeader := http.Header{}
	var resp deltas.Response
	dl.refreshLinkAssumptions()
	result := dl.prepareDeltaRequest(ctx, peers.UpstreamID, &q)
	if q.end > 0 {
		if body, err := dl.openUpstreamSample(ctx, q); err == nil {
			return body, nil
		}
		dl.delta.takesNoSamples = true
		q.end = 0
		result = dl.prepareDeltaRequest(ctx, peers.UpstreamID, &q)
	}
	if q.delta.OffersBases() && !dl.svc.upstreams.GivesDeltas(ctx, dl.digest) {
		q.delta = deltas.Request{}
	}
	q.delta.SetHeaders(reqHeader)
	traced, latency := traceLatency(ctx)
	body, size, respHeader, err := dl.svc.upstreams.Fetch(traced, dl.digest, off, reqHeader)
	if err == nil && result != "" && dl.svc.upstreams.GivesDeltas(ctx, dl.digest) { // known only now, from the upstream's response
		resp.Result = result
	}
	if err == nil && q.delta.OffersBases() {
		var parseErr error
		resp, parseErr = q.delta.ParseResponse(respHeader, respHeader.Get("IM") != "")
		if parseErr != nil {
			_ = body.Close()
			dl.svc.self.Log.Warn("a registry outside sent a delta that was not asked for; asking for the layer itself",
				"digest", dl.digest, "error", parseErr)
			dl.delta.Disable(peers.UpstreamID, resp.Result)
			return dl.openUpstream(ctx, off) // deltas are now disabled, so this recurses only once
		}
	}
	if err == nil && dl.size >= 0 && size != dl.size {
		_ = body.Close()
		dl.sizeMismatch = true
		err = fmt.Errorf("the blob has %d bytes outside and %d here", size, dl.size)
	}
	if err != nil {
		dl.upstreamErr = err
		return nil, err
	}
	dl.size, dl.requestEnd, info.latency = size, 0, latency()
	dl.svc.recordLatency(peers.UpstreamID, q, info)
	if respHeader.Get(growingHeader) != "" {
		dl.svc.links.Speed(peers.UpstreamID).ExcuseSample()
	}

	isMesh := resp.Result != ""
	isLimited := dl.isMetered || dl.svc.links.HoldsBackBackground() // the upstreams keep the repair rate too
	limited := dl.svc.links.LimitUpstreamBody(ctx, body, size-off, dl.CurrentCause, isMesh && !isLimited)
	stream := dl.decodeRemoteBody(ctx, limited, resp, q)
	return dl.trackUpstream(ctx, stream, q, info, resp), nil
}

// openUpstreamSample requests the range of q, to check that the link from another mesh is still slow. On an unknown link, the
// layer itself shows the speed without further round trips. Other registries send no deltas, and may count requests.
func (dl *download) openUpstreamSample(ctx context.Context, q blobRequest) (io.ReadCloser, error) {
	size := max(dl.size, dl.delta.expectedSize)
	class, _ := dl.classifyLink(peers.UpstreamID)
	if class != link.Slow || size <= q.end || !dl.svc.upstreams.GivesDeltas(ctx, dl.digest) {
		return nil, errNoSource
	}

	q.digest = dl.digest
	q.cause = dl.CurrentCause()
	traced, latency := traceLatency(ctx)
	body, err := dl.svc.requestUpstreamRange(traced, q)
	if err != nil {
		return nil, err
	}
	if dl.size < 0 {
		dl.size = size
	}

	info := sourceInfo{latency: latency()}
	dl.svc.recordLatency(peers.UpstreamID, q, info)
	resp := deltas.Response{Result: deltas.ResultProbing}
	return dl.trackUpstream(ctx, dl.decodeRemoteBody(ctx, body, resp, q), q, info, resp), nil
}

// openUpstreamRange requests the bytes from off to dl.requestEnd from the upstream.
func (dl *download) openUpstreamRange(ctx context.Context, off int64) (io.ReadCloser, error) {
	size := dl.size
	if size < 0 && dl.read.Partial != nil {
		size = dl.read.Partial.Size
	}
	if size < dl.requestEnd {
		return nil, errNoSource
	}
	q := blobRequest{
		node: peers.UpstreamID, digest: dl.digest, off: off, end: dl.requestEnd, partial: schedule.ShortRead,
		cause: dl.CurrentCause(), isRepair: dl.isInBackground(),
	}
	traced, latency := traceLatency(ctx)
	body, err := dl.svc.requestUpstreamRange(traced, q)
	if err != nil {
		return nil, err
	}
	dl.size = size
	return dl.trackUpstream(ctx, body, q, sourceInfo{latency: latency()}, deltas.Response{}), nil
}

// trackUpstream makes an upstream's body the download's stream. Only another mesh is asked over several connections,
// because public registries count requests.
func (dl *download) trackUpstream(ctx context.Context, body link.Body, q blobRequest, info sourceInfo, resp deltas.Response) io.ReadCloser {
	if dl.storesCopy() {
		dl.joinChainAsOrigin(ctx, q.off)
		info.isComplete = dl.size > smallBlobSize && dl.svc.upstreams.GivesDeltas(ctx, dl.digest)
	}
	defer dl.position.forgetSource()
	return dl.trackSource(dl.scheduleStream(ctx, body, q, info, resp), peers.UpstreamID)
}

// joinChainAsOrigin registers a download that has its own source and needs no neighbour. If this
// node is the zone head, the download also gets a place in the chain. Otherwise other nodes can
// follow it only for the bytes that it already has.
func (dl *download) joinChainAsOrigin(ctx context.Context, off int64) {
	dl.register(ctx, off)
	place := dl.position.place
	if place == 0 && dl.svc.localZoneHead(dl.digest) == dl.svc.self.ID {
		s := line.Step{Node: dl.svc.self.ID, At: off}
		place = dl.svc.chains.ledger.Step(dl.digest, s, s, time.Now()).Place
	}
	dl.position.assign(place, "")
}
