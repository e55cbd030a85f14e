package raftstore

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Verify reads a whole snapshot, and returns an error if it is damaged or lacks commands.
func (t *Snapshots) Verify(m SnapshotMeta) error {
	path := filepath.Join(t.dir, m.ID, checkpointDir)
	if m.Size > 0 {
		path = filepath.Join(t.dir, m.ID, streamFile)
	}
	last, err := state.ExamineSnapshot(path)
	if err == nil && last.Index < m.Applied {
		err = fmt.Errorf("it ends at entry %d instead of %d", last.Index, m.Applied)
	}
	return err
}

// ListUnreadable returns the IDs of the snapshots that ListMeta omits, with the reasons.
func (t *Snapshots) ListUnreadable() (map[string]error, error) {
	entries, err := os.ReadDir(t.dir)
	unreadable := make(map[string]error)
	for _, e := range entries {
		if _, err := t.readMeta(e.Name()); durable.IsDamage(err) && e.IsDir() && !strings.HasSuffix(e.Name(), tmpSuffix) {
			unreadable[e.Name()] = err
		}
	}
	return unreadable, err
}

// verifyBeforeUse fails the state if a snapshot is damaged, so that the next start replaces it. Raft would
// otherwise retry sending it indefinitely.
func (t *Snapshots) verifyBeforeUse(m SnapshotMeta) error {
	err := t.Verify(m)
	if _, deleted := os.Stat(filepath.Join(t.dir, m.ID)); state.IsDamage(err) && deleted == nil {
		t.state.Fatal(fmt.Errorf("snapshot %s is damaged: %w; start the node again to repair it", m.ID, err))
	}
	if durable.IsReadFailure(err) {
		t.state.Fatal(fmt.Errorf("%w: snapshot %s: %w", state.ErrReadFailed, m.ID, err))
	}
	return err
}

// DetachNewest gives the newest snapshot its own files, if it shares any with the database in stateDir. A node that
// was no sole voter when it took the snapshot, or ran an earlier release, has only linked them. Raft must not be running.
func (t *Snapshots) DetachNewest(stateDir string) error {
	metas, err := t.ListMeta()
	if err != nil || len(metas) == 0 {
		return err
	}
	dir := filepath.Join(t.dir, metas[0].ID, checkpointDir)
	tables, err := fs.Glob(os.DirFS(stateDir), "*/*.sst")
	for _, table := range tables {
		own, ownErr := os.Stat(filepath.Join(stateDir, table))
		saved, savedErr := os.Stat(filepath.Join(dir, filepath.Base(table)))
		if ownErr == nil && savedErr == nil && os.SameFile(own, saved) {
			return detachCheckpoint(t.state, dir)
		}
	}
	return err
}

// detachCheckpoint replaces the hard links of the checkpoint in dir by copies, so that one bad sector cannot damage
// both the state and its snapshot. On a full disk, the links stay. It verifies the result, because Raft is about to
// drop the entries from which a damaged state could be rebuilt.
func detachCheckpoint(s *state.State, dir string) error {
	files, err := os.ReadDir(dir)
	for _, file := range files {
		if err == nil && filepath.Ext(file.Name()) == ".sst" {
			err = replaceByCopy(filepath.Join(dir, file.Name()))
		}
	}
	if durable.IsUnwritable(err) {
		err = nil
	}
	_, verifyErr := state.ExamineSnapshot(dir)
	if state.IsDamage(verifyErr) {
		s.Fatal(fmt.Errorf("the metadata on this disk is damaged: %w; start the node again to repair it", verifyErr))
	}
	return errors.Join(err, verifyErr, durable.SyncFolder(dir))
}

func replaceByCopy(name string) error {
	to, err := os.OpenFile(name+tmpSuffix, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return durable.WriteAndRename(to, name, func(w io.Writer) error {
		from, err := os.Open(name)
		if err != nil {
			return err
		}
		defer from.Close()
		_, err = io.Copy(struct{ io.Writer }{w}, from) // between two files, Btrfs and XFS would share the blocks again
		return err
	})
}
