package disk

import (
	"container/list"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// DerivedFile is a cached file whose content can be computed again, such as a delta. It holds no descriptor, and is
// safe for concurrent use. Once the file is evicted or replaced, ReadAt fails with fs.ErrNotExist. Package mesh
// declares an identical interface, so that neither package imports the other.
type DerivedFile = interface {
	io.ReaderAt
	Size() int64
	// Touch marks the file as used, and reports whether it still exists. It never waits for the disk.
	Touch() bool
}

// derivedFile implements DerivedFile. On disk, the content is followed by the CRC-32 of the key and the content.
type derivedFile struct {
	store *Store
	key   [32]byte
	// path is unique, so that a reader never sees the bytes of a replacement. Neither it nor size changes once the
	// file is complete.
	path string
	size int64 // without the checksum

	allocated int64 // bytes that the budget counts; guarded by derivedCache.changeMu

	// derivedCache.mu guards the remaining fields.
	element    *list.Element // in derivedCache.byUse; nil once the file is removed
	usedAt     time.Time
	isUseSaved bool // usedAt is the file's modification time
}

var (
	errNoRoomForDerived = oci.ErrDiskFull.Because("the cache of derived files has no room")
	errDerivedDamaged   = errors.New("the checksum does not match")
)

// SaveDerived copies r to the cache of derived files, and replaces any file with the same key. It evicts other
// derived files, and returns ErrDiskFull if that is not enough. If declaredSize is not 0, older cached blobs give way too,
// and nothing is evicted for a file that exceeds the share of derived files.
func (s *Store) SaveDerived(ctx context.Context, key [32]byte, r io.Reader, declaredSize int64) (DerivedFile, error) {
	f, err := s.createDerived(ctx, key, declaredSize)
	if err != nil {
		return nil, fmt.Errorf("save derived file: %w", err)
	}
	if err := f.copyFrom(ctx, r); err != nil {
		f.remove()
		s.clearDerivedIfRefused(err)
		return nil, fmt.Errorf("save derived file: %w", err)
	}
	return f, nil
}

// OpenDerived verifies the file with the given key, and marks it as used. It returns fs.ErrNotExist if there is
// none, or if the file was damaged and is now removed.
func (s *Store) OpenDerived(key [32]byte) (DerivedFile, error) {
	f := s.derived.lookup(key)
	if f == nil || !f.Touch() {
		return nil, fs.ErrNotExist
	}
	file, err := f.open()
	if err != nil {
		return nil, fmt.Errorf("open derived file: %w", err)
	}
	defer file.Close()
	if err := f.verify(file); err != nil {
		f.remove()
		return nil, fmt.Errorf("open derived file: %w: %w", err, fs.ErrNotExist)
	}
	return f, nil
}

// createDerived adds an empty file to the cache. It can be evicted at once, but its key finds it only after publish.
func (s *Store) createDerived(ctx context.Context, key [32]byte, declaredSize int64) (*derivedFile, error) {
	if err := s.checkAcceptsWrites(); err != nil {
		return nil, err
	}
	if err := s.makeRoomForDerived(ctx, roundUpToBlock(declaredSize+crc32.Size)); err != nil {
		return nil, err
	}
	c := &s.derived
	c.changeMu.Lock()
	defer c.changeMu.Unlock()
	if err := os.MkdirAll(c.dir, 0o700); err != nil {
		return nil, asDiskError(err)
	}
	f := &derivedFile{store: s, key: key, path: c.dir + "new-" + randomID(), usedAt: time.Now()}
	f.register()
	if err := os.WriteFile(f.path, nil, 0o600); err != nil {
		f.removeLocked()
		return nil, asDiskError(err)
	}
	return f, nil
}

// makeRoomForDerived has cached blobs evicted for a new file of n bytes. It fails unless the file then fits, if need
// be in place of other derived files.
func (s *Store) makeRoomForDerived(ctx context.Context, n int64) error {
	s.recountTempFiles()
	r, err := s.measureRoom()
	if err != nil {
		return err
	}
	if n > r.derivedShare() {
		return errNoRoomForDerived
	}

	s.requestOptionalRoom(ctx, min(n, r.derivedShare()-r.derived.bytes))
	r, err = s.measureRoom()
	if err != nil {
		return err
	}
	if !r.allowsDerived(derivedUsage{bytes: n, files: 1}) {
		return errNoRoomForDerived
	}
	return nil
}

// copyFrom writes the content and the checksum of a new file, and publishes it.
func (f *derivedFile) copyFrom(ctx context.Context, r io.Reader) error {
	sum := f.newChecksum()
	buf := make([]byte, largeChunkSize)
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, readErr := r.Read(buf)
		if err := f.writeAtEnd(buf[:n]); err != nil {
			return err
		}
		_, _ = sum.Write(buf[:n]) // Hash.Write never fails
		f.size += int64(n)
		if readErr == io.EOF {
			break
		}
		if readErr != nil {
			return readErr
		}
	}
	if err := f.writeAtEnd(sum.Sum(nil)); err != nil {
		return err
	}
	return f.publish()
}

