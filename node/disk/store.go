package disk

import (
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Config sets the directory and the limits of a Store.
type Config struct {
	Dir     string // created if missing; only one Store may use it at a time
	Reserve int64  // bytes of the file system that the Store leaves free
	// Capacity limits the bytes in Dir; 0 means no limit. Blobs leave Reserve of it free, or a quarter
	// if that is less. Open must then list all blobs.
	Capacity int64
	// MinFree is the floor: the bytes of the file system that eviction keeps free. Unlike Reserve, it
	// refuses no write.
	MinFree int64

	MaxUploads    int           // limit for open uploads, and separately for finished ones; 0 means 10,000
	MaxFills      int           // limit for concurrent downloads; 0 means 1024
	UploadTTL     time.Duration // how long an idle or finished upload is kept; 0 means a day
	SourceSilence time.Duration // idle timeout for the body of a download; 0 means 5 s
	SessionWait   time.Duration // how long a request waits for another on the same upload; 0 means 3 s
	ScrubRate     int64         // bytes per second that Scrub reads; 0 means 8 MiB
	PartialTTL    time.Duration // how long an idle partial download is kept; 0 means UploadTTL
	VerifyRereads bool          // verifies a blob that is read repeatedly, as a damaged one is

	// EarliestTime, if set, returns a time that is known to have passed. While the system clock is
	// behind it, times of last use continue from it. It is called on every read, and must be fast.
	EarliestTime func() time.Time
	// Fatal, if set, is called once when a sync fails or the disk hangs. It may run inside the
	// failing write, so it must return quickly and must not call the Store.
	Fatal func(error)
	// ToleratesStalls, if set, reports whether a disk may stall for minutes before it counts as hung.
	// Writes are refused meanwhile.
	ToleratesStalls func() bool
	// Bad, if set, is called for each blob that is found corrupt and taken out of service, or cannot
	// be opened. It runs inside the Scrub or Check that found the blob, or in a goroutine of the Store.
	Bad func(digest.Digest)
	// FreeInodes, if set, is called before blobs are evicted for their inodes. It should remove the
	// files that others keep about blobs that are no longer stored.
	FreeInodes func()
	Log        *slog.Logger // nil discards the log

	sys osHooks // nil fields use the real system calls; tests replace some of them
}

// osHooks holds the operating system calls that tests replace to inject faults.
type osHooks struct {
	syncFile   func(*os.File) error
	syncDir    func(path string) error
	rename     func(root, from, to string) error
	wrapReader func(*os.File) io.Reader // wraps reads of stored blobs
	diskSpace  func(path string) (free, total uint64, err error)
	bootID     func() string
	beforeStep func(name string) // called before each step of a commit, and before an upload's state is saved

	createFile        func(path string) (*os.File, error)
	openBlob          func(path string) (*os.File, error)
	setTimes          func(path string, accessed, modified time.Time) error
	diskInodes        func(path string) (free, total uint64)
	isMountedReadOnly func(path string) bool
}

func (hooks osHooks) withDefaults() osHooks {
	if hooks.syncFile == nil {
		hooks.syncFile = (*os.File).Sync
	}
	if hooks.syncDir == nil {
		hooks.syncDir = durable.SyncFolder
	}
	if hooks.rename == nil {
		hooks.rename = rename
	}
	if hooks.createFile == nil {
		hooks.createFile = func(path string) (*os.File, error) { return openFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL) }
	}
	if hooks.openBlob == nil {
		hooks.openBlob = openWithoutAccessTime
	}
	if hooks.setTimes == nil {
		hooks.setTimes = os.Chtimes
	}
	if hooks.wrapReader == nil {
		hooks.wrapReader = func(f *os.File) io.Reader { return f }
	}
	if hooks.diskSpace == nil {
		hooks.diskSpace = diskSpace
	}
	if hooks.diskInodes == nil {
		hooks.diskInodes = diskInodes
	}
	if hooks.isMountedReadOnly == nil {
		hooks.isMountedReadOnly = isMountedReadOnly
	}
	if hooks.bootID == nil {
		hooks.bootID = bootID
	}
	if hooks.beforeStep == nil {
		hooks.beforeStep = func(string) {}
	}
	return hooks
}

