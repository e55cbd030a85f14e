package metadata

import (
	"errors"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// ReadStoppedBackup calls use with a backup of the metadata in dir, which the node id has written and no longer uses.
// The backup has the whole log applied, as after Recover, and is valid until use returns. dir is not changed.
func ReadStoppedBackup(dir, id string, log *slog.Logger, use func(b *Backup, lastChange time.Time) error) (err error) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	r := &recovery{cfg: RecoverConfig{Dir: dir, ID: id, DryRun: true}, log: log.With("part", "metadata")}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.examineStores(); err != nil {
		return err
	}
	if err := r.openStores(); err != nil {
		return err
	}

	run := r.state.DryRun()
	defer run.Close()
	if err := r.applyLogTo(run); err != nil {
		return err
	}

	// Closing run closes the checkpoint.
	checkpoint, err := run.Checkpoint()
	if err != nil {
		return err
	}
	stream, err := checkpoint.Stream()
	if err != nil {
		return err
	}
	b := &Backup{ReadCloser: stream, Size: checkpoint.Size, checkpoint: checkpoint}
	defer func() { err = errors.Join(err, b.Close()) }()

	_, lastChange := run.Applied()
	return use(b, lastChange)
}

// applyLogTo applies the entries that the database lacks. It fails if some of them are only in a snapshot.
func (r *recovery) applyLogTo(run *state.DryRun) error {
	if r.damagedLog == nil {
		metas, err := r.snaps.ListMeta()
		if err != nil {
			return err
		}
		if len(metas) > 0 && r.state.Applied() < metas[0].Applied {
			return errors.New("the node has stopped before it had restored its newest snapshot")
		}
	}
	return r.forEachEntryAfter(r.state.Applied(), func(l *raft.Log) error { return run.Apply(raftstore.ToStateEntry(l)) })
}

// NextAside returns the path to which SetAside would move dir.
func NextAside(dir string) string {
	n, _ := lastSetAsideDirNumber(dir) // SetAside reports the error
	return asideName(dir, n+1)
}
