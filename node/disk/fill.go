package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Sender supplies the bytes of a download. Package mesh declares an identical interface, so that
// neither package imports the other.
type Sender = interface {
	// Next returns the blob's content from off, and the size of the whole blob. It must return when
	// ctx ends. If the body fails, ends early or stalls, Next is called again with the offset
	// reached, and should switch to another source. An error from Next ends the download.
	Next(ctx context.Context, off int64) (body io.ReadCloser, size int64, err error)
	// Held reports whether the current body is stalled for a reason that is not the source's fault,
	// such as a rate limit. It is called while a Read is blocked.
	Held() bool
	// Lied is called once, after the last body is closed, if the blob does not match its digest. If
	// several sources contributed, the faulty one is unknown.
	Lied()
	// Resumes reports whether the first body may start in the middle of the blob, to continue an
	// interrupted download.
	Resumes() bool
	// Stored is called when the blob is stored durably.
	Stored(size int64)
}

// Source is the Next method of a Sender as a function, for callers that need no other method.
type Source = func(ctx context.Context, off int64) (io.ReadCloser, int64, error)

// funcSender adapts a Source to the Sender interface.
type funcSender Source

func (s funcSender) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	return s(ctx, off)
}
func (funcSender) Held() bool    { return false }
func (funcSender) Resumes() bool { return false }
func (funcSender) Stored(int64)  {}
func (funcSender) Lied()         {}

// holdbackSize is the number of final bytes that readers get only after the digest is verified. It
// ensures that no client receives a complete blob with wrong content.
const holdbackSize = 32 << 10

// maxEmptyAttempts is the number of consecutive bodies without a single byte after which a download
// fails.
const maxEmptyAttempts = 64

// fillTable holds the running downloads, at most one per digest.
type fillTable struct {
	mu       sync.Mutex
	byDigest map[digest.Digest]*fill
	stopped  bool
	running  sync.WaitGroup

	revokeMu lock.Mutex // keeps writes that are refused together from revoking one file each
}

// lookup returns the running download of d, or nil.
func (t *fillTable) lookup(d digest.Digest) *fill {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byDigest[d]
}

// FillFrom returns a reader for the blob d, and its size. If d is not stored, it joins the running
// download of d or starts one from src, and the reader streams the file while it grows. The Store
// owns the download, which continues when its readers close. ctx bounds only the wait for src's
// first response; src sees the values of ctx, but not its cancellation.
func (s *Store) FillFrom(ctx context.Context, d digest.Digest, src Sender) (io.ReadSeekCloser, int64, error) {
	r, size, err := s.openOrDownload(ctx, d, src)
	if err != nil {
		return nil, 0, fmt.Errorf("fill blob: %w", err)
	}
	return r, size, nil
}

func (s *Store) openOrDownload(ctx context.Context, d digest.Digest, src Sender) (io.ReadSeekCloser, int64, error) {
	if _, held := s.Touch(d); held {
		if f, size, err := s.openBlob(d); err == nil {
			return s.newBlobReader(d, f), size, nil
		}
	}
	f, complete, err := s.joinOrStartFill(ctx, d, src)
	if err != nil {
		return nil, 0, err
	}
	if complete != nil {
		info, err := complete.Stat()
		if err != nil {
			_ = complete.Close()
			return nil, 0, oci.ErrUnavailable.Wrap(err)
		}
		return s.newBlobReader(d, complete), info.Size(), nil
	}
	r := f.newReader()
	f.unref()
	select {
	case <-f.ready:
	case <-ctx.Done():
		_ = r.Close()
		return nil, 0, context.Cause(ctx)
	}
	size, err := f.result()
	if err != nil {
		_ = r.Close()
		return nil, 0, err
	}
	return r, size, nil
}

// Obtain is like ObtainFrom, but takes a Source.
func (s *Store) Obtain(ctx context.Context, d digest.Digest, src Source) error {
	return s.ObtainFrom(ctx, d, funcSender(src))
}

