package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

const (
	// stagedHeader on a PUT names the staged copy that the body completes.
	stagedHeader = "Flotilla-Staged"
	// maxStagedEntries limits the entries of stagedCopies, most of which hold no file.
	maxStagedEntries = 1024
	// maxStageIDLength limits the ID of a chain.
	maxStageIDLength = 64

	// After a stop request, a stream that still delivers bytes gets twice its age to catch up, within
	// these bounds. A cut wastes its connection and the bytes in flight.
	minCatchUpTimeout, maxCatchUpTimeout = 20 * time.Millisecond, 500 * time.Millisecond
	// catchUpIdleTimeout is how long such a stream may deliver nothing.
	catchUpIdleTimeout = 50 * time.Millisecond
)

// stagedBlob is a blob on disk whose digest is not known yet; see disk.StagedBlob.
type stagedBlob = interface {
	Append(ctx context.Context, r io.Reader) error
	Size() int64
	Commit(d digest.Digest) error
	Discard()
}

// stagingStore is the part of Local that stages blobs.
type stagingStore interface {
	Stage(ctx context.Context, alg digest.Algorithm) (stagedBlob, error)
}

// stageStopRequest asks a node to stop the stream of a staged copy, and for the bytes that it has.
type stageStopRequest struct {
	ID string `json:"id"`
}

// stagedCopy is the beginning of a blob that another node is still receiving from its client. It is no
// copy yet: nothing reads or counts it before a PUT has brought the rest and the digest.
type stagedCopy struct {
	began    time.Time
	body     *peers.CopyRequestBody // the stream; nil if the stop request came first
	limited  io.Reader              // body, at the rate that its link allows
	received atomic.Int64           // bytes read from body
	isCut    atomic.Bool            // a stop request has closed body
	ended    chan struct{}          // closed when the stream is over and size is set
	size     int64                  // bytes kept
	taken    chan struct{}          // closed when the entry leaves stagedCopies

	// blob is nil if nothing was kept. The stream's handler owns it until ended is closed, and then
	// the caller that takes the entry owns it.
	blob stagedBlob
	// onward has the stream to the next node of the chain, if there is one. It is set together with blob.
	onward stagedUpload
}

func newStagedCopy(body *peers.CopyRequestBody) *stagedCopy {
	return &stagedCopy{began: time.Now(), body: body, ended: make(chan struct{}), taken: make(chan struct{})}
}

// Read reads from the stream.
func (c *stagedCopy) Read(p []byte) (int, error) {
	n, err := c.limited.Read(p)
	c.received.Add(int64(n))
	return n, err
}

// stop ends the incoming stream, and returns the number of bytes staged. While bytes are still arriving, it
// first waits briefly for the stream to end by itself.
func (c *stagedCopy) stop(ctx context.Context) (int64, error) {
	limit := time.After(min(max(2*time.Since(c.began), minCatchUpTimeout), maxCatchUpTimeout))
	for before, isLate := int64(-1), false; !isLate && c.received.Load() > before; {
		before = c.received.Load()
		select {
		case <-c.ended:
			return c.size, nil
		case <-limit:
			isLate = true
		case <-time.After(catchUpIdleTimeout):
		}
	}
	c.isCut.Store(true)
	if c.body != nil {
		_ = c.body.Close()
	}
	select {
	case <-c.ended:
		return c.size, nil
	case <-ctx.Done():
		return 0, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
}

// stagedCopies holds this node's staged copies. The zero value is ready to use.
type stagedCopies struct {
	mu    sync.Mutex
	byID  map[string]*stagedCopy
	files atomic.Int64 // staged blobs on disk
}

// getOrAdd returns the entry for id, which is c if there was none. It returns nil if c cannot be added.
func (t *stagedCopies) getOrAdd(id string, c *stagedCopy) *stagedCopy {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID[id] == nil && len(t.byID) < maxStagedEntries && id != "" && len(id) <= maxStageIDLength {
		if t.byID == nil {
			t.byID = map[string]*stagedCopy{}
		}
		t.byID[id] = c
	}
	return t.byID[id]
}

// take removes the entry for id if its stream has ended, and returns its blob or nil, and its onward stream.
// The caller must pass the blob to discard.
func (t *stagedCopies) take(id string) (blob stagedBlob, onward stagedUpload) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.byID[id]
	if c == nil {
		return nil, onward
	}
	select {
	case <-c.ended:
	default:
		return nil, onward
	}
	delete(t.byID, id)
	close(c.taken)
	return c.blob, c.onward
}

