package repair

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// step is one durable change of a repair.
type step struct {
	name string
	run  func() error
}

// Repair carries out the Action. Before a Refetch, the caller must have made durable what limits the node's vote.
// After a Mend, it replays the committed entries, as at any start.
func (f *Findings) Repair() error {
	f.rememberReadFailure()
	switch {
	case f.Action == Keep, f.Action == Wait:
		return nil
	case f.Action == Stop && f.isUnreadable && !f.isLongUnreadable:
		return fmt.Errorf("%w: %w; nothing was changed: check the disk, and start this node again; "+
			"if the error lasts for a minute, a start repairs what it can", state.ErrReadFailed, f.readFailure)
	case f.Action == Stop:
		return fmt.Errorf("%w; this node has no whole copy of its metadata, and has deleted nothing: %s", f.Problem(), f.describeRemedy())
	}
	report := f.describe()
	aside, err := createAside(f.cfg.Dir, report)
	if err != nil {
		return fmt.Errorf("repair the metadata: %w", err)
	}
	f.cfg.Log.Warn("repairing the metadata; check this disk", "problem", report.Problem, "repair", report.Repair, "old", aside.dir)
	for _, s := range f.listSteps(aside) {
		err := s.run()
		if err == nil && f.cfg.OnStep != nil {
			err = f.cfg.OnStep(s.name)
		}
		if err != nil {
			return fmt.Errorf("repair the metadata: %s: %w", s.name, err)
		}
	}
	return nil
}

// ContinueFromState replaces a log that cannot be used by a snapshot of the whole database, with this node as the
// only voter. It is for a recovery, which must have barred the node from starting in its old epoch.
func (f *Findings) ContinueFromState() error {
	f.Action = RebuildLog
	f.isSalvageWhole = false // other members may have confirmed what the log has lost
	return f.Repair()
}

// listSteps returns the steps of the Action. A store from which something is rebuilt moves only after that is durable.
func (f *Findings) listSteps(aside asideDir) (steps []step) {
	moveAside := func(store string) step {
		return step{"set aside " + store, func() error { return aside.moveStore(store) }}
	}
	rebuildState := step{"rebuild the state", f.rebuildState}
	beginLog := step{"begin a new log", f.beginLog}
	switch f.Action {
	case Refetch:
		return []step{moveAside(stateDir), moveAside(snapshotsDir), moveAside(logDir), beginLog}
	case Reseed: // the old log goes first, because its entries must not be applied to the seed
		loss := Loss{To: f.cfg.Now, Cause: "the site lost its metadata, and gets its list from the centre again", EndsWithList: true}
		record := step{"record the loss of the images", func() error { return RecordLoss(f.cfg.Dir, loss, f.cfg.Now) }}
		return []step{record, moveAside(logDir), moveAside(snapshotsDir), moveAside(stateDir), rebuildState, beginLog}
	}
	if f.stateErr != nil {
		steps = append(steps, moveAside(stateDir))
	}
	steps = append(steps, rebuildState)
	for _, id := range f.damagedSnapshots {
		steps = append(steps, moveAside(filepath.Join(snapshotsDir, id)))
	}
	if f.Action == RebuildLog {
		return append(steps, moveAside(logDir), beginLog)
	}
	if f.log.lastDamaged > 0 {
		steps = append(steps, step{"drop the damaged entries", f.dropDamagedEntries})
	}
	return steps
}

// rebuildState brings the state to the base, and takes the snapshot from which Raft continues, if one is needed.
func (f *Findings) rebuildState() (err error) {
	s, err := state.Open(state.Config{Dir: f.cfg.path(stateDir), Log: f.cfg.Log, Fatal: f.cfg.Fatal})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	snaps, err := raftstore.OpenSnapshots(f.cfg.path(snapshotsDir), s, f.cfg.Log)
	switch {
	case err != nil:
	case f.Action == Reseed:
		err = restoreFile(s, f.cfg.SeedFile)
	case s.Applied() < f.wholeSnapshot.Applied:
		err = snaps.Restore(f.wholeSnapshot.ID)
	}
	switch {
	case err != nil:
		return err
	case f.Action != Mend:
		return f.snapshotAsSoleVoter(s, snaps)
	case f.needsSnapshot:
		return raftstore.TakeSnapshot(s, snaps, f.base, f.log.atBase.Configuration, f.log.atBase.index)
	}
	return nil
}

func restoreFile(s *state.State, name string) error {
	stream, err := os.Open(name)
	if err != nil {
		return err
	}
	defer stream.Close()
	return s.Restore(stream)
}