// Store holds the blobs of one node on its local disk. It is safe for concurrent use. Create one
// with Open.
type Store struct {
	cfg   Config
	sys   osHooks
	log   *slog.Logger
	stats counters

	blobsDir, uploadsDir, fillsDir, quarantineDir, relocatedDir string // each path ends in a separator

	bootID        string    // identifies the current boot of the operating system
	openedAt      time.Time // when Open ran
	hasInodeLimit bool      // result of detectInodeLimit

	clock     useClock
	evictions evictionQueue
	reads     readCounter
	readMarks readMarks
	damageLog damageLog

	hasFailedWrite atomic.Bool // see CanCreateFiles
	sawReadOnly    atomic.Bool // the last change was refused because the file system is read-only
	hidden         sync.Map    // set of paths, see isDamagedButUnremovable
	unopenable     sync.Map    // by digest, the error of each file that could not be opened at the last attempt
	relocated      sync.Map    // digest -> path in relocatedDir

	// isPermissionProven is set by a probe of checkPermitted, until the file system forbids a change.
	isPermissionProven atomic.Bool

	// hasUnusableNames is set once a file was hidden, or could not be opened or examined. A name in a
	// directory then no longer proves that the blob is stored.
	hasUnusableNames atomic.Bool

	watchdog        watchdog
	suspects        chan digest.Digest // blobs that had a read error, queued for verification
	newlyUnopenable chan digest.Digest // blobs that Config.Bad has yet to receive; their finders may hold locks

	stop    context.CancelFunc // stops the watchdog and the goroutines in running
	running sync.WaitGroup     // waits for the goroutines that Open starts

	failure  atomic.Pointer[error] // the first disk failure; once it is set, all writes are refused
	closed   atomic.Bool
	budget   spaceBudget // keeps concurrent writers out of the reserve
	buffers  bufferPool
	locks    digestLocks     // held from a blob's rename until it is durable, and while its last use is updated
	dirs     dirSyncer       // batches directory syncs
	shards   sync.Map        // set of the shard directories that are known to be durable
	sizes    shardSizes      // results of StoredBytes
	uploads  uploadTable     // open and finished upload sessions
	deferred deferredUploads // sessions that are not in uploads yet
	fills    fillTable       // running downloads
	wanted   wantedBlobs

	fingerprints fingerprintIndex
	derived      derivedCache

	shardsInUse  sync.RWMutex // a read lock keeps empty shard directories from being removed
	quarantineMu sync.Mutex   // serializes trimQuarantine
}

