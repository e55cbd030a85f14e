package state

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// walCategory is the category with which pebble creates the files of its write-ahead log.
const walCategory vfs.DiskWriteCategory = "pebble-wal"

// guardWAL changes o so that a disk error of the WAL fails the state instead of aborting the process.
func (s *State) guardWAL(o *pebble.Options) {
	fs := &walGuardFS{FS: o.FS, failure: &s.wal}
	o.FS = fs
	// A failed sync of the directory cannot be hidden from pebble, which relies on it for tables too. Fatalf
	// blocks the commit. Before Serve, pebble gets the error: its Open returns it, and a rotation aborts.
	o.EventListener.WALCreated = func(info pebble.WALCreateInfo) {
		if info.Err != nil && fs.hasWAL.Load() && s.serving.Load() {
			o.Logger.Fatalf("create %s: %v", info.Path, info.Err)
		}
	}
}

// walFailure holds the first disk error of pebble's WAL. All databases of a State share one, because
// they share a disk. It is safe for concurrent use.
type walFailure struct{ first atomic.Pointer[error] }

// err returns the first error, or nil. Check it after each call to pebble that writes or syncs the WAL.
func (w *walFailure) err() error {
	if first := w.first.Load(); first != nil {
		return *first
	}
	return nil
}

// record stores err, unless it is nil or another error came first.
func (w *walFailure) record(err error) {
	if err != nil {
		first := err // only a failure allocates
		w.first.CompareAndSwap(nil, &first)
	}
}

// walGuardFS diverts the WAL's disk errors from pebble to a walFailure. Pebble panics on such an error, and
// during a rotation of the WAL that panic aborts the process, because a deferred call unlocks an unlocked mutex.
//
// After the first error, no WAL file is created or written. The disk then holds a prefix of the writes, and
// only the newest file has a torn tail, as after a power cut. One walGuardFS serves one pebble.Open.
type walGuardFS struct {
	vfs.FS
	failure *walFailure
	hasWAL  atomic.Bool // pebble.Open has created the first file; it returns that error without a panic
}

func (fs *walGuardFS) Unwrap() vfs.FS { return fs.FS }

func (fs *walGuardFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.guardFile(category, func() (vfs.File, error) { return fs.FS.Create(name, category) })
}

func (fs *walGuardFS) ReuseForWrite(oldName, newName string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.guardFile(category, func() (vfs.File, error) { return fs.FS.ReuseForWrite(oldName, newName, category) })
}

// guardFile opens a file, and wraps it if it belongs to the WAL. After a failure, it returns a placeholder.
func (fs *walGuardFS) guardFile(category vfs.DiskWriteCategory, open func() (vfs.File, error)) (vfs.File, error) {
	if category != walCategory {
		return open()
	}
	if fs.failure.err() == nil {
		file, err := open()
		if err == nil {
			fs.hasWAL.Store(true)
			return walFile{file, fs.failure}, nil
		}
		if !fs.hasWAL.Load() {
			return nil, err
		}
		fs.failure.record(err)
	}
	return walFile{vfs.NewMemFile(nil), fs.failure}, nil
}

// walFile is a file of the WAL whose writes and syncs always report success. See walGuardFS.
type walFile struct {
	vfs.File
	failure *walFailure
}

func (f walFile) Write(b []byte) (int, error) {
	if f.failure.err() == nil {
		_, err := f.File.Write(b)
		f.failure.record(err)
	}
	return len(b), nil
}

func (f walFile) Sync() error {
	f.failure.record(f.File.Sync())
	return nil
}

func (f walFile) SyncData() error {
	f.failure.record(f.File.SyncData())
	return nil
}

func (f walFile) SyncTo(length int64) (bool, error) {
	isFullSync, err := f.File.SyncTo(length)
	f.failure.record(err)
	return isFullSync, nil
}

func (f walFile) Close() error {
	f.failure.record(f.File.Close())
	return nil
}
