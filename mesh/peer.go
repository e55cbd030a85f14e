package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// PeerHandler serves /blobs/ and /uploads/ to other members, whom the caller
// has proved to be members.
func (b *Blobs) PeerHandler() http.Handler {
	mux := http.NewServeMux()
	for pattern, serve := range map[string]func(http.ResponseWriter, *http.Request) error{
		"GET /blobs/{digest}":        b.serveBlob, // and HEAD
		"PUT /blobs/{digest}":        b.serveCopy,
		"POST /blobs/holdings":       b.serveHoldings,
		"POST /blobs/{digest}/line":  b.serveChainStep,
		"POST /blobs/{digest}/check": b.serveSizeCheck,
		"POST /blobs/wake":           b.serveWake,
		"POST /blobs/allowance":      b.serveAllowance,
		"GET /blobs/health":          b.serveHealth,
		"GET /blobs/transfers":       b.serveTransfers,
		"GET /blobs/garbage":         b.serveGarbage,
		"POST /uploads/{$}":          b.serveUploadStart,
		"PATCH /uploads/{id}":        b.uploadHandler(b.appendLocalUpload),
		"GET /uploads/{id}":          b.uploadHandler(b.localUploadSize),
		"PUT /uploads/{id}":          b.uploadHandler(b.finishLocalUpload),
		"DELETE /uploads/{id}":       b.uploadHandler(b.cancelLocalUpload),
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := serve(w, r); err != nil {
				writePeerError(w, err)
			}
		})
	}
	return mux
}

// callerKey is the key of the context's value that WithCaller adds.
type callerKey struct{}

// WithCaller returns a context for a request to PeerHandler that says which
// node, by its UUID, is proved to have sent it. Without that it is of no member.
func WithCaller(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, callerKey{}, id)
}

// callerID returns the node that WithCaller named, or "".
func callerID(ctx context.Context) string {
	id, _ := ctx.Value(callerKey{}).(string)
	return id
}

// serveBlob sends a blob, from an offset on: a whole one, or one that grows
// and has more than the offset by now. It begins a download only for a node of
// this zone that takes it for the zone's gateway.
func (b *Blobs) serveBlob(w http.ResponseWriter, r *http.Request) error {
	q, err := parseBlobRequest(r)
	if err != nil {
		return err
	}
	if !q.isRepair {
		b.unthrottle(q.digest)
	}
	stopKeepAlive := b.startKeepAlive(w, q)
	f, size, err := b.openForPeer(r.Context(), q)
	stopKeepAlive()
	if err != nil {
		return err
	}
	// Closing frees a Read that waits for the copy to grow.
	free := context.AfterFunc(r.Context(), func() { _ = f.Close() })
	defer func() {
		if free() {
			_ = f.Close()
		}
	}()
	if q.off >= size && q.off > 0 {
		return oci.ErrSizeInvalid.Because("the blob has only %d bytes", size)
	}
	if len(q.bases) > 0 && b.scratch != nil {
		m, result := b.openDelta(r.Context(), q, size)
		if m != nil {
			defer b.deltas.release(m)
			sent := b.sendDelta(w, r, b.blobResponseWriter(w, r), q, m, result, size)
			b.stats.update(func(s *Stats) { s.BytesToPeers += sent })
			return nil
		}
		w.Header().Set(deltaResultHeader, result)
	}
	if _, err := f.Seek(q.off, io.SeekStart); err != nil {
		return err
	}
	status, length := http.StatusOK, q.lastByte(size)+1-q.off
	if q.off > 0 || q.end > 0 {
		status = http.StatusPartialContent
		w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", q.off, q.lastByte(size), size))
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.FormatInt(length, 10))
	w.WriteHeader(status)
	if r.Method == http.MethodHead {
		return nil
	}
	_ = http.NewResponseController(w).Flush() // the asker knows the size before the first byte is here
	sent, err := b.copyBuffered(b.blobResponseWriter(w, r), f, length)
	b.stats.update(func(s *Stats) { s.BytesToPeers += sent })
	if err != nil {
		b.log.Debug("a peer did not get all of a blob", "digest", q.digest, "offset", q.off, "sent", sent, "error", err, "request", oci.RequestID(r.Context()))
	}
	return nil // the header is out: a short body tells the rest
}

