package disk

import (
	"context"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// readTouchInterval limits how often reads update a blob's last use, which is its file's
// modification time. Commits and Touch always update it, because their callers rely on the copy.
// Reads only order blobs for LRU eviction, so an hour is precise enough.
const readTouchInterval = time.Hour

// maxReadMarks limits the entries of readMarks, at about 150 bytes each. Beyond it, a later read marks the blob.
const maxReadMarks = 50_000

// readMarks holds the times of reads that the files do not show yet. Setting a file's time is a write, for which a
// reader must not wait: the disk may stall writes for minutes.
type readMarks struct {
	due chan struct{} // capacity 1; wakes Store.writeReadMarks

	mu       sync.Mutex // never held across a system call
	byDigest map[digest.Digest]time.Time
}

func (m *readMarks) add(d digest.Digest, at time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, isKnown := m.byDigest[d]; isKnown || len(m.byDigest) < maxReadMarks {
		m.byDigest[d] = at
	}
	backoff.Wake(m.due)
}

func (m *readMarks) get(d digest.Digest) (at time.Time, isPending bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	at, isPending = m.byDigest[d]
	return at, isPending
}

func (m *readMarks) list() []digest.Digest {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.byDigest))
}

func (m *readMarks) remove(d digest.Digest) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.byDigest, d)
}

// markedInfo is the info of a file, with a time of use that is yet to be written.
type markedInfo struct {
	fs.FileInfo
	used time.Time
}

func (i markedInfo) ModTime() time.Time { return i.used }

// applyTo returns info, the file of d, with the time of a pending read. The caller holds the lock of d.
func (m *readMarks) applyTo(d digest.Digest, info fs.FileInfo) fs.FileInfo {
	if at, isPending := m.get(d); isPending && at.After(info.ModTime()) {
		return markedInfo{info, at}
	}
	return info
}

// touchOnRead updates the last use of d, at most once per readTouchInterval. It waits for no lock of a
// writer: if Remove wins the race, the reader still has the file open. It also corrects a future time left
// by a wrong clock.
func (s *Store) touchOnRead(d digest.Digest, info fs.FileInfo) {
	s.clock.observe(info.ModTime())
	if now := s.Now(); now.Sub(info.ModTime()).Abs() >= readTouchInterval {
		s.readMarks.add(d, now)
	}
}

// writeReadMarks writes the pending times to the files, until ctx has ended.
func (s *Store) writeReadMarks(ctx context.Context) {
	for isLast := false; !isLast; {
		select {
		case <-ctx.Done():
			isLast = true
		case <-s.readMarks.due:
		}
		for _, d := range s.readMarks.list() {
			s.writeReadMark(d)
		}
	}
}

// writeReadMark holds the lock of d, so that Remove sees the use either in readMarks or on the file.
func (s *Store) writeReadMark(d digest.Digest) {
	path, _ := s.blobPath(d) // d was opened, so it is valid
	unlock := s.locks.lock(d)
	defer unlock()
	if _, isPending := s.readMarks.get(d); !isPending {
		return
	}
	_ = s.markUsed(path) // the next read tries again
	s.readMarks.remove(d)
}