// Open creates or reopens the Store in cfg.Dir. Upload sessions and partial downloads of large blobs
// survive from the previous process. An existing Store also opens on a full or read-only disk.
func Open(cfg Config) (*Store, error) {
	s := &Store{cfg: cfg, log: cfg.Log, buffers: newBufferPool(), suspects: make(chan digest.Digest, 1)}
	s.sys = s.watchdog.instrument(cfg.sys.withDefaults())
	s.cfg.MaxUploads = orDefault(cfg.MaxUploads, 10_000)
	s.cfg.MaxFills = orDefault(cfg.MaxFills, 1024)
	s.cfg.UploadTTL = orDefault(cfg.UploadTTL, 24*time.Hour)
	s.cfg.SourceSilence = orDefault(cfg.SourceSilence, 5*time.Second)
	s.cfg.SessionWait = orDefault(cfg.SessionWait, 3*time.Second)
	s.cfg.ScrubRate = orDefault(cfg.ScrubRate, 8<<20)
	s.cfg.PartialTTL = orDefault(cfg.PartialTTL, s.cfg.UploadTTL)
	s.openedAt = time.Now()
	s.clock.earliest = cfg.EarliestTime
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	dir, err := filepath.Abs(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	s.cfg.Dir = dir
	s.cfg.Reserve = max(cfg.Reserve, 0)
	sep := string(filepath.Separator)
	s.blobsDir = dir + sep + "blobs" + sep
	s.uploadsDir = dir + sep + "uploads" + sep
	s.fillsDir = dir + sep + "fills" + sep
	s.quarantineDir = dir + sep + "quarantine" + sep
	s.relocatedDir = dir + sep + "relocated" + sep
	s.newlyUnopenable = make(chan digest.Digest, maxQueuedChecks)
	s.readMarks.due = make(chan struct{}, 1)
	s.readMarks.byDigest = map[digest.Digest]time.Time{}
	s.dirs.syncDir, s.dirs.stats = s.sys.syncDir, &s.stats
	s.fills.byDigest = map[digest.Digest]*fill{}
	s.derived.dir = s.fillsDir + derivedDirName + sep
	s.derived.byKey = map[[32]byte]*derivedFile{}
	if err := s.createLayout(); err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	if err := ignoreReadOnly(s.removeTempFiles()); err != nil {
		return nil, fmt.Errorf("open store: remove what was left of fills: %w", err)
	}
	s.loadRelocated()
	s.loadDerived()
	s.trimPartials()
	if err := s.loadUploads(); err != nil {
		return nil, fmt.Errorf("open store: read uploads: %w", err)
	}
	s.trimQuarantine()
	s.loadDamageLog()
	s.hasInodeLimit = s.detectInodeLimit()
	if err := s.checkPermitted(); err != nil {
		s.log.Warn("blobs cannot be stored", "error", err)
	}
	if err := s.measureInitialUsage(); err != nil {
		return nil, fmt.Errorf("open store: measure the blobs: %w", err)
	}
	var ctx context.Context
	ctx, s.stop = context.WithCancel(context.Background())
	s.startWatchdog(ctx)
	s.running.Go(func() { s.verifySuspects(ctx) })
	s.running.Go(func() { s.writeReadMarks(ctx) })
	s.fingerprints.wanted = make(chan struct{}, 1)
	s.running.Go(func() { s.runFingerprintScans(ctx) })
	if cfg.VerifyRereads {
		s.reads.due = make(chan digest.Digest, maxQueuedChecks)
		s.running.Go(func() { s.verifyOftenReadBlobs(ctx) })
	}
	return s, nil
}

func orDefault[T ~int | ~int64](v, def T) T {
	if v <= 0 {
		return def
	}
	return v
}

// createLayout creates the Store's missing directories. It syncs the parent directories even if
// nothing was missing, because the previous process may have been killed between a mkdir and its
// sync.
func (s *Store) createLayout() error {
	for _, dir := range []string{s.blobsDir + string(digest.SHA256), s.blobsDir + string(digest.SHA512), s.uploadsDir, s.fillsDir, s.quarantineDir} {
		if err := s.mkdirAllDurable(filepath.Clean(dir)); err != nil {
			return err
		}
	}
	for _, dir := range []string{s.cfg.Dir, s.blobsDir} {
		if err := ignoreReadOnly(s.sys.syncDir(filepath.Clean(dir))); err != nil {
			return err
		}
	}
	for _, alg := range []digest.Algorithm{digest.SHA256, digest.SHA512} {
		dir := s.blobsDir + string(alg)
		shards, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		if err := ignoreReadOnly(s.sys.syncDir(dir)); err != nil {
			return err
		}
		for _, entry := range shards {
			s.shards.Store(dir+string(filepath.Separator)+entry.Name(), true)
		}
	}
	return nil
}

// mkdirAllDurable is like os.MkdirAll, but syncs the parent of each directory that it creates.
func (s *Store) mkdirAllDurable(path string) error {
	err := os.Mkdir(path, 0o700)
	switch {
	case errors.Is(err, fs.ErrExist):
		return nil
	case errors.Is(err, fs.ErrNotExist):
		if err := s.mkdirAllDurable(filepath.Dir(path)); err != nil {
			return err
		}
		return s.mkdirAllDurable(path)
	case err != nil:
		return err
	}
	return s.sys.syncDir(filepath.Dir(path))
}

// Close refuses further writes, cancels the running downloads and waits for them. Their readers get
// an error, and must still be closed by their owners. Open uploads stay on disk for the next Open.
func (s *Store) Close() error {
	s.closed.Store(true)
	s.fills.stop()
	s.stop()
	s.running.Wait()
	s.watchdog.running.Wait()
	s.derived.saveUseTimes()
	return nil
}

// blobPath returns the path of the file for d. It validates d first, so that a client cannot use a
// digest for path traversal.
func (s *Store) blobPath(d digest.Digest) (string, error) {
	alg, hex, _ := strings.Cut(string(d), ":")
	size := 0
	switch digest.Algorithm(alg) {
	case digest.SHA256:
		size = 2 * sha256.Size
	case digest.SHA512:
		size = 2 * sha512.Size
	}
	if size == 0 || len(hex) != size || !isHex(hex) {
		return "", oci.ErrDigestInvalid
	}
	if s.hasUnusableNames.Load() {
		if path, isRelocated := s.relocated.Load(d); isRelocated {
			return path.(string), nil
		}
	}
	const sep = string(filepath.Separator)
	return s.blobsDir + alg + sep + hex[:2] + sep + hex, nil
}

// isHex reports whether s contains only lower-case hexadecimal digits.
func isHex(s string) bool {
	// A bit set needs no branch for each digit, which the processor could not predict for a hash.
	const digits = uint64(1<<10-1) | uint64(1<<6-1)<<('a'-'0')
	all := uint64(1)
	for _, c := range []byte(s) {
		all &= digits >> (c - '0')
	}
	return all == 1
}

func newHash(a digest.Algorithm) (hash.Hash, error) {
	switch a {
	case digest.SHA256:
		return sha256.New(), nil
	case digest.SHA512:
		return sha512.New(), nil
	}
	return nil, oci.ErrDigestInvalid.Because("unsupported algorithm")
}

// Open returns a reader for the blob d, and its size. The reader supports sendfile in package net. Open
// waits for no write.
func (s *Store) Open(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return s.openForReading(d, true)
}

// Peek is Open, but does not mark the blob as used.
func (s *Store) Peek(d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return s.openForReading(d, false)
}

func (s *Store) openForReading(d digest.Digest, isUse bool) (io.ReadSeekCloser, int64, error) {
	path, err := s.blobPath(d)
	if err != nil {
		return nil, 0, fmt.Errorf("open blob: %w", err)
	}
	f, info, err := s.openBlobFile(d, path)
	if err != nil {
		return nil, 0, fmt.Errorf("open blob: %w", err)
	}
	if isUse {
		s.touchOnRead(d, info)
	}
	return s.newBlobReader(d, f), info.Size(), nil
}

// openBlob opens the file of d without updating its time of last use.
func (s *Store) openBlob(d digest.Digest) (*os.File, int64, error) {
	path, err := s.blobPath(d)
	if err != nil {
		return nil, 0, err
	}
	f, info, err := s.openBlobFile(d, path)
	if err != nil {
		return nil, 0, err
	}
	return f, info.Size(), nil
}

func (s *Store) openBlobFile(d digest.Digest, path string) (*os.File, fs.FileInfo, error) {
	if s.isDamagedButUnremovable(path) {
		return nil, nil, oci.ErrBlobUnknown
	}
	f, err := s.sys.openBlob(path)
	s.noteOpenResult(d, err)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, oci.ErrBlobUnknown
	}
	if err != nil {
		// Running out of descriptors, or an I/O error, does not prove that the blob is absent.
		return nil, nil, oci.ErrUnavailable.Wrap(err)
	}
	info, err := f.Stat()
	if err != nil {
		_ = f.Close()
		return nil, nil, oci.ErrUnavailable.Wrap(err)
	}
	if !info.Mode().IsRegular() { // the Store creates only regular files
		_ = f.Close()
		return nil, nil, oci.ErrBlobUnknown
	}
	return f, info, nil
}