// create creates an empty staged blob in store, unless maxStagedUploads already exist. The caller must pass
// the blob to discard.
func (t *stagedCopies) create(ctx context.Context, store stagingStore, alg digest.Algorithm) (blob stagedBlob, err error) {
	if t.files.Add(1) > maxStagedUploads {
		err = oci.ErrUnavailable.Because("too many staged copies")
	} else {
		blob, err = store.Stage(ctx, alg)
	}
	if err != nil {
		t.files.Add(-1)
	}
	return blob, err
}

// discard frees blob, which may be nil or committed.
func (t *stagedCopies) discard(blob stagedBlob) {
	if blob != nil {
		blob.Discard()
		t.files.Add(-1)
	}
}

// endStagedCopy marks the stream of c as over, and discards the entry unless a PUT takes it within
// Patience.Link.
func (b *Blobs) endStagedCopy(ctx context.Context, id string, c *stagedCopy) {
	close(c.ended)
	discard := func() {
		blob, _ := b.stagedCopies.take(id)
		b.stagedCopies.discard(blob)
	}
	expire := func(ctx context.Context) {
		select {
		case <-c.taken:
			return
		case <-ctx.Done():
		case <-time.After(b.self.Timeouts.Link):
		}
		discard()
	}
	if !b.self.Tasks.Start(ctx, expire) {
		discard()
	}
}

// serveStageStream receives an upload that a peer streams while the client is still sending it. It stores the
// bytes as a staged copy, and forwards them to the next node in the chain.
func (b *Blobs) serveStageStream(w http.ResponseWriter, r *http.Request) error {
	chain, err := b.parseStageChain(r)
	if err != nil {
		return err
	}
	if (chain.digest != "" && (b.local.Has(chain.digest) || b.downloads.IsRunning(chain.digest))) ||
		b.declinesRemoteStream(w.Header(), r, chain) {
		return oci.ErrUnsupported.Because("this node needs no staged copy")
	}
	if err := b.refuseIfDraining(); err != nil {
		return err
	}
	blob, err := b.stagedCopies.create(r.Context(), b.local, chain.algorithm)
	if err != nil {
		return err
	}
	// The sender gives up first, after Patience.Link without bytes from its client.
	c := newStagedCopy(peers.NewCopyRequestBody(w, r, b.self.Timeouts.Link+b.self.Timeouts.Stall))
	if b.stagedCopies.getOrAdd(chain.id, c) != c {
		b.stagedCopies.discard(blob)
		return oci.ErrUnsupported.Because("the upload has ended, or is staged here already")
	}
	limited := b.links.LimitRequestBody(w, r, c.body, func() Cause { return CausePush })
	if b.isStreamOnTrial(r) {
		link.PutOnTrial(limited) // the copy that follows a failed stream can be a delta
	}
	c.limited = limited
	err = b.receiveStagedCopy(r.Context(), chain, c, blob)
	_ = limited.Close()
	c.body.Finish(w) // a stop request must not touch the connection after the handler has returned
	b.endStagedCopy(r.Context(), chain.id, c)
	if err != nil {
		// net/http would keep the connection for a while, and the sender's buffers would fill the link.
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_ = conn.Close()
			return nil
		}
	}
	return err
}

