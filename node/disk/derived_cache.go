package disk

import (
	"container/list"
	"context"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// derivedDirName is the cache's directory. It is inside fills/, so that a version without the cache deletes it.
	derivedDirName = "derived"
	// Derived files take at most 1/derivedShareDivisor of the disk, and at most maxDerivedBytes.
	derivedShareDivisor = 10
	maxDerivedBytes     = 16 << 30
	maxDerivedFiles     = 8192
	// derivedTTL is how long an unused derived file is kept.
	derivedTTL = 7 * 24 * time.Hour
)

// errDerivedInTheWay means that a write fits once derived files are evicted.
var errDerivedInTheWay = errors.New("derived files take the space")

// derivedCache lists the derived files. They only borrow their space: every measurement of room counts it as free,
// and a write that needs it evicts them once no older cached blob is left.
type derivedCache struct {
	dir          string       // ends in a separator; created with the first file
	bytes        atomic.Int64 // a copy of spaceBudget.derived.bytes, so that Stats waits for no measurement
	bytesWritten atomic.Int64 // not in Store.stats, from which eviction estimates the growth of the cached blobs

	// changeMu is held while a file is created, grows or is removed. It is taken before mu and spaceBudget.mu.
	changeMu sync.Mutex

	mu    sync.Mutex                // never held during I/O
	byKey map[[32]byte]*derivedFile // the complete files
	byUse list.List                 // all files, least recently used first
}

// derivedUsage is what derived files take of the disk. It grows before a write and shrinks after a removal, so the
// room for blobs is never measured too low.
type derivedUsage struct{ bytes, files int64 }

// spareBytes returns the bytes that can be written before a blob is evicted, even for the floor or the headroom.
func (r room) spareBytes() int64 { return r.bytesBeforeLimit() - r.headroom() }

// derivedShare returns the bytes that derived files may take of an empty disk.
func (r room) derivedShare() int64 { return min(r.size/derivedShareDivisor, maxDerivedBytes) }

// derivedLimit returns the bytes that derived files may take beside the stored blobs. The floor refuses no write, so it
// leaves them as much as the headroom.
func (r room) derivedLimit() int64 {
	return min(r.derivedShare(), r.writable(), max(r.aboveFloor, r.headroom()))
}

// bytesBesideDerived returns the bytes that can be written before derivedLimit falls below what the files take.
func (r room) bytesBesideDerived() int64 {
	if r.derived.bytes <= r.headroom() {
		return r.writable() - r.derived.bytes
	}
	return r.unusedBytes()
}

// allowsDerived reports whether the derived files may take u in total.
func (r room) allowsDerived(u derivedUsage) bool {
	maxFiles := min(maxDerivedFiles, r.inodes-extraInodes)
	return u.bytes <= r.derivedLimit() && u.files <= maxFiles
}

// hasExcessDerived reports whether derived files must be evicted.
func (r room) hasExcessDerived() bool { return r.derived.files > 0 && !r.allowsDerived(r.derived) }

func (s *Store) addDerivedUsage(bytes, files int64) {
	s.derived.bytes.Add(bytes)
	b := &s.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.derived.bytes += bytes
	b.derived.files += files
}

func (c *derivedCache) lookup(key [32]byte) *derivedFile {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byKey[key]
}

// oldest returns the least recently used file, or nil.
func (c *derivedCache) oldest() (f *derivedFile, usedAt time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUse.Len() == 0 {
		return nil, time.Time{}
	}
	f = c.byUse.Front().Value.(*derivedFile)
	return f, f.usedAt
}

// evictOldestLocked removes one file, and returns false if there is none. The caller holds c.changeMu.
func (c *derivedCache) evictOldestLocked() bool {
	f, _ := c.oldest()
	if f == nil {
		return false
	}
	f.removeLocked()
	return true
}

// register counts f, and lists it as the most recently used file. The caller holds derivedCache.changeMu.
func (f *derivedFile) register() {
	f.store.addDerivedUsage(f.allocated, 1)
	c := &f.store.derived
	c.mu.Lock()
	defer c.mu.Unlock()
	f.element = c.byUse.PushBack(f)
}

// takeKeyLocked makes f the file that its key finds. The caller holds derivedCache.changeMu.
func (f *derivedFile) takeKeyLocked() {
	c := &f.store.derived
	c.mu.Lock()
	replaced := c.byKey[f.key]
	c.byKey[f.key] = f
	c.mu.Unlock()
	if replaced != nil {
		replaced.removeLocked()
	}
}

func (f *derivedFile) remove() {
	c := &f.store.derived
	c.changeMu.Lock()
	defer c.changeMu.Unlock()
	f.removeLocked()
}

// removeLocked deletes f, unless that has happened already. The caller holds derivedCache.changeMu.
func (f *derivedFile) removeLocked() {
	c := &f.store.derived
	c.mu.Lock()
	if f.element == nil {
		c.mu.Unlock()
		return
	}
	c.byUse.Remove(f.element)
	f.element = nil
	if c.byKey[f.key] == f {
		delete(c.byKey, f.key)
	}
	c.mu.Unlock()
	_ = os.Remove(f.path) // a file that cannot be removed must not count as free space either
	f.store.addDerivedUsage(-f.allocated, -1)
}

