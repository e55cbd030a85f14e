package metadata

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// What a recovery would begin with, found out without writing anything: a dry
// run ends there.

// look finds out what the state is once all of the log is applied, without
// writing anything of it.
func (r *recovery) look() (out Recovered, err error) {
	metas, err := r.snaps.metas()
	if err != nil {
		return out, err
	}
	if err := r.findEnd(metas); err != nil {
		return out, err
	}
	run := r.state.DryRun()
	defer run.Close()
	if len(metas) > 0 && r.state.Applied() < metas[0].Applied {
		if err := r.addSnapshot(run, metas[0].ID); err != nil {
			return out, err
		}
	}
	applied, _ := run.Applied()
	err = r.eachEntry(applied, func(l *raft.Log) error { return run.Apply(entryOf(l)) })
	if err != nil {
		return out, err
	}
	roster, err := run.Roster()
	if err != nil {
		return out, err
	}
	out = Recovered{Cluster: roster.Cluster, Index: r.index, Term: r.term}
	_, out.LogTime = run.Applied()
	out.Unfinished = checkRecovered(r.cfg.Dir) != nil
	if out.Voters, err = r.voters(metas); err != nil {
		return out, err
	}
	return out, r.choose(roster, &out)
}

// findEnd finds the last entry.
func (r *recovery) findEnd(metas []snapshotMeta) error {
	end, err := r.logs.LastIndex()
	if err != nil {
		return err
	}
	if len(metas) > 0 {
		r.index, r.term = metas[0].Index, metas[0].Term
	}
	if end > r.index {
		r.index, r.term = end, r.logs.term(end)
	}
	if r.index == 0 {
		return errors.New("this node's log is empty")
	}
	return nil
}

// addSnapshot puts into run what the newest snapshot says of the mesh, where the
// node ended before it took that snapshot in.
func (r *recovery) addSnapshot(run *state.DryRun, id string) error {
	_, stream, err := r.snaps.Open(id)
	if err != nil {
		return err
	}
	defer stream.Close()
	return run.AddSnapshot(stream)
}

// eachEntry calls fn with the entries of the log after the one at index.
func (r *recovery) eachEntry(index uint64, fn func(*raft.Log) error) error {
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

// voters returns the voters by the log.
func (r *recovery) voters(metas []snapshotMeta) ([]string, error) {
	var newest snapshotMeta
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
		case errors.Is(err, errDamagedEntry): // it names no voters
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

// choose divides the members into those that are kept and those that are
// removed.
func (r *recovery) choose(found *state.Roster, out *Recovered) error {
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