// ObtainFrom returns nil once d is stored durably. Like FillFrom, it joins the running download of d
// or starts one from src. While a download has no readers, its writes are batched into large chunks.
func (s *Store) ObtainFrom(ctx context.Context, d digest.Digest, src Sender) error {
	if _, held := s.Touch(d); held {
		return nil
	}
	f, complete, err := s.joinOrStartFill(ctx, d, src)
	switch {
	case err != nil:
		return fmt.Errorf("obtain blob: %w", err)
	case complete != nil:
		_ = complete.Close()
		return s.confirmDurable(d)
	}
	defer f.unref()
	select {
	case <-f.done:
	case <-ctx.Done():
		return fmt.Errorf("obtain blob: %w", context.Cause(ctx))
	}
	if _, err := f.result(); err != nil {
		return fmt.Errorf("obtain blob: %w", err)
	}
	return nil
}

// confirmDurable returns nil if d is stored durably. An existing file is not proof, because a commit
// may be between its rename and its directory sync.
func (s *Store) confirmDurable(d digest.Digest) error {
	if _, held := s.Touch(d); held {
		return nil
	}
	if err := s.checkHealthy(); err != nil {
		return fmt.Errorf("obtain blob: %w", err)
	}
	return fmt.Errorf("obtain blob: %w", oci.ErrUnavailable.Because("the copy here is not durable"))
}

// joinOrStartFill returns the running or a new download of d, which the caller must unref, or the blob's file
// if the download has just completed. If the disk is full, it makes room and tries again.
func (s *Store) joinOrStartFill(ctx context.Context, d digest.Digest, src Sender) (*fill, *os.File, error) {
	f, complete, err := s.tryJoinOrStartFill(ctx, d, src)
	if !errors.Is(err, oci.ErrDiskFull) {
		return f, complete, err
	}
	_ = s.ensureWritable(ctx, -1) // the next attempt reports a lack of room
	err = s.retryRevoking(func() (err error) {
		f, complete, err = s.tryJoinOrStartFill(ctx, d, src)
		return err
	})
	return f, complete, err
}