// startKeepAlive answers a node that may have to wait for its answer with "102
// Processing" now and then, until quiet is called: a process that is stopped
// sends none, and is not waited for. A node of an earlier version bears no more
// than five of these, and waits no longer than for four.
func (b *Blobs) startKeepAlive(w http.ResponseWriter, q blobRequest) (stop func()) {
	if !q.mayBlock() {
		return func() {}
	}
	over := make(chan struct{})
	var telling sync.WaitGroup
	telling.Go(func() {
		tick := time.NewTicker(b.timeouts.Answer / 2)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				w.WriteHeader(http.StatusProcessing)
			case <-over:
				return
			}
		}
	})
	return func() {
		close(over)
		telling.Wait()
	}
}

// openForPeer opens the blob for a peer's question.
func (b *Blobs) openForPeer(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, error) {
	f, size, err := b.local.Open(ctx, q.digest)
	if err == nil || !errors.Is(err, oci.ErrBlobUnknown) || q.durableOnly {
		return f, size, err
	}
	if f, size, ok := b.openGrowingCopy(ctx, q); ok {
		return f, size, nil
	}
	if !q.mayFill || q.off > 0 {
		return nil, 0, err
	}
	b.stats.update(func(s *Stats) { s.GatewayFills++ })
	if f, size, err = b.downloadAsZoneHead(ctx, q); err == nil {
		return f, size, nil
	}
	b.log.Debug("no copy for a node of this zone", "digest", q.digest, "error", err, "request", oci.RequestID(ctx))
	// What this node could not find out, the asker will: it needs to know
	// whether the blob is here, and it is not.
	return b.local.Open(ctx, q.digest)
}

// copyBuffered copies n bytes of f to w through a large buffer.
func (b *Blobs) copyBuffered(w io.Writer, f io.Reader, n int64) (int64, error) {
	buf := b.buffers.Get().(*[copyBufferSize]byte)
	defer b.buffers.Put(buf)
	sent, err := io.CopyBuffer(w, struct{ io.Reader }{io.LimitReader(f, n)}, buf[:])
	if err == nil && sent < n {
		err = io.ErrUnexpectedEOF
	}
	return sent, err
}

// deadlineWriter gives up on a receiver that takes no bytes. What does not fill a
// buffer is all that there is now: it goes out at once, else the receiver of a
// copy that grows slowly would take this node for a dead one.
type deadlineWriter struct {
	w       io.Writer
	control *http.ResponseController
	timeout time.Duration
}

func (d deadlineWriter) Write(p []byte) (int, error) {
	_ = d.control.SetWriteDeadline(time.Now().Add(d.timeout)) // not every transport can
	n, err := d.w.Write(p)
	if err == nil && n < copyBufferSize {
		_ = d.control.SetWriteDeadline(time.Now().Add(d.timeout)) // w may have set its own
		err = d.control.Flush()
	}
	return n, err
}

// uploadHandler makes a handler of one thing that is done to an upload here.
func (b *Blobs) uploadHandler(do func(r *http.Request, u oci.Upload) (int64, error)) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		r.Body = b.limitRequestBody(w, r, r.Body, func() Cause { return CausePush })
		size, err := do(r, oci.Upload{Repo: r.URL.Query().Get("repo"), ID: r.PathValue("id")})
		if err != nil {
			return err
		}
		return b.writeJSON(w, uploadSizeResponse{Size: size})
	}
}

// serveUploadStart opens an upload for a member that is being drained.
func (b *Blobs) serveUploadStart(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	id, err := b.startLocalUpload(r.Context(), query.Get("repo"), digest.Algorithm(query.Get("algorithm")))
	if err != nil {
		return err
	}
	return b.writeJSON(w, uploadStartResponse{ID: id})
}

func (b *Blobs) appendLocalUpload(r *http.Request, u oci.Upload) (int64, error) {
	off, err := parseUploadOffset(r)
	if err != nil {
		return 0, err
	}
	return b.local.Append(r.Context(), u, off, r.Body)
}

func (b *Blobs) localUploadSize(r *http.Request, u oci.Upload) (int64, error) {
	return b.local.Size(r.Context(), u)
}

func (b *Blobs) finishLocalUpload(r *http.Request, u oci.Upload) (int64, error) {
	off, err := parseUploadOffset(r)
	if err != nil {
		return 0, err
	}
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return 0, err
	}
	return b.finishAndReplicate(r.Context(), u, off, r.Body, d)
}

func (b *Blobs) cancelLocalUpload(r *http.Request, u oci.Upload) (int64, error) {
	return 0, b.local.Cancel(r.Context(), u)
}

func parseUploadOffset(r *http.Request) (int64, error) {
	off, err := strconv.ParseInt(r.URL.Query().Get("off"), 10, 64)
	if err != nil {
		return 0, oci.ErrUploadInvalid.Because("offset %.40q", r.URL.Query().Get("off"))
	}
	return off, nil
}
