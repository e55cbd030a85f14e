package disk

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// upload is one upload session. A finished session is kept, so that a retried Finish gets the same
// answer. A session holds no file descriptor between requests.
type upload struct {
	id, repo  string
	algorithm digest.Algorithm // algorithm of hash, fixed at Start

	size atomic.Int64 // bytes received; grows while a request writes

	// The request that acquired the session owns these fields.
	hash         hash.Hash  // covers the first size bytes, or nil if the file must be rehashed
	acknowledged int64      // end of the last chunk that succeeded; the client may send later bytes again
	lastChunk    chunkRange // the body of the latest Finish

	// The fields below are guarded by uploadTable.mu.
	busy       chan struct{} // non-nil while a request holds the session; closed on release
	lastUsed   time.Time
	finishedAs digest.Digest // set once by the request that finishes the session; after that only a retried Finish succeeds
	movedTo    string        // set once by MoveUpload
}

// isClosed reports whether the session has finished or moved. The caller has acquired it, or holds
// uploadTable.mu.
func (up *upload) isClosed() bool { return up.finishedAs != "" || up.movedTo != "" }

// uploadTable holds all upload sessions, open and finished.
type uploadTable struct {
	mu          sync.Mutex
	byID        map[string]*upload
	openCount   int            // number of unfinished sessions
	openByOwner map[string]int // number of unfinished sessions per account; "" counts the anonymous ones
	finishedIDs []string       // closed sessions, oldest first; may include sessions that have expired
}

// randomID returns 128 random bits in the layout of a UUID.
func randomID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // rand.Read never fails
	h := hex.EncodeToString(b[:])
	return strings.Join([]string{h[:8], h[8:12], h[12:16], h[16:20], h[20:]}, "-")
}

// isValidUploadID reports whether id has the format of randomID. An ID from a client must pass this check
// before it becomes part of a path.
func isValidUploadID(id string) bool {
	if len(id) != 36 || id[8] != '-' || id[13] != '-' || id[18] != '-' || id[23] != '-' {
		return false
	}
	h := id[:8] + id[9:13] + id[14:18] + id[19:23] + id[24:]
	return isHex(h)
}

// Start opens an upload session in repo. Its bytes are hashed with alg as they arrive; "" means
// sha256. It fails if a chunk of oci.ChunkLength would not fit.
func (s *Store) Start(ctx context.Context, repo string, alg digest.Algorithm) (string, error) {
	up, err := s.startUpload(ctx, repo, alg)
	if err != nil {
		return "", fmt.Errorf("start upload: %w", err)
	}
	return up.id, nil
}

func (s *Store) startUpload(ctx context.Context, repo string, alg digest.Algorithm) (*upload, error) {
	if alg == "" {
		alg = digest.SHA256
	}
	h, err := newHash(alg)
	if err != nil {
		return nil, err
	}
	if err := s.awaitWritable(ctx, oci.ChunkLength(ctx)); err != nil {
		return nil, err
	}
	up := &upload{id: randomID(), repo: repo, algorithm: alg, hash: h, busy: make(chan struct{})}
	if err := s.registerUpload(up); err != nil {
		return nil, err
	}
	defer s.releaseUpload(up)
	if err := s.saveUploadState(up); err != nil {
		s.deleteUpload(up)
		return nil, err
	}
	s.stats.update(func(s *Stats) { s.UploadsStarted++ })
	return up, nil
}

// add registers a new session. An account may not hold more sessions than remain free, so one
// account gets half of the limit, two get a third each, and a further account always finds room.
// Anonymous sessions are bounded only by the total limit.
func (u *uploadTable) add(up *upload, limit int) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	owner := oci.UploadOwner(up.repo)
	switch remaining := limit - u.openCount; {
	case remaining <= 0:
		return oci.ErrTooManyRequests.Because("too many open uploads")
	case owner != "" && u.openByOwner[owner] >= remaining:
		return oci.ErrTooManyRequests.Because("%s has too many open uploads: finish or cancel some", owner)
	}
	u.byID[up.id] = up
	u.addOpenCount(up, 1)
	return nil
}