// Touch sets the last use of d to now and returns its size, if d is stored durably. After a disk
// failure it reports every blob as not held.
func (s *Store) Touch(d digest.Digest) (size int64, held bool) {
	path, err := s.blobPath(d)
	if err != nil {
		return 0, false
	}
	// A concurrent commit of d holds this lock until its rename is durable.
	unlock := s.locks.lock(d)
	defer unlock()
	info, err := s.statDurableLocked(d, path)
	if err != nil {
		return 0, false
	}
	if err := s.markUsed(path); err != nil {
		return 0, false
	}
	return info.Size(), true
}

// Put stores the blob d from r. A negative size means unknown; any other size must match the length
// of r. Put reads and verifies r even if d is already stored, so that a caller cannot claim a blob
// whose content it does not have.
func (s *Store) Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error {
	if err := s.put(ctx, d, size, r); err != nil {
		return fmt.Errorf("put blob: %w", err)
	}
	return nil
}

func (s *Store) put(ctx context.Context, d digest.Digest, size int64, r io.Reader) (err error) {
	if _, err := s.blobPath(d); err != nil {
		return err
	}
	if err := s.awaitWritable(ctx, size); err != nil {
		return err
	}
	h, err := newHash(d.Algorithm())
	if err != nil {
		return err
	}
	f, err := s.createTemp("put-")
	if err != nil {
		return err
	}
	defer func() {
		_ = f.Close()
		if err != nil {
			_ = os.Remove(f.Name())
		}
	}()
	w := &hashingWriter{file: f, hash: h}
	w.observer, _ = r.(WriteObserver)
	if size >= 0 {
		r = io.LimitReader(r, size+1) // one extra byte detects a body that is too long
	}
	if err := s.copyToFile(ctx, w, r); err != nil {
		return convertBodyReadError(err)
	}
	if size >= 0 && w.size != size {
		return oci.ErrSizeInvalid
	}
	if digest.NewDigest(d.Algorithm(), h) != d {
		return oci.ErrDigestInvalid.Because("the content has another digest")
	}
	return s.commit(f, d)
}

// createTemp creates an empty file with a random name in fills/. The next Open removes it, unless it
// is a partial download.
func (s *Store) createTemp(prefix string) (*os.File, error) {
	return s.createFile(s.fillsDir + prefix + randomID())
}

func (s *Store) createFile(path string) (*os.File, error) {
	defer s.watchdog.track("create a file")() // a frozen file system blocks here, before any sync
	f, err := s.sys.createFile(path)
	if s.clearDerivedIfRefused(err) {
		f, err = s.sys.createFile(path)
	}
	if s.noteWriteResult(err) != nil {
		return nil, asDiskError(err)
	}
	return f, nil
}