// tryJoinOrStartFill returns the running or a new download of d, which the caller must unref. If a
// download has just completed, it returns the blob's file instead. There is no gap between the two
// cases, because a fill leaves the table only after its commit.
func (s *Store) tryJoinOrStartFill(ctx context.Context, d digest.Digest, src Sender) (*fill, *os.File, error) {
	s.fills.mu.Lock()
	defer s.fills.mu.Unlock()
	if f := s.fills.byDigest[d]; f != nil {
		f.ref()
		return f, nil, nil
	}
	complete, _, err := s.openBlob(d)
	if err == nil {
		return nil, complete, nil
	}
	if !errors.Is(err, oci.ErrBlobUnknown) && !s.isUnopenable(d) {
		return nil, nil, err
	}
	if err := s.checkWritable(-1); err != nil {
		return nil, nil, err
	}
	if s.fills.stopped {
		return nil, nil, oci.ErrUnavailable.Because("shutting down")
	}
	if len(s.fills.byDigest) >= s.cfg.MaxFills {
		return nil, nil, oci.ErrUnavailable.Because("too many downloads")
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	f := newFill(d, cancel, &s.stats)
	s.fills.byDigest[d] = f
	s.wanted.noteDownload(d)
	f.ref()
	s.stats.update(func(s *Stats) { s.FillsStarted++ })
	s.fills.running.Go(func() { s.runFill(ctx, f, src) })
	return f, nil, nil
}

// stop cancels all downloads and waits for them.
func (t *fillTable) stop() {
	t.mu.Lock()
	t.stopped = true
	for _, f := range t.byDigest {
		f.cancel()
	}
	t.mu.Unlock()
	t.running.Wait()
}

// runFill is the goroutine of one download. Store.Close cancels it and waits for it.
func (s *Store) runFill(ctx context.Context, f *fill, src Sender) {
	defer f.cancel()
	err := s.download(context.WithValue(ctx, fillContextKey{}, f), f, src)
	s.closeJournal(f, err)
	if err != nil && f.hasFile() {
		s.keepOrRemovePartial(f, err)
	}
	// Unregister the fill before waking its readers, so that a reader that retries after a failure
	// starts a new one.
	s.fills.mu.Lock()
	delete(s.fills.byDigest, f.digest)
	s.fills.mu.Unlock()
	if err != nil && !errors.Is(err, oci.ErrOverdue) { // with ErrOverdue, the Sender has ended a download that nothing needs
		s.stats.update(func(s *Stats) { s.FillsFailed++ })
		level := slog.LevelWarn
		if errors.Is(err, oci.ErrBlobUnknown) || oci.IsOutOfRoom(err) || ctx.Err() != nil {
			level = slog.LevelDebug // a missing blob or a shutdown is not a fault, and a full disk has its own warning
		}
		s.log.Log(ctx, level, "fill failed", "digest", f.digest, "request", oci.RequestID(ctx), "error", err)
	}
	f.finish(err)
	if err == nil {
		src.Stored(f.size)
	}
}

// download fetches, verifies and commits the blob of f. When a source fails, it continues with the
// next one.
func (s *Store) download(ctx context.Context, f *fill, src Sender) error {
	h, err := newHash(f.digest.Algorithm())
	if err != nil {
		return err
	}
	w := &hashingWriter{hash: h, fill: f, onWrite: f.publishWritten, onRead: f.setReceived}
	if src.Resumes() {
		f.resumable = true
		f.resumed = s.resumePartial(ctx, f.digest, w)
		defer func() {
			if !f.hasFile() && w.file != nil {
				_ = w.file.Close()
			}
		}()
	}
	defer func() { _ = w.waitForBackgroundSync() }() // one still runs only if the download has failed
	defer f.setWriter(nil)
	for emptyAttempts := 0; !f.hasFile() || w.size < f.size; {
		off := w.size
		err := s.copyFromNextSource(ctx, f, w, src)
		if f.resumed != nil && !f.hasFile() && (errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, errPartialSizeDiffers)) {
			// No source can continue after the partial file. Restart from zero, because a peer that
			// is still downloading may have fewer bytes, or the file may stem from a damaged copy.
			_ = w.file.Close()
			h.Reset()
			w.file = nil
			w.size = 0
			w.writebackOffset = 0
			f.resumed = nil
			continue
		}
		if body := (*bodyError)(nil); err != nil && !errors.As(err, &body) {
			return err
		}
		if ctx.Err() != nil {
			return oci.ErrUnavailable.Because("shutting down")
		}
		if w.size == f.size {
			break
		}
		s.stats.update(func(s *Stats) { s.SourcesReplaced++ })
		s.log.DebugContext(ctx, "source of a fill replaced", "digest", f.digest, "request", oci.RequestID(ctx), "offset", w.size, "error", err)
		emptyAttempts++
		if w.size > off {
			emptyAttempts = 0
		}
		if emptyAttempts == maxEmptyAttempts {
			return oci.ErrUnavailable.Because("no source sends anything")
		}
	}
	if digest.NewDigest(f.digest.Algorithm(), h) != f.digest {
		s.stats.update(func(s *Stats) { s.SourcesLied++ })
		if f.resumed == nil { // after a resume, the partial file may be at fault
			f.hasLyingSource = true
			src.Lied()
		}
		return digestMismatchError(f.digest)
	}
	f.publishAll() // readers need verified bytes, but need not wait for the commit
	f.setWriter(nil)
	if err := w.waitForBackgroundSync(); err != nil {
		return err
	}
	if f.isSparse {
		if err := w.file.Truncate(f.size); err != nil {
			return asDiskError(err)
		}
		f.isSparse = false // a failed commit must not add the range table to a file that it has renamed
	}
	return s.commit(w.file, f.digest)
}

