package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// A disk counts as failing while minFailingBlobs were found damaged within damageTTL. A single bad sector
	// is replaced without an operator.
	minFailingBlobs = 3
	damageTTL       = 24 * time.Hour
	// maxLoggedDamage limits the entries of a damageLog.
	maxLoggedDamage = 1000
)

// damageLog records when blobs were last found corrupt or unreadable. The zero value is ready to use.
type damageLog struct {
	isScrubAborted atomic.Bool // the last Scrub ended with errAllDamaged

	mu       sync.Mutex
	byDigest map[digest.Digest]time.Time
}

func (l *damageLog) add(d digest.Digest, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byDigest == nil {
		l.byDigest = map[digest.Digest]time.Time{}
	}
	if len(l.byDigest) < maxLoggedDamage {
		l.byDigest[d] = at
	}
}

// countRecent forgets the entries that are older than damageTTL, and counts the others.
func (l *damageLog) countRecent() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.byDigest, func(_ digest.Digest, at time.Time) bool { return time.Since(at).Abs() >= damageTTL })
	return len(l.byDigest)
}

// loadDamageLog takes the damage that earlier processes have found from the quarantine.
func (s *Store) loadDamageLog() {
	entries, _ := os.ReadDir(s.quarantineDir) // trimQuarantine has logged the error
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			s.damageLog.add(parseFlatName(e.Name()), info.ModTime())
		}
	}
}

// isFileFault reports whether err, from opening a file, is the fault of an existing file, and not of a process that
// lacks descriptors or memory.
func isFileFault(err error) bool {
	return err != nil && !errors.Is(err, fs.ErrNotExist) &&
		!errors.Is(err, syscall.EMFILE) && !errors.Is(err, syscall.ENFILE) && !errors.Is(err, syscall.ENOMEM)
}

// noteOpenResult records whether the file of d could be opened. While it cannot, d counts as not stored, so that a
// good copy replaces it. The file stays, because the fault may pass.
func (s *Store) noteOpenResult(d digest.Digest, err error) {
	if ignoreNotExist(err) == nil {
		if s.isUnopenable(d) {
			s.unopenable.Delete(d)
		}
		return
	}
	s.hasUnusableNames.Store(true)
	if !isFileFault(err) {
		return
	}
	if _, isKnown := s.unopenable.LoadOrStore(d, err); !isKnown {
		select {
		case s.newlyUnopenable <- d:
		default: // the reconcile pass that the queued blobs cause finds this one too
		}
	}
}

// noteReplacement records that d has a new file. Only now does an old one that could not be opened count as damaged,
// because it might have opened again. Wrong permissions say nothing about the disk.
func (s *Store) noteReplacement(d digest.Digest) {
	cause, wasUnopenable := s.unopenable.LoadAndDelete(d)
	if wasUnopenable && !errors.Is(cause.(error), fs.ErrPermission) {
		s.damageLog.add(d, time.Now())
	}
}

func (s *Store) isUnopenable(d digest.Digest) bool {
	if !s.hasUnusableNames.Load() { // saves the lookup for every pull
		return false
	}
	_, isKnown := s.unopenable.Load(d)
	return isKnown
}

// explainUnopenable says why files cannot be opened. It omits their paths, which the log has, because every account may read
// a warning, and a path contains a digest.
func (s *Store) explainUnopenable() string {
	explanation := "the file system is damaged, or their permissions are wrong"
	for _, value := range s.unopenable.Range {
		errno, isErrno := errors.AsType[syscall.Errno](value.(error))
		switch {
		case isErrno && errors.Is(errno, fs.ErrPermission):
			return fmt.Sprintf("%v; let the node's user own and read all files in blobs/ of the data directory", errno)
		case isErrno:
			explanation = fmt.Sprintf("%v; the file system may be damaged", errno)
		}
	}
	return explanation
}

// DescribeDamage says why the disk seems to be failing, or returns "" if it does not.
func (s *Store) DescribeDamage() string {
	unusable := map[digest.Digest]bool{}
	for _, set := range []*sync.Map{&s.unopenable, &s.relocated} {
		for d := range set.Range {
			unusable[d.(digest.Digest)] = true
		}
	}
	switch recent := s.damageLog.countRecent(); {
	case s.damageLog.isScrubAborted.Load():
		return "the check of the stored blobs has stopped at a run of damaged ones: the disk or the memory of this machine may be failing"
	case len(unusable) > 0:
		return fmt.Sprintf("%d of the blob files cannot be opened: %s", len(unusable), s.explainUnopenable())
	case recent >= minFailingBlobs:
		return fmt.Sprintf("%d stored blobs were found damaged within a day: the disk may be failing", recent)
	}
	return ""
}
