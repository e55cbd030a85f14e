package disk

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// writebackSize is how many dirty bytes accumulate before the kernel is asked to start
	// writeback. That leaves little work for the final fsync, and makes a 64 MiB write a quarter
	// faster.
	writebackSize = 8 << 20
	// Every copy starts with a small buffer, so an idle sender holds little memory. A copy that
	// fills it switches to a large buffer, unless maxLargeBuffers are in use. One half of a large
	// buffer is hashed while the other is read and written. Both halves fit into a core's cache.
	smallBufferSize = 16 << 10
	largeChunkSize  = 256 << 10
	largeBufferSize = 2 * largeChunkSize
	maxLargeBuffers = 32
	// maxInlineHashSize is the largest write that is hashed without a second thread. So small a write means that
	// the source is slower than the hash. It must be at least smallBufferSize, because that buffer has no spare half.
	maxInlineHashSize = largeChunkSize / 2
)

// WriteObserver is an optional interface of the bodies that Put, Append, Finish and StagedBlob.Append
// read. It lets the caller pass the bytes on before they are verified.
type WriteObserver = interface {
	// ObserveWrite is called after the file has grown from one size to another, and must not block. Only
	// during the call, open returns a reader of the file that stays valid until it is closed.
	ObserveWrite(from, to int64, open func() (GrowingFile, error))
}

// GrowingFile reads a file that is still being written. Package mesh declares an identical interface.
type GrowingFile = interface {
	io.ReaderAt
	io.Closer
}

// hashingWriter is the state of a file that is written and hashed in one pass. It is not safe for
// concurrent use.
type hashingWriter struct {
	file            *os.File
	hash            hash.Hash        // nil if the content has no digest
	size            int64            // bytes in the file; after waitForHash, hash covers exactly these, or more if a write failed
	writebackOffset int64            // writeback has been started for the bytes before this offset
	onWrite         func(size int64) // optional; called with the new size after every write
	fill            *fill            // the download that the file belongs to, if any
	observer        WriteObserver    // optional
	hashesInline    bool             // the hash never runs in the background; see relayNeedsAllCores
	// onRead, if set, is called after each read with the number of bytes received, written or not.
	// It returns true if a reader is waiting: the bytes are then written within readerFlushDelay.
	onRead func(size int64) bool
	// isScratch marks a file that only saves work, see makeRoomForScratch.
	isScratch bool

	checkpoints    checkpointSchedule // zero for a file that no later download would resume
	checkpointDone chan error         // receives the result of the background sync; nil if there is none

	hashDone chan struct{} // closed when the background hash of the last buffer is done; nil if there is none
}

// bodyError wraps an error of the source reader. Every other error from copyToFile is a disk error.
type bodyError struct{ err error }

func (e *bodyError) Error() string { return e.err.Error() }
func (e *bodyError) Unwrap() error { return e.err }

// convertBodyReadError converts a bodyError into the OCI error for a truncated upload. If the body itself
// returned an OCI error, that one is kept.
func convertBodyReadError(err error) error {
	if body := (*bodyError)(nil); errors.As(err, &body) {
		if known := (*oci.Error)(nil); errors.As(body.err, &known) {
			return body.err
		}
		return oci.ErrUploadInvalid.Because("the body ended early").Wrap(body.err)
	}
	return err
}

// asDiskError maps out-of-space and read-only errors to ErrDiskFull, and all other disk errors to
// ErrUnavailable, because another node may be able to serve the request.
func asDiskError(err error) error {
	if isReadOnly(err) {
		return readOnlyError()
	}
	if isDiskFull(err) {
		return oci.ErrDiskFull.Wrap(err)
	}
	return oci.ErrUnavailable.Wrap(err)
}

// copyToFile copies r into w's file and hash. If r fails, the bytes received so far stay written,
// counted and hashed.
func (s *Store) copyToFile(ctx context.Context, w *hashingWriter, r io.Reader) error {
	buf, release := s.buffers.getSmall()
	spare := []byte(nil) // the half of the large buffer that may still be in use by the hash
	defer func() { w.waitForHash(); release() }()
	gather := s.newWriteBuffer(ctx, w)
	onRead := w.onRead
	if w.observer != nil { // it passes the bytes on, so they get downloadFlushDelay too
		onRead = func(int64) bool { return false }
	}
	for {
		if err := ctx.Err(); err != nil {
			return &bodyError{err}
		}
		n, readErr, err := gather.fillAndWrite(r, buf, w.size, onRead)
		if err != nil {
			return err
		}
		if readErr == io.EOF {
			return nil
		}
		if readErr != nil {
			return &bodyError{readErr}
		}
		if spare != nil {
			buf, spare = spare, buf
		} else if n == smallBufferSize {
			if big, releaseBig, ok := s.buffers.tryGetLarge(); ok {
				release()
				buf = big[:largeChunkSize]
				spare = big[largeChunkSize:]
				release = releaseBig
			}
		}
	}
}

