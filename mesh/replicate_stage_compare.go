package mesh

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// An upload is streamed to another zone only while its content is new there. Otherwise it crosses after its end: as a
// delta, or not at all. The receiver names its layers that may have the content, and the sender compares them with
// the bytes that have arrived.

const (
	// fingerprintHeader on a stream stands in for the digest, which the client names last.
	fingerprintHeader = "Flotilla-Fingerprint"
	// similarLayersHeader on the refusal of a stream lists the layers with which the sender should compare the upload.
	similarLayersHeader = "Flotilla-Similar-Layers"

	// An upload is compared when it has firstComparedSize bytes, and again whenever it has doubled.
	// Content that the other zone has may come late in a layer, and the doubling keeps the comparisons few.
	firstComparedSize = 4 << 20
)

// fingerprintStore is the part of Local that finds blobs by their first minStagedSize bytes.
type fingerprintStore interface {
	Fingerprint(f io.ReaderAt) (uint64, error)
	FindByFingerprint(ctx context.Context, fingerprint uint64) (found []digest.Digest, isComplete bool)
}

// fingerprintMatches lists the blobs that have one fingerprint.
type fingerprintMatches struct {
	Digests    []digest.Digest `json:"digests"`
	IsComplete bool            `json:"complete"`
}

// offerComparison adds the headers by which the receiver of s finds similar layers.
func (b *Blobs) offerComparison(h http.Header, s *stageStream) {
	if b.deltas.CanSend() {
		h.Set(peers.DeltaOfferHeader, strconv.Quote(s.chain.repo))
	}
	if s.chain.digest == "" {
		if fingerprint, err := b.local.Fingerprint(s.file); err == nil {
			h.Set(fingerprintHeader, strconv.FormatUint(fingerprint, 10))
		}
	}
}

// declinesRemoteStream reports whether r is a stream from another zone whose content this zone may have. It sets
// similarLayersHeader in response if a comparison can settle that.
func (b *Blobs) declinesRemoteStream(response http.Header, r *http.Request, chain stageChain) bool {
	zone, _, isRemote := b.links.RemoteZoneAndCause(r)
	if !isRemote {
		return false
	}
	if chain.digest != "" && len(b.deltas.LocateInZone(r.Context(), []digest.Digest{chain.digest})) > 0 {
		return true
	}
	var similar []string
	if fingerprint := r.Header.Get(fingerprintHeader); fingerprint != "" {
		matches := b.findFingerprintInZone(r.Context(), fingerprint)
		if !matches.IsComplete {
			return true
		}
		for _, d := range matches.Digests {
			similar = append(similar, d.String())
		}
	}
	for _, base := range b.findBasesForStream(r, zone, chain) {
		similar = append(similar, base.Digest.String())
	}
	if len(similar) > 0 && !b.alwaysDeltas {
		response.Set(similarLayersHeader, strings.Join(similar[:min(len(similar), deltas.MaxBases)], ","))
	}
	return len(similar) > 0
}

// findBasesForStream returns this zone's layers of the stream's repository, unless the link is too fast for a delta.
func (b *Blobs) findBasesForStream(r *http.Request, zone string, chain stageChain) []deltas.Base {
	repo, err := strconv.Unquote(r.Header.Get(peers.DeltaOfferHeader))
	if err != nil || !b.deltas.CanReceive() {
		return nil
	}
	class, _ := b.links.Classify(zone, b.deltas.BreakEvenRate(deltas.CompressedBlob))
	if class == link.Fast || b.isStreamOnTrial(r) {
		return nil
	}
	// No image has the blob yet, so any unknown digest finds the same layers.
	return b.deltas.FindEarlierInZone(r.Context(), cmp.Or(chain.digest, digest.FromString(chain.id)), repo)
}

