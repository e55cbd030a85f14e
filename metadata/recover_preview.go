package metadata

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// This file computes the outcome of a recovery without writing anything. A dry run does nothing
// else.

// preview returns the mesh as it would be with the whole log applied, and which members would be
// kept.
func (r *recovery) preview() (out Recovered, err error) {
	var metas []raftstore.SnapshotMeta
	if r.damagedLog == nil { // otherwise the database is the newest copy, and the snapshots may be damaged too
		if metas, err = r.snaps.ListMeta(); err != nil {
			return out, err
		}
	}
	if err := r.findLastEntry(metas); err != nil {
		return out, err
	}
	run := r.state.DryRun()
	defer run.Close()
	var names nameResolver = run
	if len(metas) > 0 && r.state.Applied() < metas[0].Applied {
		names = nil // addSnapshot loads no tags
		if err := r.addSnapshot(run, metas[0].ID); err != nil {
			return out, err
		}
	}
	applied, _ := run.Applied()
	err = r.forEachEntryAfter(applied, func(l *raft.Log) error { return run.Apply(raftstore.ToStateEntry(l)) })
	if err != nil {
		return out, err
	}
	roster, err := run.Roster()
	if err != nil {
		return out, err
	}
	out = Recovered{Cluster: roster.Cluster, Index: r.index, Term: r.term}
	out.LastCommand.Index, out.LogTime = run.Applied()
	out.LastCommand.Term = r.commandTerm(out.LastCommand.Index, metas)
	out.Unfinished = checkNoPendingRecovery(r.cfg.Dir) != nil
	losses, _ := repair.ListLosses(r.cfg.Dir, time.Now()) // an unreadable record is no sign of a split
	for _, l := range losses {
		if l.IsRival && !slices.ContainsFunc(roster.Members, func(m Member) bool { return m.Name == l.NodeName }) {
			out.HasRival = true
			out.RivalEpoch = l.RivalEpoch
		}
	}
	if r.cfg.Since != nil {
		log := changeLog{
			entries: r.logs, snapshots: metas, lastCommand: out.LastCommand,
			state: r.state, names: names, isDamaged: r.damagedLog != nil,
		}
		out.Changes = log.readChanges(*r.cfg.Since)
	}
	if r.damagedLog != nil {
		out.LogDamage = r.damagedLog.Problem().Error()
		out.Voters = r.damagedLog.ListVoters()
	} else if out.Voters, err = r.readVoters(metas); err != nil {
		return out, err
	}
	return out, r.partitionMembers(roster, &out)
}

// commandTerm returns the term of the command at index, which is in the log, the state or the newest
// snapshot. For a snapshot it returns that snapshot's term, which may be later.
func (r *recovery) commandTerm(index uint64, metas []raftstore.SnapshotMeta) uint64 {
	if last := r.state.Last(); last.Index == index {
		return last.Term
	}
	if len(metas) > 0 && index <= metas[0].Index {
		return metas[0].Term
	}
	return r.logs.TermAt(index)
}

// findLastEntry sets r.index and r.term to the end of the log or of the newest snapshot, whichever
// is later.
func (r *recovery) findLastEntry(metas []raftstore.SnapshotMeta) error {
	if r.damagedLog != nil {
		end := r.damagedLog.SalvagedEnd()
		r.index, r.term = end.Index, end.Term
		return nil
	}
	end, err := r.logs.LastIndex()
	if err != nil {
		return err
	}
	if len(metas) > 0 {
		r.index, r.term = metas[0].Index, metas[0].Term
	}
	if end > r.index {
		r.index, r.term = end, r.logs.TermAt(end)
	}
	if r.index == 0 {
		return errors.New("this node's log is empty")
	}
	return nil
}

// addSnapshot loads the mesh and members from snapshot id into run. It is needed if the node stopped
// before restoring that snapshot.
func (r *recovery) addSnapshot(run *state.DryRun, id string) error {
	_, stream, err := r.snaps.Open(id)
	if err != nil {
		return err
	}
	defer stream.Close()
	return run.AddSnapshot(stream)
}

// forEachEntryAfter calls fn for each log entry after index, in order.
func (r *recovery) forEachEntryAfter(index uint64, fn func(*raft.Log) error) error {
	first, err := r.logs.FirstIndex()
	if err != nil {
		return err
	}
	last, err := r.logs.LastIndex()
	for i := max(first, index+1); err == nil && first > 0 && i <= last; i++ {
		l := new(raft.Log)
		if err = r.logs.GetLog(i, l); err == nil {
			err = fn(l)
		}
	}
	return err
}

// readVoters returns the voters of the latest configuration in the log or the newest snapshot.
func (r *recovery) readVoters(metas []raftstore.SnapshotMeta) ([]string, error) {
	var newest raftstore.SnapshotMeta
	if len(metas) > 0 {
		newest = metas[0]
	}
	conf := newest.Configuration
	first, err := r.logs.FirstIndex()
	if err != nil {
		return nil, err
	}
	last, err := r.logs.LastIndex()
	for i := max(first, newest.Index+1); i <= last; i++ {
		var l raft.Log
		switch err := r.logs.GetLog(i, &l); {
		case errors.Is(err, raftstore.ErrDamagedEntry): // not a configuration entry, so it can be skipped
		case err != nil:
			return nil, err
		case l.Type == raft.LogConfiguration:
			conf = raft.DecodeConfiguration(l.Data)
		}
	}
	var ids []string
	for _, s := range conf.Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids, err
}

// partitionMembers splits the members into out.Kept, which are this node and those in the Keep option, and
// out.Buried, which the recovery removes.
func (r *recovery) partitionMembers(found *state.Roster, out *Recovered) error {
	if found.Cluster.ID == "" || !isMember(found.Members, r.cfg.ID) {
		return errors.New("by its data folder, this node is not a member of any mesh")
	}
	for _, id := range r.cfg.Keep {
		if !isMember(found.Members, id) {
			return fmt.Errorf("%s is not a member", id)
		}
	}
	for _, m := range found.Members {
		if m.ID == r.cfg.ID || slices.Contains(r.cfg.Keep, m.ID) {
			out.Kept = append(out.Kept, m)
		} else {
			out.Buried = append(out.Buried, m)
		}
	}
	return nil
}
