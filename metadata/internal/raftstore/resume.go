package raftstore

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Resume finishes the installation of a snapshot that a crash has interrupted. The stores must be whole, and Raft
// must not be running. Raft could restore the snapshot itself, but on failure it falls back to an older one, and
// resumes at an index that the state has passed.
func Resume(s *state.State, logs *Log, snaps *Snapshots) error {
	metas, err := snaps.ListMeta()
	if err != nil || len(metas) == 0 {
		return err
	}
	newest := metas[0]
	if s.Applied() < newest.Applied {
		if err := snaps.Restore(newest.ID); err != nil {
			return fmt.Errorf("restore the newest snapshot: %w", err)
		}
	}
	end, err := logs.LastIndex()
	if err == nil && end > 0 && end < newest.Index {
		return DeleteAllLogEntries(logs, end)
	}
	return err
}

// DeleteAllLogEntries deletes all entries up to end, the log's last index. Raft must not be running. This is
// needed if the process exited after receiving a snapshot but before emptying the log: the log then ends
// before the snapshot, and would reject the entries that follow the snapshot.
func DeleteAllLogEntries(logs *Log, end uint64) error {
	first, err := logs.FirstIndex()
	if err == nil {
		err = logs.DeleteRange(first, end)
	}
	if err != nil {
		return fmt.Errorf("empty raft log: %w", err)
	}
	return nil
}

// TakeSnapshot writes a snapshot of s. Raft must not be running.
func TakeSnapshot(s *state.State, snaps *Snapshots, at state.Position, conf raft.Configuration, confIndex uint64) error {
	snap, err := FSM{s}.Snapshot()
	if err != nil {
		return err
	}
	sink, err := snaps.Create(raft.SnapshotVersionMax, at.Index, at.Term, conf, confIndex, nil)
	if err != nil {
		return err
	}
	if err := snap.Persist(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
