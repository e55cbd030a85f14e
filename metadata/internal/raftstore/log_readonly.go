package raftstore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// OpenReadOnlyLog opens an existing log without modifying its files. raft-wal has no such mode,
// so it gets a file system and a meta store that do not write.
func OpenReadOnlyLog(dir string, log hclog.Logger, limits Limits, fatal func(error)) (_ *Log, err error) {
	defer recoverAsError(&err)
	w, err := wal.Open(dir, wal.WithLogger(log), wal.WithMetaStore(new(readOnlyMetaStore)),
		wal.WithSegmentFiler(segment.NewFiler(dir, readOnlyWALFiles{walfs.New()})))
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	return newLog(w, limits, fatal), nil
}

// readOnlyMetaStore implements types.MetaStore on the file of metadb.BoltMetaDB.
type readOnlyMetaStore struct {
	stable map[string][]byte // Raft's term and vote, as of Load
}

func (m *readOnlyMetaStore) Load(dir string) (segments types.PersistentState, err error) {
	meta, err := readLogMeta(dir)
	if err != nil {
		return segments, fmt.Errorf("%s: %w", metadb.FileName, err)
	}
	m.stable = meta.stable
	return meta.segments, nil
}

// CommitState discards the list of segments. raft-wal adds an empty one if the last is sealed.
func (*readOnlyMetaStore) CommitState(types.PersistentState) error { return nil }

func (m *readOnlyMetaStore) GetStable(key []byte) ([]byte, error) { return m.stable[string(key)], nil }
func (*readOnlyMetaStore) SetStable(_, _ []byte) error            { return syscall.EROFS }
func (*readOnlyMetaStore) Close() error                           { return nil }

// readOnlyWALFiles implements types.VFS without changing the disk.
type readOnlyWALFiles struct{ *walfs.FS }

func (readOnlyWALFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	return os.Open(filepath.Join(dir, name))
}

// Create stands in for the last segment, if a crash or a full disk kept it from being created.
func (readOnlyWALFiles) Create(_, _ string, _ uint64) (types.WritableFile, error) {
	return emptySegment{}, nil
}

func (readOnlyWALFiles) Delete(_, _ string) error { return nil }

// emptySegment is a segment file without entries, to which none can be added.
type emptySegment struct{}

func (emptySegment) ReadAt([]byte, int64) (int, error)  { return 0, io.EOF }
func (emptySegment) WriteAt([]byte, int64) (int, error) { return 0, syscall.EROFS }
func (emptySegment) Sync() error                        { return syscall.EROFS }
func (emptySegment) Close() error                       { return nil }

// NewMemoryLog returns a log of entries, in term, that has no files. It stands in for one that cannot be trusted.
func NewMemoryLog(entries []*raft.Log, term uint64, limits Limits, fatal func(error)) (*Log, error) {
	store := raft.NewInmemStore()
	err := errors.Join(store.StoreLogs(entries), store.SetUint64([]byte(TermKey), term))
	return newLog(memoryWAL{store}, limits, fatal), err
}

type memoryWAL struct{ *raft.InmemStore }

func (memoryWAL) Close() error { return nil }