// addOpenCount adjusts the counts of open sessions by n, which is 1 or -1. The caller holds u.mu.
func (u *uploadTable) addOpenCount(up *upload, n int) {
	owner := oci.UploadOwner(up.repo)
	u.openCount += n
	u.openByOwner[owner] += n
	if u.openByOwner[owner] == 0 {
		delete(u.openByOwner, owner)
	}
}

// acquireUpload locks the session u for one request, waiting up to SessionWait. Concurrent requests
// on one upload are either a client's bug, or a retry that arrives before this node notices that the
// first connection broke.
func (s *Store) acquireUpload(ctx context.Context, u oci.Upload) (*upload, error) {
	if !isValidUploadID(u.ID) {
		return nil, oci.ErrUploadUnknown
	}
	timeout := time.NewTimer(s.cfg.SessionWait)
	defer timeout.Stop()
	for {
		up, busy := s.tryAcquireUpload(u)
		if busy == nil {
			if up == nil {
				return nil, oci.ErrUploadUnknown
			}
			if to := up.movedTo; to != "" {
				s.releaseUpload(up)
				return nil, uploadMovedError{to}
			}
			return up, nil
		}
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, oci.ErrUnavailable.Wrap(context.Cause(ctx))
		case <-timeout.C:
			return nil, oci.ErrUploadInvalid.Because("another request is writing to this upload")
		}
	}
}

// tryAcquireUpload locks and returns the session u. If another request holds it, the result is a
// channel that is closed on release. Both results are nil for an unknown session.
func (s *Store) tryAcquireUpload(u oci.Upload) (up *upload, busy <-chan struct{}) {
	s.loadDeferredUpload(u.ID)
	s.uploads.mu.Lock()
	defer s.uploads.mu.Unlock()
	up = s.uploads.byID[u.ID]
	if up == nil || up.repo != u.Repo {
		return nil, nil
	}
	if up.busy != nil {
		return nil, up.busy
	}
	up.busy = make(chan struct{})
	return up, nil
}

func (s *Store) releaseUpload(up *upload) {
	s.uploads.mu.Lock()
	defer s.uploads.mu.Unlock()
	close(up.busy)
	up.busy = nil
	up.lastUsed = time.Now()
}

// deleteUpload unregisters the session and removes its files. A caller that acquired the session
// must still release it.
func (s *Store) deleteUpload(up *upload) {
	s.uploads.mu.Lock()
	if s.uploads.byID[up.id] == up {
		delete(s.uploads.byID, up.id)
		if !up.isClosed() {
			s.uploads.addOpenCount(up, -1)
		}
	}
	s.uploads.mu.Unlock()
	_ = os.Remove(s.uploadPath(up))
	_ = os.Remove(s.uploadStatePath(up))
}

func (s *Store) uploadPath(up *upload) string { return s.uploadsDir + up.id }

// Append adds the content of r to the upload and returns the new size. off must be the current size,
// or negative to append unconditionally. If r ends early, the bytes received are kept and the client
// can resume after them, or repeat the chunk.
func (s *Store) Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
	up, err := s.acquireUpload(ctx, u)
	if err != nil {
		return 0, fmt.Errorf("append to upload: %w", err)
	}
	defer s.releaseUpload(up)
	w, err := s.openUploadWriter(ctx, up, off)
	if err == nil {
		var end int64
		if end, err = s.writeBody(ctx, up, w, off, r); err == nil && ctx.Err() == nil { // a client that has gone gets no answer
			up.acknowledged = end
		}
		_ = w.file.Close()
		err = s.saveOrDiscardUpload(up, err)
	}
	if err != nil {
		return 0, fmt.Errorf("append to upload: %w", err)
	}
	return up.size.Load(), nil
}

