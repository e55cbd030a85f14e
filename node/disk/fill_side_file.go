package disk

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A side file is a sequence of blocks, each a payload followed by its CRC-32. Only the last block may
// be short, and an append overwrites nothing but that block's checksum. So a torn write costs at most
// one block of earlier data.
const (
	sidePayloadSize = blockSize - crc32.Size
	// A side file is synced, and the room for it checked, each time that it has grown by
	// 1/sideStepDivisor, or by minSideStep bytes if that is more. This bounds the share that a power
	// cut can lose, with few syncs.
	sideStepDivisor = 32
	minSideStep     = 8 << 10
	// journalSuffix ends the name of a journal, which is otherwise that of a partial download.
	journalSuffix = "journal"
)

// SideFile is an append-only file for data from which a running download makes its blob. The Store
// closes it when the download ends. It is safe for concurrent use. Package mesh declares an identical
// interface, so that neither package imports the other.
type SideFile = interface {
	io.ReaderAt
	Size() int64
	// Append adds all of p, or nothing. It returns ErrDiskFull if the running downloads would no longer
	// fit. After an error, the earlier bytes can still be read, but nothing can be added until Clear.
	Append(ctx context.Context, p []byte) error
	// Clear deletes the content.
	Clear()
	// Ended returns a channel that is closed when the download has ended.
	Ended() <-chan struct{}
}

var errNoRunningFill = oci.ErrUnavailable.Because("the blob is not being downloaded")

// Journal returns the side file of the running download of d that outlives a failure or a restart, as
// a partial download does. It holds what earlier downloads of d appended, up to any damage. If a
// download needs its space, it loses its content, and returns ErrDiskFull until Clear.
func (s *Store) Journal(d digest.Digest) (SideFile, error) {
	f, isNew, err := s.addJournal(d)
	if err != nil {
		return nil, err
	}
	if isNew {
		f.load()
	}
	return f, nil
}

// addJournal returns the journal of the running download of d, and adds one if it has none.
func (s *Store) addJournal(d digest.Digest) (f *sideFile, isNew bool, err error) {
	owner := s.fills.lookup(d)
	if owner == nil {
		return nil, false, errNoRunningFill
	}
	owner.mu.Lock()
	defer owner.mu.Unlock()
	if owner.isJournalClosed {
		return nil, false, errNoRunningFill
	}
	if owner.journal != nil {
		return owner.journal, false, nil
	}
	owner.journal = &sideFile{store: s, ended: owner.done, path: s.journalPath(d)}
	return owner.journal, true, nil
}

func (s *Store) journalPath(d digest.Digest) string {
	return s.fillsDir + partialPrefixOf(d) + journalSuffix
}

// closeJournal closes the journal of a download that ended with err. It keeps the file if a later download can use it.
func (s *Store) closeJournal(f *fill, err error) {
	f.mu.Lock()
	journal := f.journal
	f.journal = nil
	f.isJournalClosed = true
	f.mu.Unlock()

	if journal != nil {
		journal.close(err != nil && !errors.Is(err, oci.ErrDiskFull) && !f.hasLyingSource)
	}
}

// sideFile implements SideFile. Its file is created by the first Append.
type sideFile struct {
	store *Store
	path  string
	ended <-chan struct{}

	file      atomic.Pointer[os.File]
	size      atomic.Int64 // payload bytes
	isRevoked atomic.Bool

	mu       lock.Mutex // held by all changes; readers do not need it
	lastSum  uint32     // checksum of the last block if that is short, else 0
	nextStep int64      // size at which the next sync and check for room are due
	err      error      // why nothing can be appended
	closed   bool
	buf      []byte // reused by appendBlocks
}

// sideFileOffset returns where the payload byte at off is in the file.
func sideFileOffset(off int64) int64 { return off/sidePayloadSize*blockSize + off%sidePayloadSize }

// load opens an existing journal, and cuts it off at the first damaged block.
func (f *sideFile) load() {
	f.mu.Lock()
	defer f.mu.Unlock()
	file, err := openFile(f.path, os.O_RDWR)
	if err != nil {
		return
	}
	f.file.Store(file)
	var validLength int64
	in := bufio.NewReaderSize(file, 16*blockSize)
	block := make([]byte, blockSize)
	for {
		n, _ := io.ReadFull(in, block) // after a read error, the checksum does not match
		n -= crc32.Size
		if n <= 0 || crc32.ChecksumIEEE(block[:n]) != binary.BigEndian.Uint32(block[n:]) {
			break
		}
		f.size.Add(int64(n))
		validLength += int64(n + crc32.Size)
		if n < sidePayloadSize {
			f.lastSum = binary.BigEndian.Uint32(block[n:])
			break
		}
	}
	if validLength == 0 || file.Truncate(validLength) != nil {
		f.remove()
		return
	}
	_ = os.Chtimes(f.path, time.Time{}, time.Now()) // the time to live counts from the last use
}