// snapshotAsSoleVoter applies the salvaged entries, and takes a snapshot beyond every index that the node has used.
// The node adds the other members to the configuration again once it leads.
func (f *Findings) snapshotAsSoleVoter(s *state.State, snaps *raftstore.Snapshots) error {
	if f.Action == RebuildLog {
		f.applySalvaged(s) // a failure fails the snapshot
	}
	if f.Action == RebuildLog && !f.isSalvageWhole { // first, because the snapshot hides the loss from the next examination
		loss := Loss{From: s.Now(), To: f.cfg.Now, Cause: "the mesh continued from a database whose Raft log had lost its end"}
		if err := RecordLoss(f.cfg.Dir, loss, f.cfg.Now); err != nil {
			return err
		}
	}
	f.Term = max(f.Term, s.Last().Term) + 1 // another member may have an entry of the old term at the snapshot's index
	f.SoleVoter = f.cfg.ID
	at := state.Position{Term: f.Term, Index: max(s.Applied(), f.salvagedEnd(), f.log.last.Index, f.mark.LastIndex, f.mark.LastCommand) + 1}
	self := raft.Server{ID: raft.ServerID(f.cfg.ID), Address: raft.ServerAddress(f.cfg.ID)}
	return raftstore.TakeSnapshot(s, snaps, at, raft.Configuration{Servers: []raft.Server{self}}, at.Index)
}

func (f *Findings) applySalvaged(s *state.State) {
	for batch := range slices.Chunk(f.salvaged, raftnet.RaftBatchEntries) {
		raftstore.FSM{State: s}.ApplyBatch(batch)
	}
}

func (f *Findings) beginLog() error {
	return f.changeLog(func(logs *raftstore.Log) error { return logs.RenewMark(f.Term, f.SoleVoter) })
}

func (f *Findings) dropDamagedEntries() error {
	return f.changeLog(func(logs *raftstore.Log) error { return logs.DeleteRange(f.log.first, f.log.lastDamaged) })
}

func (f *Findings) changeLog(change func(*raftstore.Log) error) error {
	if err := errors.Join(os.MkdirAll(f.cfg.path(logDir), 0o700), durable.SyncFolder(f.cfg.Dir)); err != nil {
		return err
	}
	logs, err := raftstore.OpenLog(f.cfg.path(logDir), raftnet.NewLogger(f.cfg.Log), f.cfg.Limits, f.cfg.Fatal)
	if err != nil {
		return err
	}
	return errors.Join(change(logs), logs.Close())
}

func (f *Findings) describe() Report {
	r := Report{At: f.cfg.Now, Problem: f.Problem().Error(), IsKept: f.cfg.KeepsOldFiles}
	switch {
	case f.Action == Refetch && f.role != roleFollower:
		r.Repair = "asked the other members for the metadata"
	case f.Action == Refetch:
		r.Repair = "replaced the metadata by the leader's"
	case f.Action == Reseed:
		r.Repair = "kept its identity, settings and blobs, and lost its tags unless it was paused: its centre supplies its list again"
	case f.Action == RebuildLog && !f.isSalvageWhole:
		r.Repair = "rebuilt the log from the database, and may have lost the changes of the last seconds before it stopped"
	case f.Action == RebuildLog:
		r.Repair = "rebuilt the log from the database"
	case f.stateErr != nil:
		r.Repair = "rebuilt the database from the log"
	case f.needsSnapshot:
		r.Repair = "replaced the damaged part by a snapshot of the database"
	default:
		r.Repair = "dropped the damaged part, which it does not need"
	}
	return r
}

// describeRemedy tells the operator how to continue after a Stop.
func (f *Findings) describeRemedy() string {
	const (
		alone = "keep the data folder, start the node with another, empty one, and run flotilla restore with a backup " +
			"(a site needs only a token from flotilla edge add NAME --replace)"
		rejoin = "then delete everything but mesh.secret and blobs/ in this data folder, and start this node with --join"
	)
	others := "stop another member, run flotilla recover there without this node in --voters, and start it; " + rejoin
	if f.role == roleUnknown {
		others = "on another member, run flotilla remove for this node, or flotilla recover if the mesh has no leader; " + rejoin
	}
	switch {
	case f.Known == nil || len(f.Known.Members) == 0:
		return "if it is the only node, " + alone + "; otherwise, " + others
	case len(f.Known.Members) == 1:
		return alone
	}
	return others
}
