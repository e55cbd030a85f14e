package raftstore

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// CheckAndRepair makes the state, log and snapshots consistent before Raft starts, or returns
// an error. With inconsistent stores, Raft could resume at an index that the state has already
// passed, so new entries would be skipped. The node could also help elect a leader that lacks an
// entry which it acknowledged.
func CheckAndRepair(s *state.State, logs *Log, snaps *Snapshots) error {
	if err := snaps.restoreIfNewer(); err != nil {
		return fmt.Errorf("restore the newest snapshot: %w", err)
	}
	metas, err := snaps.ListMeta()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	var newest SnapshotMeta
	if len(metas) > 0 {
		newest = metas[0]
	}
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	end, err := logs.LastIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	emptied, err := logs.AppliedWhenEmptied()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	// A snapshot may contain commands beyond its index.
	have := s.Last()
	last := max(end, newest.Index, newest.Applied)
	endTerm := logs.TermAt(end)
	switch term := logs.TermAt(have.Index); {
	case term != 0 && term != have.Term:
		return state.Overwritten(endTerm, "entry %d is of term %d in the raft log, and of term %d in the state", have.Index, term, have.Term)
	case have.Index > last && (endTerm > have.Term || emptied >= have.Index):
		return state.Overwritten(max(endTerm, have.Term), "the raft log ends at entry %d, but the state holds entry %d", last, have.Index)
	case have.Index > last:
		return fmt.Errorf("the raft log ends at entry %d, but the state holds entry %d: the log was lost or replaced; %s", last, have.Index, AdviceRejoinAsNew)
	case end > 0 && first > newest.Index+1:
		return fmt.Errorf("the raft log begins at entry %d, but the newest snapshot that can be read ends at entry %d: a snapshot was lost; %s", first, newest.Index, AdviceRejoinAsNew)
	case end > 0 && end < newest.Index:
		return DeleteAllLogEntries(logs, end)
	}
	return repairLog(s, logs, snaps, newest, first, end)
}

// AdviceRejoinAsNew tells the operator what to do with a node that may have lost acknowledged
// entries.
const AdviceRejoinAsNew = "restore the whole data folder, or run flotilla remove for this node on another one and start it with an empty data folder"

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

// repairLog verifies the whole log before Raft starts. Corrupt entries that the state has already applied are
// replaced by a snapshot. If an unapplied entry is corrupt, it returns state.Unfit, because only other voters
// can supply that entry.
func repairLog(s *state.State, logs *Log, snaps *Snapshots, newest SnapshotMeta, first, end uint64) error {
	have := s.Last()
	conf := newest.Configuration
	confIndex := newest.ConfigurationIndex
	var damaged uint64
	for i := max(first, 1); i <= end; i++ {
		var l raft.Log
		switch err := logs.GetLog(i, &l); {
		case err == nil:
			if l.Type == raft.LogConfiguration && i > newest.Index && i <= have.Index {
				conf = raft.DecodeConfiguration(l.Data)
				confIndex = i
			}
		case i > newest.Index && !errors.Is(err, ErrDamagedEntry):
			return fmt.Errorf("read raft log: %w; %s", err, AdviceRejoinAsNew)
		default:
			damaged = i
		}
	}
	switch {
	case damaged == 0:
		return nil
	case damaged <= newest.Index:
	case damaged <= have.Index:
		if err := TakeSnapshot(s, snaps, have, conf, confIndex); err != nil {
			return fmt.Errorf("repair raft log: %w", err)
		}
	default:
		u := &state.Unfit{Err: fmt.Errorf("%w (entry %d)", ErrDamagedEntry, damaged)}
		if damaged == end { // the last entry's term is unknown, but at most the current term
			term, err := logs.GetUint64([]byte(TermKey))
			if err != nil {
				return err
			}
			u.Floor = state.Position{Term: term, Index: end}
		}
		return u
	}
	snaps.log.Warn("a damaged entry of the Raft log was replaced by a snapshot; check this disk", "entry", damaged)
	return logs.DeleteRange(first, damaged)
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