// startHash adds p to the hash, in the background if p is large, unless hashesInline is set. The caller may
// write p to the file meanwhile, but must not modify it before the next startHash or waitForHash.
func (w *hashingWriter) startHash(p []byte) {
	w.waitForHash()
	if w.hash == nil {
		return
	}
	if len(p) <= maxInlineHashSize || w.hashesInline {
		_, _ = w.hash.Write(p) // Hash.Write never fails
		return
	}
	done := make(chan struct{})
	w.hashDone = done
	go func() {
		defer close(done)
		_, _ = w.hash.Write(p)
	}()
}

// waitForHash blocks until the background hash, if any, is done.
func (w *hashingWriter) waitForHash() {
	if w.hashDone != nil {
		<-w.hashDone
		w.hashDone = nil
	}
}

// writeChunk appends p to w's file and hash. The caller must call waitForHash before it uses the
// hash.
func (s *Store) writeChunk(ctx context.Context, w *hashingWriter, p []byte) error {
	if err := s.claimSpace(ctx, w, int64(len(p))); err != nil {
		return err
	}
	w.startHash(p)
	n, err := w.file.WriteAt(p, w.size)
	if s.clearDerivedIfRefused(err) {
		n, err = w.file.WriteAt(p, w.size)
	}
	if isDiskFull(err) && !w.isScratch { // a quota, or another program was faster than the last measurement
		s.requestRoom(ctx, roomRequest{bytes: int64(len(p)), wasRefused: true})
		n, err = w.file.WriteAt(p, w.size)
	}
	for isDiskFull(err) && w.fill != nil && s.fills.revokeLargest() {
		n, err = w.file.WriteAt(p, w.size)
	}
	s.stats.update(func(s *Stats) { s.BytesWritten += int64(n) })
	s.budget.finishWrite(w, int64(len(p)), int64(n))
	w.advance(n)
	if err != nil {
		return asDiskError(err)
	}
	if w.observer != nil {
		w.observer.ObserveWrite(w.size-int64(n), w.size, w.openForRelay)
	}
	if w.checkpoints.isDue(time.Now(), w.size) {
		file := w.file
		return w.startBackgroundSync(func() error { return s.sys.syncFile(file) })
	}
	return nil
}

// advance moves the end of w past n bytes that are in its file.
func (w *hashingWriter) advance(n int) {
	w.size += int64(n)
	if w.size-w.writebackOffset >= writebackSize {
		startWriteback(w.file, w.writebackOffset, w.size-w.writebackOffset)
		w.writebackOffset = w.size
	}
	if w.onWrite != nil {
		w.onWrite(w.size)
	}
}

// openForRelay opens w's file a second time, for an observer that sends it on.
func (w *hashingWriter) openForRelay() (GrowingFile, error) {
	w.hashesInline = relayNeedsAllCores()
	return openFile(w.file.Name(), os.O_RDONLY)
}

// relayNeedsAllCores reports whether writing a file and sending it on leave no core for its hash. A hash in
// the background would then only add context switches.
func relayNeedsAllCores() bool { return runtime.GOMAXPROCS(0) <= 2 }

// checkHealthy returns an error if the disk has failed.
func (s *Store) checkHealthy() error {
	if err := s.failure.Load(); err != nil {
		return oci.ErrUnavailable.Because("the disk failed").Wrap(*err)
	}
	return nil
}

// markFailed records a failed sync or a hung disk, and calls Config.Fatal the first time. From then
// on the Store refuses writes and reports no blob as durable.
func (s *Store) markFailed(err error) error {
	if s.failure.CompareAndSwap(nil, &err) {
		s.log.Error("disk failed, refusing writes", "error", err)
		if s.cfg.Fatal != nil {
			s.cfg.Fatal(err)
		}
	}
	return s.checkHealthy()
}

// failMissingBlobDir fails the Store because its blob directory was wiped or unmounted. Continuing
// would report blobs as absent that may return with the next mount, or would fill another disk. The
// next Open recreates the directory.
func (s *Store) failMissingBlobDir(err error) error {
	return s.markFailed(fmt.Errorf("the folder of the blobs is gone: %w", err))
}

// bufferPool provides copy buffers: any number of small ones, and at most maxLargeBuffers large
// ones. Idle buffers are left to the garbage collector.
type bufferPool struct {
	smallPool, largePool *sync.Pool
	largeSlots           chan struct{} // semaphore with one entry for each large buffer in use
}

func newBufferPool() bufferPool {
	return bufferPool{
		smallPool:  &sync.Pool{New: func() any { return new([smallBufferSize]byte) }},
		largePool:  &sync.Pool{New: func() any { return new([largeBufferSize]byte) }},
		largeSlots: make(chan struct{}, maxLargeBuffers),
	}
}

func (b bufferPool) getSmall() (buf []byte, release func()) {
	p := b.smallPool.Get().(*[smallBufferSize]byte)
	return p[:], func() { b.smallPool.Put(p) }
}

func (b bufferPool) tryGetLarge() (buf []byte, release func(), ok bool) {
	select {
	case b.largeSlots <- struct{}{}:
	default:
		return nil, nil, false
	}
	p := b.largePool.Get().(*[largeBufferSize]byte)
	return p[:], func() { b.largePool.Put(p); <-b.largeSlots }, true
}