func (f *sideFile) Size() int64 { return f.size.Load() }

// Ended returns a channel that is closed when the file's download has ended.
func (f *sideFile) Ended() <-chan struct{} { return f.ended }

// ReadAt implements io.ReaderAt.
func (f *sideFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.readPayload(p, off)
	if err != nil && f.isRevoked.Load() {
		return n, errRevoked
	}
	return n, err
}

func (f *sideFile) readPayload(p []byte, off int64) (n int, err error) {
	size := f.size.Load()
	file := f.file.Load()
	for n < len(p) && err == nil {
		if off < 0 || off >= size || file == nil {
			return n, io.EOF
		}
		want := min(int64(len(p)-n), size-off, sidePayloadSize-off%sidePayloadSize)
		var got int
		got, err = file.ReadAt(p[n:n+int(want)], sideFileOffset(off))
		n += got
		off += int64(got)
	}
	return n, noEOF(err)
}

func (f *sideFile) Append(ctx context.Context, p []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return fs.ErrClosed
	}
	if f.err == nil {
		f.err = f.appendBlocks(ctx, p)
	}
	return f.err
}

// appendBlocks writes p with its checksums. The caller holds f.mu.
func (f *sideFile) appendBlocks(ctx context.Context, p []byte) error {
	s := f.store
	size := f.size.Load()
	newSize := size + int64(len(p))
	step := max(minSideStep, newSize/sideStepDivisor)
	isStepDue := newSize >= f.nextStep
	if isStepDue {
		if err := s.evictUntilWritable(ctx, int64(len(p))+step+s.fills.sumMissingBytes()); err != nil {
			return err
		}
	}
	if err := f.createIfMissing(); err != nil {
		return err
	}
	blocks := slices.Grow(f.buf[:0], len(p)+(len(p)/sidePayloadSize+2)*crc32.Size)
	sum := f.lastSum
	f.buf = blocks
	for used := int(size % sidePayloadSize); len(p) > 0; used = 0 {
		n := min(len(p), sidePayloadSize-used)
		sum = crc32.Update(sum, crc32.IEEETable, p[:n])
		blocks = binary.BigEndian.AppendUint32(append(blocks, p[:n]...), sum)
		p = p[n:]
		if used+n == sidePayloadSize {
			sum = 0
		}
	}
	w := &hashingWriter{file: f.file.Load(), size: sideFileOffset(size), writebackOffset: sideFileOffset(size)}
	if err := s.writeChunk(ctx, w, blocks); err != nil {
		return err
	}
	if isStepDue {
		f.nextStep = newSize + step
		if err := f.sync(); err != nil {
			return asDiskError(err)
		}
	}
	f.lastSum = sum
	f.size.Store(newSize)
	return nil
}

func (f *sideFile) revocableBytes() int64 { return sideFileOffset(f.size.Load()) }

// revoke deletes the content. Reads and appends then fail until Clear.
func (f *sideFile) revoke() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return
	}
	f.isRevoked.Store(true)
	f.remove()
	f.err = errRevoked
}

// createIfMissing creates the file of f unless it is already open. The caller holds f.mu.
func (f *sideFile) createIfMissing() error {
	s := f.store
	if f.file.Load() != nil {
		return nil
	}
	file, err := openFile(f.path, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if s.clearDerivedIfRefused(err) {
		file, err = openFile(f.path, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	}
	if s.noteWriteResult(err) != nil {
		return asDiskError(err)
	}
	f.file.Store(file)
	if err := s.sys.syncDir(filepath.Clean(s.fillsDir)); err != nil {
		return asDiskError(err)
	}
	return nil
}

// sync makes a journal durable. A failure does not fail the Store, because nothing relies on
// a journal, and load finds what the disk has lost.
func (f *sideFile) sync() error {
	if file := f.file.Load(); file != nil {
		return f.store.sys.syncFile(file)
	}
	return nil
}

func (f *sideFile) Clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed { // the name of a closed journal may belong to the next download
		f.remove()
		f.isRevoked.Store(false)
	}
}

// remove deletes the file, and makes f empty. The caller holds f.mu.
func (f *sideFile) remove() {
	f.size.Store(0)
	f.lastSum = 0
	f.nextStep = 0
	f.err = nil
	if file := f.file.Swap(nil); file != nil {
		_ = file.Close()
		_ = os.Remove(f.path)
	}
}

// close ends all use of f, and deletes its file unless keep is set.
func (f *sideFile) close(keep bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	if !keep || f.size.Load() == 0 {
		f.remove()
		return
	}
	_ = f.sync()
	_ = f.file.Swap(nil).Close()
}
