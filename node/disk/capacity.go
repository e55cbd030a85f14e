package disk

import (
	"os"
	"strings"
)

// blockSize is the unit, in bytes, in which a file is assumed to take space.
const blockSize = 4096

// fileUsage is the size of the Store's files, in bytes. It is meaningful only if Config.Capacity is
// set.
type fileUsage struct {
	blobs   int64
	scratch int64
	// temp is the size of uploads, downloads and quarantined files. Each write adds to it, but a
	// discarded file stays counted until recountTempFiles.
	temp int64
}

func (u fileUsage) total() int64 { return u.blobs + u.scratch + u.temp }

// allocatedSize returns the size of the file at path in whole blocks, or 0 if there is none.
func allocatedSize(path string) int64 {
	info, err := os.Lstat(path)
	if err != nil {
		return 0
	}
	size := info.Size()
	if strings.HasPrefix(info.Name(), partialPrefix) || strings.HasPrefix(info.Name(), fillPrefix) {
		size = sizeWithoutHoles(info)
	}
	return roundUpToBlock(size)
}

func roundUpToBlock(size int64) int64 { return (size + blockSize - 1) / blockSize * blockSize }

// measureInitialUsage sums the sizes of the blobs and temporary files while the Store is being opened. It
// does nothing without a capacity limit.
func (s *Store) measureInitialUsage() error {
	if s.cfg.Capacity <= 0 {
		return nil
	}
	for d, err := range s.listDigests("") {
		if err != nil {
			return err
		}
		path, _ := s.blobPath(d) // listDigests yields only valid digests
		s.budget.usage.blobs += allocatedSize(path)
	}
	s.recountTempFiles()
	return nil
}

// recountTempFiles recomputes the bytes used by downloads, uploads and quarantined files. It skips the state
// files of uploads, which are many and small.
func (s *Store) recountTempFiles() {
	if s.cfg.Capacity <= 0 {
		return
	}
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()
	var sum int64
	for _, dir := range []string{s.fillsDir, s.uploadsDir, s.quarantineDir} {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return // the previous figure is an upper bound
		}
		for _, e := range entries {
			if !strings.HasSuffix(e.Name(), stateFileSuffix) && e.Name() != derivedDirName {
				sum += allocatedSize(dir + e.Name())
			}
		}
	}
	s.budget.usage.temp = sum
}

// trackBlobSizeChange notes the size of the blob file at path, and returns a function that adds the change in
// size since then to the disk usage. The caller holds the blob's lock until it has called that function.
func (s *Store) trackBlobSizeChange(path string) (done func()) {
	if s.cfg.Capacity <= 0 {
		return func() { s.sizes.forget(path) }
	}
	before := allocatedSize(path)
	return func() {
		s.sizes.forget(path)
		growth := allocatedSize(path) - before
		s.budget.mu.Lock()
		defer s.budget.mu.Unlock()
		usage := &s.budget.usage
		usage.blobs += growth
		if growth > 0 { // a commit has renamed a temporary file
			usage.temp = max(usage.temp-growth, 0)
		}
	}
}

// releaseScratch takes a closed scratch file of n bytes off the usage.
func (b *spaceBudget) releaseScratch(n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.usage.scratch -= n
}