// writeAtEnd writes p after the content of a new file. It keeps no descriptor, so an eviction frees the space even
// while the file's source is stalled.
func (f *derivedFile) writeAtEnd(p []byte) error {
	if len(p) == 0 {
		return nil
	}
	c := &f.store.derived
	c.changeMu.Lock()
	defer c.changeMu.Unlock()
	if err := f.allocateLocked(f.size + int64(len(p))); err != nil {
		return err
	}
	file, err := openFile(f.path, os.O_WRONLY)
	if err != nil {
		return asDiskError(err)
	}
	n, err := file.WriteAt(p, f.size)
	c.bytesWritten.Add(int64(n))
	if err := errors.Join(err, file.Close()); err != nil {
		return asDiskError(err)
	}
	return nil
}

// publish names a complete file after its key, and removes the file that had this key.
func (f *derivedFile) publish() error {
	s := f.store
	c := &s.derived
	c.changeMu.Lock()
	defer c.changeMu.Unlock()
	if !f.Touch() {
		return errNoRoomForDerived
	}
	path := c.dir + hex.EncodeToString(f.key[:]) + "-" + randomID()
	if err := os.Rename(f.path, path); err != nil {
		return asDiskError(err)
	}
	f.path = path
	f.takeKeyLocked()
	return nil
}

func (f *derivedFile) newChecksum() hash.Hash32 {
	sum := crc32.NewIEEE()
	_, _ = sum.Write(f.key[:]) // Hash.Write never fails
	return sum
}

// verify reads all of file, and compares it with its checksum.
func (f *derivedFile) verify(file *os.File) error {
	sum := f.newChecksum()
	if _, err := io.CopyN(sum, file, f.size); err != nil {
		return noEOF(err)
	}
	var stored [crc32.Size]byte
	if _, err := io.ReadFull(file, stored[:]); err != nil {
		return noEOF(err)
	}
	if binary.BigEndian.Uint32(stored[:]) != sum.Sum32() {
		return errDerivedDamaged
	}
	return nil
}

// open opens a complete file. If another program has deleted it, the cache forgets it.
func (f *derivedFile) open() (*os.File, error) {
	file, err := openFile(f.path, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		f.remove()
	}
	return file, err
}

func (f *derivedFile) Size() int64 { return f.size }

// ReadAt implements io.ReaderAt. It counts as a use, so a file that is being sent is evicted last.
func (f *derivedFile) ReadAt(p []byte, off int64) (int, error) {
	if !f.Touch() {
		return 0, fmt.Errorf("read derived file: %w", fs.ErrNotExist)
	}
	file, err := f.open()
	if err != nil {
		return 0, fmt.Errorf("read derived file: %w", err)
	}
	defer file.Close()
	n, err := io.NewSectionReader(file, 0, f.size).ReadAt(p, off)
	if err == nil {
		return n, nil
	}
	if off >= 0 && off+int64(n) < f.size { // the file is truncated or unreadable
		f.remove()
		return n, fmt.Errorf("read derived file: %w", noEOF(err))
	}
	return n, err
}

func (f *derivedFile) Touch() bool {
	c := &f.store.derived
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.element == nil {
		return false
	}
	c.byUse.MoveToBack(f.element)
	f.usedAt = time.Now()
	f.isUseSaved = false
	return true
}
