package disk

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// partialWorth says when an idle partial download gives way; see give_way.go.
type partialWorth int

const (
	unwantedPartial partialWorth = iota // a site's list does not name it, and no client is likely to return for it
	stalePartial                        // it has been idle for long, but a pin or a sync may resume it after an outage
	wantedPartial
)

// wantedBlobs is what KeepPartials has been told. The zero value has no list.
type wantedBlobs struct {
	mu        sync.Mutex
	listed    map[digest.Digest]bool
	withdrawn map[digest.Digest]time.Time // when each left the list, for partialRetryWindow
	starved   map[digest.Digest]bool      // the listed ones whose download has run out of room
}

// KeepPartials names all blobs that a site's list lacks, and takes ownership of the map. Their partial downloads never
// give way to another write, and those of earlier lists do so first. nil says that this node follows no list.
func (s *Store) KeepPartials(listed map[digest.Digest]bool) {
	w := &s.wanted
	w.mu.Lock()
	defer w.mu.Unlock()

	withdrawn := map[digest.Digest]time.Time{}
	for d, at := range w.withdrawn {
		if time.Since(at) < partialRetryWindow {
			withdrawn[d] = at
		}
	}
	for d := range w.listed {
		withdrawn[d] = time.Now()
	}
	for d := range listed {
		delete(withdrawn, d)
	}
	if listed == nil {
		withdrawn = nil
	}
	w.listed = listed
	w.withdrawn = withdrawn
	maps.DeleteFunc(w.starved, func(d digest.Digest, _ bool) bool { return !listed[d] })
}

// keepStarved reports whether the part of f, which has failed on a full disk, stays while the site makes room.
func (w *wantedBlobs) keepStarved(f *fill) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !f.isStarved.Load() || !w.listed[f.digest] {
		return false
	}
	if w.starved == nil {
		w.starved = map[digest.Digest]bool{}
	}
	w.starved[f.digest] = true
	return true
}

func (w *wantedBlobs) isStarved(d digest.Digest) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.starved[d]
}

// DropStarvedPartial deletes the smallest listed part whose download has run out of room, and reports whether there was
// one. A site that can free nothing else calls it, so that the other downloads can end.
func (s *Store) DropStarvedPartial() bool {
	starved := slices.DeleteFunc(s.listIdlePartials(), func(p idlePartial) bool {
		return !s.wanted.isStarved(p.digest) || strings.HasSuffix(p.Name(), journalSuffix)
	})
	if len(starved) == 0 {
		return false
	}

	defer s.recountTempFiles()
	return s.removePartial(slices.MinFunc(starved, func(a, b idlePartial) int { return cmp.Compare(a.Size(), b.Size()) }))
}

func (w *wantedBlobs) isListed(d digest.Digest) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.listed[d]
}

func (w *wantedBlobs) isWithdrawn(d digest.Digest) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.withdrawn[d]) < partialRetryWindow
}

func (w *wantedBlobs) hasList() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.listed != nil
}

// noteDownload records that a download of d starts, so somebody wants it again.
func (w *wantedBlobs) noteDownload(d digest.Digest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.withdrawn, d)
}

func (s *Store) judgePartial(p idlePartial) partialWorth {
	isStale := time.Since(p.ModTime()).Abs() >= partialRetryWindow
	isFromEarlierProcess := p.ModTime().Before(s.openedAt)
	switch {
	case s.wanted.isListed(p.digest):
		return wantedPartial
	case s.wanted.isWithdrawn(p.digest), s.wanted.hasList() && (isStale || isFromEarlierProcess):
		return unwantedPartial
	case isStale:
		return stalePartial
	}
	return wantedPartial
}

// HasWithdrawnDownload reports whether a download still runs that only an earlier list has wanted. Room counts its
// bytes once it has ended.
func (s *Store) HasWithdrawnDownload() bool {
	for _, f := range s.fills.list() {
		f.mu.Lock()
		hasReaders := f.readers > 0
		f.mu.Unlock()
		if !hasReaders && s.wanted.isWithdrawn(f.digest) {
			return true
		}
	}
	return false
}

// removeUnwantedPartials returns the bytes that it has freed.
func (s *Store) removeUnwantedPartials() (freed int64) {
	for _, p := range s.listIdlePartials() {
		if s.judgePartial(p) == unwantedPartial && s.removePartial(p) {
			freed += p.Size()
		}
	}
	if freed > 0 {
		s.recountTempFiles()
	}
	return freed
}
