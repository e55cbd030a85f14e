package disk

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A download's scratch files and its journal only save bytes on the link, so they must not cost any download its
// room. They grow only while the rest of all running downloads fits. A download that starts later counts their space
// as free, and revokes them once a write would otherwise be refused. It does not wait for them, because an urgent
// blob would then wait for a large delta.

// errRevoked is what a revoked file returns. As an ErrDiskFull, it makes a Sender fetch the rest of the blob whole.
var errRevoked = oci.ErrDiskFull.Because("a download needed the space of this temporary file")

// revocableFile is a file that its download can do without.
type revocableFile interface {
	// revocableBytes returns the space that revoke would free.
	revocableBytes() int64
	revoke()
}

// fillContextKey marks the contexts that a Sender gets. Its value is the *fill, which owns the scratch files that
// are written with such a context.
type fillContextKey struct{}

// addScratch makes file revocable while f runs.
func (f *fill) addScratch(file *scratchFile) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.scratchFiles = slices.DeleteFunc(f.scratchFiles, func(old *scratchFile) bool { return old.isClosed.Load() })
	f.scratchFiles = append(f.scratchFiles, file)
}

func (t *fillTable) list() []*fill {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.byDigest))
}

// sumMissingBytes returns the space that the running downloads still need, as far as their sizes are known.
func (t *fillTable) sumMissingBytes() (sum int64) {
	for _, f := range t.list() {
		f.mu.Lock()
		missing := max(f.size-f.presentBytes.Load(), 0)
		f.mu.Unlock()
		sum = min(sum+min(missing, unlimited), unlimited)
	}
	return sum
}

// measureRevocable returns the largest revocable file, or nil, and the bytes of all of them.
func (t *fillTable) measureRevocable() (largest revocableFile, sum int64) {
	var files []revocableFile
	for _, f := range t.list() {
		f.mu.Lock()
		for _, scratch := range f.scratchFiles {
			files = append(files, scratch)
		}
		if f.journal != nil {
			files = append(files, f.journal)
		}
		f.mu.Unlock()
	}
	var most int64
	for _, file := range files {
		bytes := file.revocableBytes()
		sum += bytes
		if bytes > most {
			largest = file
			most = bytes
		}
	}
	return largest, sum
}

// revokeLargest revokes one file, and returns false if there is none. Taking the largest ends the fewest deltas.
func (t *fillTable) revokeLargest() bool {
	file, _ := t.measureRevocable()
	if file == nil {
		return false
	}
	file.revoke()
	return true
}

// retryRevoking calls try, which has just been refused, and revokes one file after each further ErrDiskFull.
func (s *Store) retryRevoking(try func() error) error {
	if err := s.checkAcceptsWrites(); err != nil {
		return err
	}
	s.fills.revokeMu.Lock()
	defer s.fills.revokeMu.Unlock()
	for mayHaveMore := true; ; mayHaveMore = s.fills.revokeLargest() {
		s.recountTempFiles()
		err := try()
		if !errors.Is(err, oci.ErrDiskFull) || !mayHaveMore {
			return err
		}
	}
}

// ensureRoomForFill is ensureWritable for a download that lacks n bytes. The space of revocable files counts as free
// only if all running downloads then fit too, so that no delta ends in vain.
func (s *Store) ensureRoomForFill(ctx context.Context, n int64) error {
	err := s.evictUntilWritable(ctx, n)
	if !errors.Is(err, oci.ErrDiskFull) {
		return err
	}
	_, revocable := s.fills.measureRevocable()
	if gain := revocable - s.fills.sumMissingBytes(); gain > 0 {
		err = s.evictUntilWritable(ctx, max(n-gain, 0))
	}
	s.recordIfRefused(err, n)
	return err
}

// checkLeavesRoomForFills returns ErrDiskFull unless the running downloads still fit after a write of n bytes.
func (s *Store) checkLeavesRoomForFills(n int64) error {
	missing := s.fills.sumMissingBytes()
	if missing == 0 {
		return nil
	}
	r, err := s.measureRoom()
	if err != nil {
		return err
	}
	if r.writable() >= n+missing {
		return nil
	}
	s.recountTempFiles()
	return s.checkWritable(n + s.fills.sumMissingBytes())
}
