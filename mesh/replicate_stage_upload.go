package mesh

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// maxStageLag is how many bytes an upload may be ahead of its fastest stream to another zone.
	maxStageLag = 1 << 20
	// An upload is never slowed below these bytes per second, so that its sender sees progress despite
	// socket buffers of megabytes: a proxy within a minute, and a forwarding node within Patience.Stall.
	minPacedRate, minForwardedRate = 64 << 10, 512 << 10
)

// stagedUpload is the streams of one upload. The zero value has none.
type stagedUpload struct {
	streams    []*stageStream
	began      time.Time
	progressed chan struct{} // capacity 1; signals that a stream has sent bytes or is over
}

func (u stagedUpload) abort() {
	for _, s := range u.streams {
		s.abort()
	}
}

// streamTo returns the stream from which node may have a staged copy, or nil.
func (u stagedUpload) streamTo(node string) *stageStream {
	for _, s := range u.streams {
		if s.entryNode() == node || (!s.chain.picksEntry && slices.Contains(s.chain.nodes, node)) {
			return s
		}
	}
	return nil
}

// entryNodes returns those of nodes that have accepted the upload on behalf of their zone.
func (u stagedUpload) entryNodes(nodes []ring.Node) []ring.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool {
		return !slices.ContainsFunc(u.streams, func(s *stageStream) bool { return s.entryNode() == n.ID })
	})
}

// countAcked returns the bytes that node has acknowledged as an entry node.
func (u stagedUpload) countAcked(node string) int64 {
	if s := u.streamTo(node); s != nil && s.entryNode() == node {
		return s.acked.Load()
	}
	return 0
}

// isAheadOfLinks reports whether the push will have to wait for a stream to another zone, and all of them lag.
func (u stagedUpload) isAheadOfLinks() (isAhead bool) {
	for _, s := range u.streams {
		switch {
		case !s.chain.isRemote:
		case s.isDeclined.Load(): // that zone may confirm the push with few bytes
			return false
		case s.isOver() || (s.entryNode() == "" && !s.isCompared.Load() && time.Since(u.began) > slowReceiverDelay):
		case s.isCompared.Load() && s.size.Load() < firstComparedSize:
			return false
		case s.size.Load()-s.sent.Load() <= maxStageLag:
			return false
		default:
			isAhead = true
		}
	}
	return isAhead
}

// waitForLinks holds back an upload that has just written so many bytes, while it is ahead of its links.
// The push takes no longer for it, but waits while bytes flow, and not in the silence after the last one,
// which clients and proxies limit.
func (u stagedUpload) waitForLinks(ctx context.Context, written int64) {
	if !u.isAheadOfLinks() {
		return
	}
	rate := int64(minPacedRate)
	if peer.Caller(ctx) != "" {
		rate = minForwardedRate
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(written*int64(time.Second)/rate))
	defer cancel()
	for ctx.Err() == nil && u.isAheadOfLinks() {
		select {
		case <-u.progressed:
		case <-ctx.Done():
		}
	}
}

// stagedUploads holds this node's uploads that have a running stream. The zero value is ready to use.
type stagedUploads struct {
	mu    sync.Mutex
	byKey map[string]stagedUpload // by the upload's local ID, or a random key for a blob that is put whole
}

func (t *stagedUploads) get(key string) stagedUpload {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byKey[key]
}

// take removes an upload, and returns it.
func (t *stagedUploads) take(key string) stagedUpload {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.byKey[key]
	delete(t.byKey, key)
	return u
}

// removeIfOver removes an upload whose streams are all over.
func (t *stagedUploads) removeIfOver(key string) {
	if !slices.ContainsFunc(t.get(key).streams, func(s *stageStream) bool { return !s.isOver() }) {
		t.take(key)
	}
}

// abort makes the receivers discard what they have of an upload.
func (t *stagedUploads) abort(key string) { t.take(key).abort() }

// abortIfDiscarded calls abort if err means that Local has discarded the upload. After other errors the
// client may resume, and the streams wait for that.
func (t *stagedUploads) abortIfDiscarded(key string, err error) {
	if errors.Is(err, oci.ErrDigestInvalid) || errors.Is(err, oci.ErrDiskFull) {
		t.abort(key)
	}
}

// finish ends the streams of an upload that is now stored as the blob d. It returns the upload with those
// streams that may have left staged copies.
func (t *stagedUploads) finish(key string, d digest.Digest) stagedUpload {
	u := t.take(key)
	var usable []*stageStream
	for _, s := range u.streams {
		if s.isOver() || s.chain.algorithm != d.Algorithm() || (s.chain.picksEntry && s.entryNode() == "") {
			s.abort()
			continue
		}
		s.end()
		usable = append(usable, s)
	}
	u.streams = usable
	return u
}

// withStaging wraps r, a request body of the upload identified by key, so that the bytes are streamed to
// other nodes as they are written. d is "" until the client names the digest. repo may be "".
// The streams start no later than at the write that crosses minStagedSize, so no more than that is streamed twice.
func (b *Blobs) withStaging(ctx context.Context, key, repo string, d digest.Digest, r io.Reader) io.Reader {
	if r == nil {
		return nil
	}
	began := time.Now()
	isPlanned := false
	return observedBody{r, func(from, to int64, open func() (growingFile, error)) {
		if !isPlanned && from < minStagedSize && b.isWorthStaging(to, time.Since(began)) {
			isPlanned = true
			b.startStaging(ctx, key, b.planStageChains(d, repo), open)
		}
		u := b.stagedUploads.get(key)
		for _, s := range u.streams {
			s.grow(to)
		}
		u.waitForLinks(ctx, to-from)
	}}
}

// isWorthStaging reports whether to stream an upload that has reached size in the given time. A stream to another zone
// needs minStagedSize bytes for its fingerprint.
func (b *Blobs) isWorthStaging(size int64, elapsed time.Duration) bool {
	if size >= minStagedSize {
		return true
	}
	return size >= minSlowStagedSize && elapsed >= slowUploadDelay && b.self.Members.Ring().WriteQuorum().Zones < 2
}

// startStaging starts a stream of the upload to each chain, unless it or maxStagedUploads others are being streamed.
func (b *Blobs) startStaging(ctx context.Context, key string, chains []stageChain, open func() (growingFile, error)) {
	t := &b.stagedUploads
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, isStreamed := t.byKey[key]; isStreamed || len(t.byKey) >= maxStagedUploads {
		return
	}
	if t.byKey == nil {
		t.byKey = map[string]stagedUpload{}
	}
	u := stagedUpload{began: time.Now(), progressed: make(chan struct{}, 1)}
	for _, chain := range chains {
		if s := b.startStageStream(ctx, chain, open, u.progressed, func() { t.removeIfOver(key) }); s != nil {
			u.streams = append(u.streams, s)
			t.byKey[key] = u
		}
	}
}
