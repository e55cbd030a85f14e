package mesh

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// minStagedSize is how many bytes of an upload must arrive before staging starts. Smaller blobs are
	// copied too quickly to gain from it.
	minStagedSize = 1 << 20
	// maxStagedUploads limits the uploads that a node streams at once, and the copies that it stages. So
	// many transfers already overlap with each other.
	maxStagedUploads = 16
	// stageChunkSize lets a chunk of the stream, with its framing, fill exactly four TLS records.
	stageChunkSize = 64<<10 - 8
)

var errUploadIdle = errors.New("the upload has paused")

// growingFile reads the file of an upload or of a staged copy while it is written.
type growingFile = interface {
	io.ReaderAt
	io.Closer
}

// observedBody is a body that Local tells about each write of its bytes; see disk.WriteObserver.
type observedBody struct {
	io.Reader
	onWrite func(from, to int64, open func() (growingFile, error))
}

func (o observedBody) ObserveWrite(from, to int64, open func() (growingFile, error)) {
	o.onWrite(from, to, open)
}

// stageChain names the staged copies of one upload, and the nodes that pass its bytes on to each other.
type stageChain struct {
	id        string
	algorithm digest.Algorithm
	digest    digest.Digest // the digest that the client announced, or ""
	nodes     []string      // the receivers, in order
}

// stageStream sends a growing file to the next node of a chain. It reads from the file, so a slow
// receiver never delays the writer.
type stageStream struct {
	chain    stageChain
	file     growingFile
	size     atomic.Int64  // bytes in the file
	hasEnded atomic.Bool   // the file has stopped growing
	changed  chan struct{} // capacity 1; signals a change of size or hasEnded
	abort    func()        // breaks the stream, so that the receivers discard their copies
}

// grow records that the file has size bytes.
func (s *stageStream) grow(size int64) {
	s.size.Store(size)
	s.signalChange()
}

// end lets the stream end after the bytes that the file has. The receivers keep their copies.
func (s *stageStream) end() {
	s.hasEnded.Store(true)
	s.signalChange()
}

func (s *stageStream) signalChange() {
	select {
	case s.changed <- struct{}{}:
	default: // a signal is already pending
	}
}

// stageStreamReader is the body of a stageStream's request.
type stageStreamReader struct {
	stream      *stageStream
	off         int64
	idleTimeout time.Duration
	aborted     <-chan struct{}
}

// Read waits until the file has more bytes, or has ended.
func (r *stageStreamReader) Read(p []byte) (int, error) {
	for s := r.stream; ; {
		hasEnded := s.hasEnded.Load() // before the size, which is final once this is set
		if available := s.size.Load() - r.off; available > 0 {
			n, err := s.file.ReadAt(p[:min(int64(len(p)), available, stageChunkSize)], r.off)
			r.off += int64(n)
			return n, err
		}
		if hasEnded {
			return 0, io.EOF
		}
		select {
		case <-s.changed:
		case <-r.aborted:
			return 0, context.Canceled
		case <-time.After(r.idleTimeout):
			return 0, errUploadIdle
		}
	}
}

// startStageStream streams the file to chain in the background, and calls onDone when that is over. It
// returns nil, and never calls onDone, if it cannot start.
func (b *Blobs) startStageStream(ctx context.Context, chain stageChain, open func() (growingFile, error), onDone func()) *stageStream {
	file, err := open()
	if err != nil {
		return nil
	}
	ctx, abort := context.WithCancel(context.WithoutCancel(ctx))
	s := &stageStream{chain: chain, file: file, changed: make(chan struct{}, 1), abort: abort}
	send := func(task context.Context) {
		defer onDone()
		defer file.Close()
		defer abort()
		defer context.AfterFunc(task, abort)()
		for i := range chain.nodes { // a node that refuses is left out of the chain
			if isAccepted := b.sendStageStream(ctx, s, chain.nodes[i:]); isAccepted || s.hasEnded.Load() || ctx.Err() != nil {
				return
			}
		}
	}
	if !b.tasks.start(ctx, send) {
		abort()
		_ = file.Close()
		return nil
	}
	return s
}

// sendStageStream sends s to the first of nodes, which passes it on to the others. It reports whether
// that node asked for the bytes. A failure needs no handling: the copy that follows the upload sends
// whatever a node lacks.
func (b *Blobs) sendStageStream(ctx context.Context, s *stageStream, nodes []string) (isAccepted bool) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	query := url.Values{"algorithm": {s.chain.algorithm.String()}, "digest": {s.chain.digest.String()}, "next": {strings.Join(nodes[1:], ",")}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPatch, "https://"+nodes[0]+"/blobs/staged/"+url.PathEscape(s.chain.id)+"?"+query.Encode(), nil)
	if err != nil {
		return false
	}
	body := newOutgoingBody(&stageStreamReader{stream: s, idleTimeout: b.timeouts.Link, aborted: ctx.Done()}, sendTimeouts{
		stall: b.timeouts.Stall, answer: b.timeouts.Stall, isPeerDown: func() bool { return b.members.Down(nodes[0]) },
	}, cancel)
	if resp, err := b.doWithBody(req, body, -1, true); err == nil {
		_ = resp.Body.Close()
	}
	sent, _ := body.finish()
	b.stats.update(func(s *Stats) { s.BytesToPeers += sent })
	return body.hasStarted()
}

