package raftstore

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

var _ raft.SnapshotSink = (*snapshotSink)(nil)

// snapshotSink writes one snapshot: either a checkpoint of the local state, or a stream that the
// leader sends through Write. The snapshot becomes visible when Close succeeds.
type snapshotSink struct {
	store  *Snapshots
	dir    string
	meta   SnapshotMeta
	closed bool

	hasCheckpoint bool     // writeCheckpoint has succeeded
	file          *os.File // the received stream; nil before the first Write
	buf           *bufio.Writer
}

// ID implements raft.SnapshotSink.
func (k *snapshotSink) ID() string { return k.meta.ID }

// writeCheckpoint stores a checkpoint of s that contains at least the commands up to applied.
func (k *snapshotSink) writeCheckpoint(s *state.State, applied uint64) error {
	if err := s.MakeCheckpoint(filepath.Join(k.dir, checkpointDir), applied); err != nil {
		return err
	}
	if FindSoleVoter(k.meta.Configuration) != "" {
		if err := detachCheckpoint(s, filepath.Join(k.dir, checkpointDir)); err != nil {
			return err
		}
	}
	k.hasCheckpoint = true
	k.meta.Applied = applied
	return nil
}

// Write implements io.Writer.
func (k *snapshotSink) Write(p []byte) (int, error) {
	if k.file == nil {
		f, err := os.OpenFile(filepath.Join(k.dir, streamFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return 0, fmt.Errorf("receive snapshot: %w", err)
		}
		k.file = f
		k.buf = bufio.NewWriterSize(f, 64<<10)
	}
	n, err := k.buf.Write(p)
	k.meta.Size += int64(n)
	return n, err
}

// Close implements raft.SnapshotSink.
func (k *snapshotSink) Close() error {
	if k.closed {
		return nil
	}
	err := k.commit()
	if err != nil {
		return fmt.Errorf("finish snapshot: %w", errors.Join(err, k.Cancel()))
	}
	k.closed = true
	k.store.mu.Lock()
	defer k.store.mu.Unlock()
	k.store.deleteOldLocked()
	return nil
}

// commit writes the metadata file and durably renames the directory to its final name.
func (k *snapshotSink) commit() error {
	switch {
	case k.file != nil:
		if err := k.syncAndVerifyStream(); err != nil {
			return err
		}
	case !k.hasCheckpoint:
		return errors.New("nothing was written")
	}
	b, err := json.Marshal(k.meta)
	if err != nil {
		return err
	}
	if err := durable.WriteWithCopy(filepath.Join(k.dir, metaFile), b); err != nil {
		return err
	}
	if err := os.Rename(k.dir, strings.TrimSuffix(k.dir, tmpSuffix)); err != nil {
		return err
	}
	return durable.SyncFolder(k.store.dir)
}

// syncAndVerifyStream makes the received stream durable and verifies it, so that a bad stream never
// becomes the newest snapshot.
func (k *snapshotSink) syncAndVerifyStream() error {
	if err := k.buf.Flush(); err != nil {
		return err
	}
	if err := k.file.Sync(); err != nil {
		return err
	}
	if _, err := k.file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	end, err := k.store.state.Prove(k.file)
	if err != nil {
		return err
	}
	k.meta.Applied = end.Index
	if k.store.CheckCoversApplied != nil {
		if err := k.store.CheckCoversApplied(end); err != nil {
			return err
		}
	}
	f := k.file
	k.file = nil
	return f.Close()
}

// Cancel implements raft.SnapshotSink.
func (k *snapshotSink) Cancel() error {
	if k.closed {
		return nil
	}
	k.closed = true
	var err error
	if k.file != nil {
		err = k.file.Close()
	}
	return errors.Join(err, os.RemoveAll(k.dir))
}
