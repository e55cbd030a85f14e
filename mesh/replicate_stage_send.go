package mesh

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

const (
	// minStagedSize is how many bytes of an upload must arrive before staging starts. Smaller blobs are
	// copied too quickly to gain from it.
	minStagedSize = 1 << 20
	// An upload that has taken slowUploadDelay is staged from minSlowStagedSize. If the client's link is as fast as this
	// node's, a stream never makes up for a late start.
	slowUploadDelay   = 50 * time.Millisecond
	minSlowStagedSize = 32 << 10
	// maxStagedUploads limits the uploads that a node streams at once, and the copies that it stages. So
	// many transfers already overlap with each other.
	maxStagedUploads = 16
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
	nodes     []string      // the receivers, in order; all are in one zone
	repo      string        // repository of the upload, if known
	isRemote  bool          // the receivers are in another zone than the sender

	// picksEntry means that only the first of nodes that accepts the stream gets it. This entry node need
	// not own the blob. It stores a confirming copy, and then relays that to the owners in its zone.
	picksEntry bool
}

// stageStream sends a growing file to the next node of a chain. It reads from the file, so a slow
// receiver delays the writer only through stagedUpload.waitForLinks.
type stageStream struct {
	chain    stageChain
	file     growingFile
	size     atomic.Int64  // bytes in the file
	hasEnded atomic.Bool   // the file has stopped growing
	changed  chan struct{} // capacity 1; signals a change of size or hasEnded
	grown    chan struct{} // capacity 1; signals a change of size to awaitSize
	abort    func()        // breaks the stream, so that the receivers discard their copies

	receiver    atomic.Value    // string: the node that has asked for the bytes
	sent        atomic.Int64    // bytes handed to the connection
	acked       atomic.Int64    // bytes that a receiver in this zone has acknowledged
	isDeclined  atomic.Bool     // the receiver's zone wants no stream of this upload
	isCompared  atomic.Bool     // the receiver has left the decision to streamWhileNew
	isDelivered atomic.Bool     // the receiver has acknowledged the whole file
	over        chan struct{}   // closed when nothing more is sent
	progressed  chan<- struct{} // signals a change of sent or over; may be nil
}

// entryNode returns the node that has accepted the stream on behalf of its zone. Until one has, that is the first of
// a fixed chain, or "".
func (s *stageStream) entryNode() string {
	node, isAccepted := s.receiver.Load().(string)
	if !isAccepted && !s.chain.picksEntry {
		return s.chain.nodes[0]
	}
	return node
}

func (s *stageStream) isOver() bool {
	select {
	case <-s.over:
		return true
	default:
		return false
	}
}

// waitForDelivery waits until the stream is over, and reports whether its receiver has the whole file.
func (s *stageStream) waitForDelivery(ctx context.Context) bool {
	select {
	case <-s.over:
	case <-ctx.Done():
	}
	return s.isDelivered.Load()
}

// waitWhileAcked waits until the stream is over. It gives up, and returns false, if the receiver acknowledges nothing for
// slowReceiverDelay.
func (s *stageStream) waitWhileAcked(ctx context.Context) bool {
	for before := int64(-1); s.acked.Load() > before; {
		before = s.acked.Load()
		select {
		case <-s.over:
			return true
		case <-ctx.Done():
			return false
		case <-time.After(slowReceiverDelay):
		}
	}
	return false
}

// grow records that the file has size bytes.
func (s *stageStream) grow(size int64) {
	s.size.Store(size)
	backoff.Wake(s.grown)
	backoff.Wake(s.changed)
}

// end lets the stream end after the bytes that the file has. The receivers keep their copies.
func (s *stageStream) end() {
	s.hasEnded.Store(true)
	backoff.Wake(s.changed)
}

// stageStreamReader is the body of a stageStream's request.
type stageStreamReader struct {
	stream      *stageStream
	receiver    string
	off         int64
	idleTimeout time.Duration
	aborted     <-chan struct{}
}