// openUploadWriter checks that up can continue at off, and opens its file for appending.
func (s *Store) openUploadWriter(ctx context.Context, up *upload, off int64) (*hashingWriter, error) {
	if up.finishedAs != "" {
		return nil, oci.ErrUploadUnknown
	}
	size := up.size.Load()
	growth := oci.ChunkLength(ctx)
	if off >= 0 && (off < up.acknowledged || off > size) {
		return nil, oci.ErrUploadOutOfOrder
	}
	if off >= 0 && growth > 0 {
		growth = max(growth-(size-off), 0)
	}
	if err := s.awaitWritable(ctx, growth); err != nil {
		if size > 0 && s.Fits(-1) { // the disk works, but this upload has outgrown it
			err = s.saveOrDiscardUpload(up, err)
		}
		return nil, err
	}
	f, err := openFile(s.uploadPath(up), os.O_RDWR|os.O_CREATE)
	if s.noteWriteResult(err) != nil {
		return nil, asDiskError(err)
	}
	if up.hash == nil {
		if up.hash, err = s.rehash(ctx, f, size, up.algorithm); err != nil {
			_ = f.Close()
			return nil, err
		}
	}
	return &hashingWriter{file: f, hash: up.hash, size: size, writebackOffset: size - size%writebackSize, onWrite: up.size.Store}, nil
}

// appendBody copies r, which may be nil, to the end of up's file through w.
func (s *Store) appendBody(ctx context.Context, up *upload, w *hashingWriter, r io.Reader) error {
	if r == nil {
		return nil
	}
	w.observer, _ = r.(WriteObserver)
	err := s.copyToFile(ctx, w, r)
	if body := (*bodyError)(nil); err != nil && !errors.As(err, &body) {
		up.hash = nil // the hash may include bytes that did not reach the file
	}
	return convertBodyReadError(err)
}

// rehash returns a new hash of the first size bytes of f. It is needed after a reboot, when the
// saved hash state cannot be trusted, and when Finish uses another algorithm than Start.
func (s *Store) rehash(ctx context.Context, f *os.File, size int64, alg digest.Algorithm) (hash.Hash, error) {
	h, err := newHash(alg)
	if err != nil {
		return nil, err
	}
	buf, release := s.buffers.getSmall()
	if big, releaseBig, ok := s.buffers.tryGetLarge(); ok {
		release()
		buf, release = big, releaseBig
	}
	defer release()
	for off := int64(0); off < size; {
		if err := ctx.Err(); err != nil {
			return nil, convertBodyReadError(&bodyError{err})
		}
		n, err := f.ReadAt(buf[:min(int64(len(buf)), size-off)], off)
		_, _ = h.Write(buf[:n])
		off += int64(n)
		if err != nil && off < size {
			return nil, oci.ErrUnavailable.Wrap(err)
		}
	}
	return h, nil
}

// saveOrDiscardUpload ends a request that leaves up unfinished, and returns the request's error. It
// saves the session, or deletes it if the disk is full, because a partial upload would keep the disk
// full.
func (s *Store) saveOrDiscardUpload(up *upload, err error) error {
	if !errors.Is(err, oci.ErrDiskFull) {
		if rerr := s.saveUploadState(up); rerr != nil && err == nil {
			err = rerr
		}
	}
	if errors.Is(err, oci.ErrDiskFull) {
		s.deleteUpload(up)
	}
	return err
}

// Size returns the number of bytes that an open upload has received. Clients usually ask in order to
// resume after a broken connection, so Size waits up to SessionWait for a request that is still
// writing.
func (s *Store) Size(ctx context.Context, u oci.Upload) (int64, error) {
	up, err := s.acquireUpload(ctx, u)
	if err == nil {
		s.releaseUpload(up)
	} else if !errors.Is(err, oci.ErrUploadInvalid) {
		return 0, fmt.Errorf("ask for upload: %w", err)
	}
	s.uploads.mu.Lock()
	defer s.uploads.mu.Unlock()
	up = s.uploads.byID[u.ID]
	if up == nil || up.finishedAs != "" {
		return 0, fmt.Errorf("ask for upload: %w", oci.ErrUploadUnknown)
	}
	return up.size.Load(), nil
}