// receiveStagedCopy writes the stream of c to blob, and forwards it to the nodes of chain. If the stream ends
// normally or is cut by a stop request, c takes ownership of blob. Any other error means that the upload has
// failed, so blob is discarded.
func (b *Blobs) receiveStagedCopy(ctx context.Context, chain stageChain, c *stagedCopy, blob stagedBlob) error {
	var next *stageStream
	err := blob.Append(ctx, observedBody{c, func(from, to int64, open func() (growingFile, error)) {
		if from == 0 && len(chain.nodes) > 0 {
			next = b.startStageStream(ctx, chain, open, nil, func() {})
		}
		if next != nil {
			next.grow(to)
		}
	}})
	if err != nil && !(c.isCut.Load() && errors.Is(err, oci.ErrUploadInvalid)) {
		if next != nil {
			next.abort()
		}
		b.stagedCopies.discard(blob)
		return err
	}
	if next != nil {
		next.end()
		c.onward.streams = []*stageStream{next}
	}
	c.blob, c.size = blob, blob.Size()
	return err
}

// parseStageChain decodes the request of sendStageStream. The chain's nodes are those that follow this one.
func (b *Blobs) parseStageChain(r *http.Request) (chain stageChain, err error) {
	query := r.URL.Query()
	members := b.self.Members.Ring()
	isOutsider := func(id string) bool {
		n, isMember := members.Node(id)
		return !isMember || n.Zone != b.self.Zone || id == b.self.ID
	}
	if _, isMember := members.Node(peer.Caller(r.Context())); !isMember {
		return chain, oci.ErrUnsupported.Because("only a member can stage a copy")
	}
	chain.id, chain.nodes = r.PathValue("id"), slices.DeleteFunc(splitIDs(query.Get("next")), isOutsider)
	if chain.algorithm, err = oci.ParseAlgorithm(query.Get("algorithm")); err == nil && query.Get("digest") != "" {
		chain.digest, err = oci.ParseDigest(query.Get("digest"))
	}
	return chain, err
}

// serveStageStop ends the stream of a staged copy, and responds with the number of bytes staged. If the
// stream has not arrived yet, it adds an empty entry, so that this node refuses the stream later.
func (b *Blobs) serveStageStop(w http.ResponseWriter, r *http.Request) error {
	var req stageStopRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, peers.MaxMessageSize)).Decode(&req); err != nil {
		return oci.ErrUnsupported.Because("the request to stop a staged copy cannot be parsed")
	}
	empty := newStagedCopy(nil)
	c := b.stagedCopies.getOrAdd(req.ID, empty)
	switch c {
	case nil:
		return oci.ErrUploadUnknown
	case empty:
		b.endStagedCopy(r.Context(), req.ID, c)
	}
	size, err := c.stop(r.Context())
	if err != nil {
		return err
	}
	return peers.WriteJSON(w, uploadSizeResponse{Size: size})
}

// commitStagedCopy appends the body of the PUT r to blob, which may be nil, and stores it as d.
func (b *Blobs) commitStagedCopy(w http.ResponseWriter, r *http.Request, blob stagedBlob, d digest.Digest) error {
	if blob == nil {
		return oci.ErrUploadUnknown
	}
	staged := blob.Size()
	if r.ContentLength != 0 {
		body := peers.NewCopyRequestBody(w, r, b.self.Timeouts.Stall)
		defer body.Finish(w)
		limited := b.links.LimitRequestBody(w, r, body, func() Cause { return CausePush })
		defer limited.Close()
		if err := blob.Append(r.Context(), limited); err != nil {
			return err
		}
	}
	if err := blob.Commit(d); err != nil {
		return err
	}
	if _, _, isRemote := b.links.RemoteZoneAndCause(r); isRemote {
		b.deltas.NoteLayer(d, blob.Size())
	}
	b.self.Stats.Update(func(s *Stats) { s.BytesStaged += staged })
	return nil
}