// Read waits until the file has more bytes, or has ended.
func (r *stageStreamReader) Read(p []byte) (int, error) {
	if r.off == 0 {
		r.stream.receiver.Store(r.receiver)
	}
	for s := r.stream; ; {
		hasEnded := s.hasEnded.Load() // before the size, which is final once this is set
		if available := s.size.Load() - r.off; available > 0 {
			n, err := s.file.ReadAt(p[:min(int64(len(p)), available, peers.ChunkSize)], r.off)
			r.off += int64(n)
			s.sent.Store(r.off)
			backoff.Wake(s.progressed)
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
func (b *Blobs) startStageStream(
	ctx context.Context, chain stageChain, open func() (growingFile, error), progressed chan<- struct{}, onDone func(),
) *stageStream {
	file, err := open()
	if err != nil {
		return nil
	}
	ctx, abort := context.WithCancel(context.WithoutCancel(ctx))
	s := &stageStream{
		chain: chain, file: file, changed: make(chan struct{}, 1), grown: make(chan struct{}, 1), abort: abort,
		over: make(chan struct{}), progressed: progressed,
	}
	send := func(task context.Context) {
		defer onDone()
		defer backoff.Wake(progressed)
		defer close(s.over)
		defer file.Close()
		defer abort()
		defer context.AfterFunc(task, abort)()
		for i := range chain.nodes { // a node that refuses is left out of the chain
			nodes := chain.nodes[i:]
			if chain.picksEntry {
				nodes = nodes[:1]
			}
			isAccepted, similar := b.sendStageStream(ctx, s, nodes)
			if len(similar) > 0 {
				b.streamWhileNew(ctx, s, nodes, similar)
				return
			}
			if isAccepted || s.isDeclined.Load() || s.hasEnded.Load() || ctx.Err() != nil {
				return
			}
		}
	}
	if !b.self.Tasks.Start(ctx, send) {
		abort()
		_ = file.Close()
		return nil
	}
	return s
}

// sendStageStream sends s to the first of nodes, which passes it on to the others. It reports whether
// that node asked for the bytes, or else with which layers it wants them compared. A failure needs no
// handling: the copy that follows the upload sends whatever a node lacks.
func (b *Blobs) sendStageStream(ctx context.Context, s *stageStream, nodes []string) (isAccepted bool, similar []digest.Digest) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	query := url.Values{
		"algorithm": {s.chain.algorithm.String()}, "digest": {s.chain.digest.String()}, "next": {strings.Join(nodes[1:], ",")},
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPatch,
		"https://"+nodes[0]+"/blobs/staged/"+url.PathEscape(s.chain.id)+"?"+query.Encode(), nil)
	if err != nil {
		return false, nil
	}
	reader := &stageStreamReader{stream: s, receiver: nodes[0], idleTimeout: b.self.Timeouts.Link, aborted: ctx.Done()}
	body := peers.NewOutgoingBody(reader, peers.SendTimeouts{
		Stall: b.self.Timeouts.Stall, Answer: b.self.Timeouts.Link, IsPeerDown: func() bool { return b.self.Members.Down(nodes[0]) },
	}, cancel)
	body.Counter = b.links.SetCauseHeader(req.Header, nodes[0], CausePush)
	body.AckCounter = &s.acked
	if s.chain.isRemote && !s.isCompared.Load() {
		b.offerComparison(req.Header, s)
	}
	if resp, err := b.peers.DoWithBody(req, body, -1, true); err == nil {
		if resp.StatusCode == http.StatusOK {
			s.isDelivered.Store(true)
		} else if s.chain.isRemote && errors.Is(peers.DecodeError(resp), oci.ErrUnsupported) {
			similar = parseSimilarLayers(resp.Header)
			s.isDeclined.Store(len(similar) == 0)
		}
		_ = resp.Body.Close()
	}
	sent, _ := body.Finish()
	b.self.Stats.Update(func(s *Stats) { s.BytesToPeers += sent })
	return body.HasStarted(), similar
}

// errNothingStaged means that a copy must be offered in the ordinary way.
var errNothingStaged = errors.New("the node has no usable staged copy")

// completeStagedCopy tells node to stop receiving its staged copy, and then sends it the rest of the blob d
// from f, together with the digest.
func (b *Blobs) completeStagedCopy(
	ctx context.Context, node string, d digest.Digest, offer copyOffer, f io.ReadSeeker, size int64,
) (*http.Response, error) {
	var staged uploadSizeResponse
	slow := time.AfterFunc(slowReceiverDelay, offer.onSlow)
	timeout := b.self.Timeouts.Answer
	if _, isRemote := b.self.RemoteZoneOf(node); isRemote { // giving up would send the blob over the link again
		timeout = b.self.Timeouts.Link
	}
	err := b.peers.CallJSON(ctx, timeout, node, "/blobs/staged/stop", stageStopRequest{ID: offer.stagedID}, &staged)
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

// discardDamagedCopies makes the receivers of onward drop the bytes that did not match d here. Each gets the digest,
// and finds the mismatch itself.
func (b *Blobs) discardDamagedCopies(ctx context.Context, onward stagedUpload, d digest.Digest) {
	for _, s := range onward.streams {
		b.self.Tasks.Start(ctx, func(ctx context.Context) {
			if s.waitForDelivery(ctx) {
				offer := copyOffer{cause: CausePush, stagedID: s.chain.id, onSlow: func() {}}
				_, _ = b.putCopy(ctx, s.entryNode(), d, offer, nil, 0) // after a failure, the staged copy expires
			}
		})
	}
}
