package raftstore

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// logMeta is the content of wal-meta.db. That file is a bbolt database, whose pages have no checksums.
type logMeta struct {
	segments types.PersistentState
	stable   map[string][]byte // Raft's term and vote
}

// These limits keep a damaged length from exhausting the memory.
const (
	maxStableRecordSize = 1 << 10
	maxSegmentListSize  = 16 << 20
)

// readLogMeta reads the file of the log in dir. bbolt panics or faults on a damaged one, which becomes an error.
func readLogMeta(dir string) (m logMeta, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer recoverAsError(&err)
	name := filepath.Join(dir, metadb.FileName)
	if info, err := os.Stat(name); err == nil && info.Size() == 0 { // bbolt would try to write it, and fail with EBADF
		return m, fmt.Errorf("%w: it is empty", types.ErrCorrupt)
	}
	db, err := bbolt.Open(name, 0, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return m, fmt.Errorf("another process has locked it: %w", syscall.EAGAIN)
	}
	if err != nil {
		return m, err
	}
	defer db.Close()
	if err := db.View(m.load); err != nil {
		return m, err
	}
	return m, m.validate()
}

// recoverAsError, when deferred, stores a panic in err.
func recoverAsError(err *error) {
	if cause := recover(); cause != nil {
		*err = fmt.Errorf("%w: %v", types.ErrCorrupt, cause)
	}
}

func (m *logMeta) load(tx *bbolt.Tx) error {
	if err := checkBucketBounds(tx); err != nil {
		return err
	}
	meta := tx.Bucket([]byte(metadb.MetaBucket))
	stable := tx.Bucket([]byte(metadb.StableBucket))
	if meta == nil || stable == nil {
		return types.ErrCorrupt
	}
	list := meta.Get([]byte(metadb.MetaKey))
	if len(list) > maxSegmentListSize {
		return types.ErrCorrupt
	}
	decoder := json.NewDecoder(bytes.NewReader(list))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&m.segments); err != nil {
		return fmt.Errorf("its list of segments: %w", err)
	}
	m.stable = make(map[string][]byte)
	return stable.ForEach(func(key, val []byte) error {
		if len(key) == 0 || len(key) > maxStableRecordSize || len(val) > maxStableRecordSize {
			return types.ErrCorrupt
		}
		m.stable[string(key)] = bytes.Clone(val)
		return nil
	})
}

// validate finds the damage that reading all entries would not show, and that would break a later write or vote.
func (m *logMeta) validate() error {
	for _, s := range m.segments.Segments {
		isOpenWithEnd := s.SealTime.IsZero() && (s.MaxIndex != 0 || s.IndexStart != 0)
		if s.ID >= m.segments.NextSegmentID || s.BaseIndex == 0 || s.MinIndex < s.BaseIndex || isOpenWithEnd {
			return fmt.Errorf("%w: segment %d", types.ErrCorrupt, s.ID)
		}
	}
	for _, key := range []string{TermKey, voteTermKey, emptiedKey} {
		if val, ok := m.stable[key]; ok && len(val) != 8 {
			return fmt.Errorf("%w: %s", types.ErrCorrupt, key)
		}
	}
	return nil
}

// rewriteLogMeta replaces the file in dir, if there is one, by a new file with the same records. Damage to bbolt's
// own pages, such as its list of free ones, shows only at a later write, as a panic or an overwritten record.
func rewriteLogMeta(dir string) error {
	m, err := readLogMeta(dir)
	name := filepath.Join(dir, metadb.FileName)
	if durable.IsDamage(err) && !HasSegments(dir) { // the log is new, or its creation was interrupted
		return os.RemoveAll(name)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", metadb.FileName, err)
	}
	if err := finishRotation(dir, &m.segments); err != nil {
		return fmt.Errorf("close the last segment: %w", err)
	}
	if err := os.RemoveAll(name + tmpSuffix); err != nil {
		return err
	}
	db, err := bbolt.Open(name+tmpSuffix, 0o600, &bbolt.Options{NoSync: true, NoGrowSync: true})
	if err != nil {
		return err
	}
	if err := errors.Join(db.Update(m.store), db.Sync(), db.Close()); err != nil {
		return err
	}
	if err := os.Rename(name+tmpSuffix, name); err != nil {
		return err
	}
	return durable.SyncFolder(dir)
}

func (m *logMeta) store(tx *bbolt.Tx) error {
	list, listErr := json.Marshal(m.segments)
	meta, metaErr := tx.CreateBucket([]byte(metadb.MetaBucket))
	stable, stableErr := tx.CreateBucket([]byte(metadb.StableBucket))
	if err := errors.Join(listErr, metaErr, stableErr); err != nil {
		return err
	}
	for key, val := range m.stable {
		if err := stable.Put([]byte(key), val); err != nil {
			return err
		}
	}
	return meta.Put([]byte(metadb.MetaKey), list)
}

// HasSegments reports whether dir may hold files with entries.
func HasSegments(dir string) bool {
	files, err := os.ReadDir(dir)
	return (err != nil && !os.IsNotExist(err)) || slices.ContainsFunc(files, isSegment)
}

func isSegment(file os.DirEntry) bool { return filepath.Ext(file.Name()) == ".wal" }