// Finish appends r, which may be nil, and commits the upload as the blob d. It is idempotent,
// because the first response may be lost: the finished session is kept, and a retry gets the same
// result. Only that session can be retried. Accepting any stored digest would let a client link a
// blob whose content it never had.
func (s *Store) Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	size, err := s.finishUpload(ctx, u, off, r, d)
	if err != nil {
		return 0, fmt.Errorf("finish upload: %w", err)
	}
	return size, nil
}

func (s *Store) finishUpload(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	if _, err := s.blobPath(d); err != nil {
		return 0, err
	}
	up, err := s.acquireUpload(ctx, u)
	if err != nil {
		return 0, err
	}
	defer s.releaseUpload(up)
	if up.finishedAs == d {
		return s.answerRetriedFinish(d)
	}
	chunk := up.locateLastChunk(off, oci.ChunkLength(ctx))
	w, err := s.openUploadWriter(ctx, up, chunk.off)
	if err != nil {
		return 0, err
	}
	defer w.file.Close()
	up.lastChunk = chunk
	if _, err := s.writeBody(ctx, up, w, chunk.off, r); err != nil {
		return 0, s.saveOrDiscardUpload(up, err)
	}
	h := up.hash
	if d.Algorithm() != up.algorithm {
		if h, err = s.rehash(ctx, w.file, w.size, d.Algorithm()); err != nil {
			return 0, s.saveOrDiscardUpload(up, err)
		}
	}
	if digest.NewDigest(d.Algorithm(), h) != d {
		s.deleteUpload(up)
		return 0, oci.ErrDigestInvalid.Because("the uploaded content has another digest")
	}
	if err := s.commit(w.file, d); err != nil {
		return 0, s.saveOrDiscardUpload(up, err)
	}
	s.markFinished(up, d)
	return w.size, nil
}

// answerRetriedFinish returns the size of d for a Finish call that repeats a successful one. The retry counts
// as a use of the blob, and fails if the blob has been removed.
func (s *Store) answerRetriedFinish(d digest.Digest) (int64, error) {
	if err := s.checkHealthy(); err != nil {
		return 0, err
	}
	size, held := s.Touch(d)
	if !held {
		return 0, oci.ErrUploadUnknown
	}
	return size, nil
}

// markFinished records that up was committed as d.
func (s *Store) markFinished(up *upload, d digest.Digest) {
	s.closeUpload(up, d, "")
	if err := s.saveUploadState(up); err != nil {
		// The blob is durable. Only a retry of Finish after a restart will fail.
		s.log.Warn("cannot record a finished upload", "error", err)
	}
}

// closeUpload marks up as finished or as moved. If there are more than MaxUploads closed sessions, it
// deletes the oldest.
func (s *Store) closeUpload(up *upload, finishedAs digest.Digest, movedTo string) {
	var oldest *upload
	s.uploads.mu.Lock()
	up.hash = nil
	up.finishedAs = finishedAs
	up.movedTo = movedTo
	s.uploads.addOpenCount(up, -1)
	s.uploads.finishedIDs = append(s.uploads.finishedIDs, up.id)
	if len(s.uploads.finishedIDs) > s.cfg.MaxUploads {
		oldest = s.uploads.byID[s.uploads.finishedIDs[0]]
		s.uploads.finishedIDs = s.uploads.finishedIDs[1:]
	}
	s.uploads.mu.Unlock()
	if oldest != nil {
		s.deleteUpload(oldest)
	}
}

// Cancel deletes an open upload.
func (s *Store) Cancel(ctx context.Context, u oci.Upload) error {
	up, err := s.acquireUpload(ctx, u)
	if err != nil {
		return fmt.Errorf("cancel upload: %w", err)
	}
	defer s.releaseUpload(up)
	if up.finishedAs != "" {
		return fmt.Errorf("cancel upload: %w", oci.ErrUploadUnknown)
	}
	s.deleteUpload(up)
	return nil
}