// isStreamOnTrial reports whether r is a stream over a link that was fast, but has no current measurement. The stream itself
// then measures it, which spares the push the round trips of a probe.
func (b *Blobs) isStreamOnTrial(r *http.Request) bool {
	zone, _, isRemote := b.links.RemoteZoneAndCause(r)
	if !isRemote || !b.deltas.CanReceive() {
		return false
	}
	return b.links.IsPresumedFast(zone, b.deltas.BreakEvenRate(deltas.CompressedBlob))
}

// findFingerprintInZone asks the live nodes of this zone. The result is incomplete if one cannot tell.
func (b *Blobs) findFingerprintInZone(ctx context.Context, fingerprint string) fingerprintMatches {
	all := b.findLocalFingerprint(ctx, fingerprint)
	if !all.IsComplete {
		return all
	}
	answers, silent := peer.Gather(ctx, b.peers.ZonePeers(), nil, 0, func(ctx context.Context, n ring.Node) (m fingerprintMatches, err error) {
		err = b.peers.CallJSON(ctx, b.self.Timeouts.Answer, n.ID, "/blobs/fingerprints?value="+fingerprint, nil, &m)
		return m, err
	})
	all.IsComplete = len(silent) == 0
	for _, a := range answers {
		all.Digests = append(all.Digests, a.Value.Digests...)
		all.IsComplete = all.IsComplete && a.Value.IsComplete
	}
	slices.Sort(all.Digests)
	all.Digests = slices.Compact(all.Digests)
	return all
}

func (b *Blobs) findLocalFingerprint(ctx context.Context, text string) fingerprintMatches {
	fingerprint, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return fingerprintMatches{}
	}
	ctx, cancel := context.WithTimeout(ctx, b.self.Timeouts.Answer/2)
	defer cancel()
	found, isComplete := b.local.FindByFingerprint(ctx, fingerprint)
	return fingerprintMatches{found[:min(len(found), deltas.MaxBases)], isComplete}
}

// serveFingerprint answers GET /blobs/fingerprints.
func (b *Blobs) serveFingerprint(w http.ResponseWriter, r *http.Request) error {
	return peers.WriteJSON(w, b.findLocalFingerprint(r.Context(), r.URL.Query().Get("value")))
}

// parseSimilarLayers returns the valid digests in similarLayersHeader.
func parseSimilarLayers(h http.Header) (similar []digest.Digest) {
	for text := range strings.SplitSeq(h.Get(similarLayersHeader), ",") {
		if d, err := oci.ParseDigest(text); err == nil && len(similar) < deltas.MaxBases {
			similar = append(similar, d)
		}
	}
	return similar
}

// streamWhileNew sends s to nodes if its beginning is in none of the similar layers. It breaks the stream once later
// bytes are, so the link carries at most a few times the new bytes before a delta takes over.
func (b *Blobs) streamWhileNew(ctx context.Context, s *stageStream, nodes []string, similar []digest.Digest) {
	s.isCompared.Store(true)
	backoff.Wake(s.progressed)
	bases := b.deltas.LocateInZone(ctx, similar)
	if len(bases) < len(similar) || !s.awaitSize(ctx, firstComparedSize, b.self.Timeouts.Link) ||
		!b.deltas.IsUploadNew(ctx, s.file, firstComparedSize, bases) {
		s.isDeclined.Store(true)
		return
	}
	var comparing sync.WaitGroup
	defer comparing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	comparing.Go(func() {
		for size := int64(2 * firstComparedSize); s.awaitSize(ctx, size, b.self.Timeouts.Link); size *= 2 {
			if !b.deltas.IsUploadNew(ctx, s.file, size, bases) && ctx.Err() == nil && !s.hasEnded.Load() {
				s.isDeclined.Store(true)
				cancel()
			}
		}
	})
	b.sendStageStream(ctx, s, nodes)
}

// awaitSize reports whether the file has reached size before the upload paused for idleTimeout, or ctx ended.
func (s *stageStream) awaitSize(ctx context.Context, size int64, idleTimeout time.Duration) bool {
	for s.size.Load() < size {
		select {
		case <-s.grown:
		case <-time.After(idleTimeout):
			return false
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}