// allocateLocked evicts derived files until f may have size bytes. The last to go is f itself. The caller holds
// derivedCache.changeMu.
func (f *derivedFile) allocateLocked(size int64) error {
	growth := roundUpToBlock(size) - f.allocated
	for f.Touch() {
		isClaimed, err := f.store.tryClaimForDerived(growth)
		if err != nil {
			return err
		}
		if isClaimed {
			f.allocated += growth
			return nil
		}
		f.store.derived.evictOldestLocked()
	}
	return errNoRoomForDerived
}

// tryClaimForDerived adds n bytes to the usage of the derived files, if their limits allow it.
func (s *Store) tryClaimForDerived(n int64) (bool, error) {
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()
	r, err := s.measureRoomLocked()
	if err != nil {
		return false, err
	}
	r.derived.bytes += n
	if r.hasExcessDerived() {
		return false, nil
	}
	s.budget.derived = r.derived
	s.derived.bytes.Add(n)
	s.budget.grant = 0 // it may include these bytes
	return true, nil
}

// claimEvictingDerived is tryClaimSpace, but evicts the derived files that are in the way, or cached blobs in their place.
func (s *Store) claimEvictingDerived(ctx context.Context, n int64, keepFloor bool) error {
	err := s.tryClaimSpace(n, keepFloor)
	if !errors.Is(err, errDerivedInTheWay) {
		return err
	}
	s.recountTempFiles()
	s.requestOptionalRoom(ctx, n)

	s.derived.changeMu.Lock()
	defer s.derived.changeMu.Unlock()
	for {
		err := s.tryClaimSpace(n, keepFloor)
		if !errors.Is(err, errDerivedInTheWay) {
			return err
		}
		s.derived.evictOldestLocked()
	}
}

// trimDerived evicts derived files until they are within their limits.
func (s *Store) trimDerived() {
	hasExcess := func() bool {
		r, err := s.measureRoom()
		return err == nil && r.hasExcessDerived()
	}
	if s.derived.bytes.Load() == 0 || !hasExcess() {
		return
	}

	s.recountTempFiles()
	s.derived.changeMu.Lock()
	defer s.derived.changeMu.Unlock()
	for hasExcess() {
		s.derived.evictOldestLocked()
	}
}

// clearDerivedIfRefused removes all derived files if err is the file system's refusal for lack of space, and reports
// whether there were any. Under a quota, no measurement says how much is missing.
func (s *Store) clearDerivedIfRefused(err error) (hasRemoved bool) {
	if !isDiskFull(err) {
		return false
	}
	s.derived.changeMu.Lock()
	defer s.derived.changeMu.Unlock()
	for s.derived.evictOldestLocked() {
		hasRemoved = true
	}
	return hasRemoved
}

// removeUsedBefore removes the files whose last use was before cutoff.
func (c *derivedCache) removeUsedBefore(cutoff time.Time) {
	for {
		f, usedAt := c.oldest()
		if f == nil || !usedAt.Before(cutoff) {
			return
		}
		f.remove()
	}
}

// saveUseTimes stores each file's last use as its modification time, for the next Open.
func (c *derivedCache) saveUseTimes() {
	unsaved := map[string]time.Time{}
	c.mu.Lock()
	for _, f := range c.byKey {
		if !f.isUseSaved {
			unsaved[f.path] = f.usedAt
			f.isUseSaved = true
		}
	}
	c.mu.Unlock()
	for path, usedAt := range unsaved {
		_ = os.Chtimes(path, time.Time{}, usedAt) // at worst, the file is evicted early
	}
}

// loadDerived lists the derived files of the previous process, and removes all else from their directory.
func (s *Store) loadDerived() {
	c := &s.derived
	c.changeMu.Lock()
	defer c.changeMu.Unlock()
	entries, _ := os.ReadDir(c.dir) // what cannot be listed is computed again
	var files []*derivedFile
	for _, e := range entries {
		if f := s.parseDerivedEntry(e); f != nil {
			files = append(files, f)
		} else {
			_ = os.RemoveAll(c.dir + e.Name())
		}
	}
	slices.SortFunc(files, func(a, b *derivedFile) int { return a.usedAt.Compare(b.usedAt) })
	for _, f := range files {
		if f.usedAt.After(s.openedAt) { // a wrong clock must not keep the file from expiring
			f.usedAt = s.openedAt
			f.isUseSaved = false
		}
		f.register()
		f.takeKeyLocked()
	}
}

// parseDerivedEntry returns the complete derived file that e names, or nil.
func (s *Store) parseDerivedEntry(e fs.DirEntry) *derivedFile {
	f := &derivedFile{store: s, path: s.derived.dir + e.Name(), isUseSaved: true}
	hexKey, _, _ := strings.Cut(e.Name(), "-")
	if len(hexKey) != hex.EncodedLen(len(f.key)) {
		return nil
	}
	if _, err := hex.Decode(f.key[:], []byte(hexKey)); err != nil {
		return nil
	}
	info, err := e.Info()
	if err != nil {
		return nil
	}
	if !info.Mode().IsRegular() || info.Size() < crc32.Size {
		return nil
	}
	f.size = info.Size() - crc32.Size
	f.allocated = roundUpToBlock(info.Size())
	f.usedAt = info.ModTime()
	return f
}
