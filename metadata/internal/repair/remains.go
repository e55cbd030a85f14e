package repair

import (
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// remainsDir, within Config.Dir, has a snapshot stream of what a sole voter could still read before a Refetch. The other
// members may have been offline for long, and have less.
const (
	remainsDir  = "remains"
	remainsFile = "stream"
)

// SaveRemains stores the base with the salvaged entries, if the node is the only voter. Call it before a Refetch is
// recorded, because no later examination trusts the stores.
func (f *Findings) SaveRemains() (err error) {
	if f.cfg.IsResyncing { // the stores hold nothing of the node's own
		return nil
	}
	if err := DeleteRemains(f.cfg.Dir); err != nil || f.role != roleSoleVoter || f.isDiverged || f.salvagedEnd() == 0 {
		return err
	}
	dir := f.cfg.path(remainsDir)
	if err := errors.Join(os.Mkdir(dir, 0o700), durable.SyncFolder(f.cfg.Dir)); err != nil {
		return err
	}
	database := f.cfg.path(stateDir)
	if f.stateErr != nil {
		database = filepath.Join(dir, stateDir)
		defer os.RemoveAll(database)
	}
	s, err := state.Open(state.Config{Dir: database, Log: f.cfg.Log, Fatal: f.cfg.Fatal})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	snaps, err := raftstore.OpenSnapshots(f.cfg.path(snapshotsDir), s, f.cfg.Log)
	if err == nil && s.Applied() < f.wholeSnapshot.Applied {
		err = snaps.Restore(f.wholeSnapshot.ID)
	}
	if err != nil {
		return err
	}
	f.applySalvaged(s)
	if err := s.Failure(); err != nil || s.Applied() == 0 {
		return err
	}
	return writeStream(snaps, filepath.Join(dir, remainsFile))
}

func writeStream(snaps *raftstore.Snapshots, name string) error {
	stream, _, err := snaps.StreamState()
	if err != nil {
		return err
	}
	defer stream.Close()
	file, err := os.CreateTemp(filepath.Dir(name), remainsFile)
	if err != nil {
		return err
	}
	err = durable.WriteAndRename(file, name, func(w io.Writer) error {
		_, err := io.Copy(w, stream)
		return err
	})
	return errors.Join(err, durable.SyncFolder(filepath.Dir(name)))
}

// RestoreRemains brings s up to what SaveRemains has stored in dir, unless that is missing or damaged.
func RestoreRemains(dir string, s *state.State) error {
	name := filepath.Join(dir, remainsDir, remainsFile)
	if _, err := state.ExamineSnapshot(name); state.IsDamage(err) {
		return nil
	}
	return restoreFile(s, name)
}

// DeleteRemains deletes what SaveRemains has stored in dir.
func DeleteRemains(dir string) error { return os.RemoveAll(filepath.Join(dir, remainsDir)) }