// copyFromNextSource asks src for the bytes that w lacks, and writes them. The caller should try
// another source after a bodyError, or after nil if bytes are still missing.
func (s *Store) copyFromNextSource(ctx context.Context, f *fill, w *hashingWriter, src Sender) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	body, size, err := src.Next(ctx, w.size)
	if err != nil {
		return noEOF(err)
	}
	timed := newIdleTimeoutBody(ctx, cancel, body, s.cfg.SourceSilence, src.Held)
	defer timed.close()
	if !f.hasFile() {
		if err := s.prepareFillFile(ctx, f, w, size); err != nil {
			return err
		}
		f.setWriter(w)
	} else if size != f.size {
		return oci.ErrUnavailable.Because("a source announced %d bytes, the first one %d", size, f.size)
	}
	return s.copyToFile(ctx, w, io.LimitReader(timed, f.size-w.size))
}

// prepareFillFile creates the file of f, or adopts a partial download, once the first source has
// announced the blob's size.
func (s *Store) prepareFillFile(ctx context.Context, f *fill, w *hashingWriter, size int64) error {
	if size < 0 {
		return oci.ErrUnavailable.Because("the source does not say how large the blob is")
	}
	missing := size
	if f.resumed != nil {
		missing -= f.resumed.present.Len()
	}
	if err := s.ensureRoomForFill(ctx, missing); err != nil {
		return err
	}
	if f.resumable && size >= minResumableSize {
		w.checkpoints = newCheckpointSchedule(time.Now(), size-missing, size)
	}
	if w.file != nil {
		if size != f.resumed.blobSize {
			_ = os.Remove(w.file.Name())
			return errPartialSizeDiffers
		}
		f.adoptPartial(w)
		return nil
	}
	file, err := s.createFillFile(f, size)
	if err != nil {
		return err
	}
	w.file = file
	f.setFile(file, size)
	return nil
}

var errSourceStalled = errors.New("the source fell silent")

// idleTimeoutBody wraps a source's body and cancels its context when a Read stalls for too long.
// Cancellation closes the body, which unblocks the Read.
type idleTimeoutBody struct {
	io.ReadCloser
	timeout       time.Duration
	timer         *time.Timer
	reading       atomic.Bool
	stopAutoClose func() bool   // unregisters the close on cancellation; returns false if it has already started
	autoClosed    chan struct{} // closed when the close on cancellation has finished
}

func newIdleTimeoutBody(ctx context.Context, cancel context.CancelCauseFunc, body io.ReadCloser, timeout time.Duration, isStallExpected func() bool) *idleTimeoutBody {
	b := &idleTimeoutBody{ReadCloser: body, timeout: timeout, autoClosed: make(chan struct{})}
	b.timer = time.AfterFunc(timeout, func() {
		switch {
		case !b.reading.Load(): // the Read returned just in time
		case isStallExpected():
			b.timer.Reset(timeout)
		default:
			cancel(errSourceStalled)
		}
	})
	b.timer.Stop()
	b.stopAutoClose = context.AfterFunc(ctx, func() {
		defer close(b.autoClosed)
		_ = body.Close()
	})
	return b
}

// Read runs the idle timer only while it is blocked, so that a slow disk does not count against the
// source.
func (b *idleTimeoutBody) Read(p []byte) (int, error) {
	b.reading.Store(true)
	b.timer.Reset(b.timeout)
	defer func() {
		b.timer.Stop()
		b.reading.Store(false)
	}()
	return b.ReadCloser.Read(p)
}

func (b *idleTimeoutBody) close() {
	if !b.stopAutoClose() {
		<-b.autoClosed
		return
	}
	_ = b.ReadCloser.Close()
}