// stagedUploads holds the streams of this node's uploads. The zero value is ready to use.
type stagedUploads struct {
	mu    sync.Mutex
	byKey map[string]*stageStream // by the upload's local ID, or a random key for a blob that is put whole
}

// take removes the stream of an upload, and returns it or nil.
func (u *stagedUploads) take(key string) *stageStream {
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.byKey[key]
	delete(u.byKey, key)
	return s
}

// abort makes the receivers discard what they have of an upload.
func (u *stagedUploads) abort(key string) {
	if s := u.take(key); s != nil {
		s.abort()
	}
}

// abortIfDiscarded calls abort if err means that Local has discarded the upload. After other errors the
// client may resume, and the stream waits for that.
func (u *stagedUploads) abortIfDiscarded(key string, err error) {
	if errors.Is(err, oci.ErrDigestInvalid) || errors.Is(err, oci.ErrDiskFull) {
		u.abort(key)
	}
}

// finish ends the stream of an upload that is now stored as the blob d. It returns the chain whose nodes
// may have staged copies, which is empty if there is none.
func (u *stagedUploads) finish(key string, d digest.Digest) stageChain {
	s := u.take(key)
	if s == nil {
		return stageChain{}
	}
	if s.chain.algorithm != d.Algorithm() {
		s.abort()
		return stageChain{}
	}
	s.end()
	return s.chain
}

// withStaging wraps r, a request body of the upload identified by key, so that the bytes are streamed to the
// blob's owners as they are written. d is "" until the client names the digest. The stream starts at the
// write that crosses minStagedSize, so no upload is streamed twice.
func (b *Blobs) withStaging(ctx context.Context, key string, d digest.Digest, r io.Reader) io.Reader {
	if r == nil {
		return nil
	}
	return observedBody{r, func(from, to int64, open func() (growingFile, error)) {
		if to < minStagedSize {
			return
		}
		var chain stageChain
		if from < minStagedSize {
			chain = b.planStageChain(d)
		}
		u := &b.stagedUploads
		u.mu.Lock()
		defer u.mu.Unlock()
		if len(chain.nodes) > 0 && len(u.byKey) < maxStagedUploads {
			if s := b.startStageStream(ctx, chain, open, func() { u.take(key) }); s != nil {
				if u.byKey == nil {
					u.byKey = map[string]*stageStream{}
				}
				u.byKey[key] = s
			}
		}
		if s := u.byKey[key]; s != nil {
			s.grow(to)
		}
	}}
}

// planStageChain returns the nodes of this zone that are certain to get a copy of the blob d. If d is
// "", these are known only in a mesh whose live owners all hold every blob.
//
// Other zones are left out: the upload may still fail, the zone may have the blob or a base for a delta,
// and its link is too scarce to find that out afterwards.
func (b *Blobs) planStageChain(d digest.Digest) stageChain {
	chain := stageChain{id: rand.Text(), algorithm: digest.SHA256, digest: d}
	rankedBy := digest.FromString(chain.id) // spreads the first hop over the nodes
	if d != "" {
		if b.local.Has(d) { // the owners probably have it too
			return stageChain{}
		}
		rankedBy, chain.algorithm = d, d.Algorithm()
	}
	r := b.members.Ring()
	live := slices.DeleteFunc(r.Rank(rankedBy), func(n ring.Node) bool { return n.Down })
	if d == "" && len(live) > r.Replicas() {
		return stageChain{}
	}
	for _, n := range live[:min(r.Replicas(), len(live))] {
		if n.ID != b.id && n.Zone == b.zone && !b.isUnresponsive(n.ID) {
			chain.nodes = append(chain.nodes, n.ID)
		}
	}
	return chain
}

// errNothingStaged means that a copy must be offered in the ordinary way.
var errNothingStaged = errors.New("the node has no usable staged copy")

// completeStagedCopy tells node to stop receiving its staged copy, and then sends it the rest of the blob d
// from f, together with the digest. Every receiver thus gets the rest directly from this node, and is not
// delayed by slow nodes earlier in the chain.
func (b *Blobs) completeStagedCopy(ctx context.Context, node string, d digest.Digest, offer copyOffer, f io.ReadSeeker, size int64) (*http.Response, error) {
	var staged uploadSizeResponse
	slow := time.AfterFunc(slowReceiverDelay, offer.onSlow)
	err := b.callPeerJSON(ctx, b.timeouts.Answer, node, "/blobs/staged/stop", stageStopRequest{ID: offer.stagedID}, &staged)
	slow.Stop()
	if err != nil || staged.Size <= 0 || staged.Size > size {
		return nil, errNothingStaged
	}
	if _, err := f.Seek(staged.Size, io.SeekStart); err != nil {
		return nil, err
	}
	resp, err := b.putCopy(ctx, node, d, offer, f, size-staged.Size)
	if errors.Is(err, oci.ErrUploadUnknown) || errors.Is(err, oci.ErrDigestInvalid) {
		return nil, errNothingStaged
	}
	return resp, err
}
