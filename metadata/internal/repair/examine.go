package repair

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// The stores within Config.Dir.
const (
	stateDir     = "state"
	snapshotsDir = "snapshots"
	logDir       = "raft"
)

// Config describes the metadata of a node whose stores are closed.
type Config struct {
	Dir      string
	ID       string // the node's UUID
	SeedFile string // may hold a stream from State.Seed; "" for none
	// IsMember says that the node has joined a mesh, so missing stores are lost ones.
	IsMember bool
	// HasPeers says that the node remembers other nodes of its mesh, outside the stores.
	HasPeers bool
	// SoleVoterTerm, unless 0, is the term in which the node has last led other members as their only voter.
	SoleVoterTerm uint64
	// IsResyncing says that the leader is filling the stores, so the voters in them may be long outdated.
	IsResyncing bool
	// Distrust, unless nil, is a reason to replace all stores, whatever their checksums say.
	Distrust error
	// KeepsOldFiles says that the stores have confirmed changes which the mesh lacks, so a repair must keep them permanently.
	KeepsOldFiles bool
	Limits        raftstore.Limits
	Fatal         func(error) // receives the failed writes of a repair
	Now           time.Time
	Log           *slog.Logger

	OnStep func(step string) error // lets tests interrupt a repair; may be nil
}

func (c Config) path(store string) string { return filepath.Join(c.Dir, store) }

// Findings is the result of an examination.
type Findings struct {
	Action    Action
	Term      uint64         // the latest term that any store shows
	SoleVoter string         // ID of the only voter, or ""
	Known     *state.Roster  // the members, if they can be read
	Floor     state.Position // see state.Unfit; it means nothing if IsTailLost

	cfg Config
	facts
	problems    []error
	readFailure error // the first; nil unless isUnreadable

	applied  state.Position // of a whole state
	stateErr error

	snapshots        []raftstore.SnapshotMeta // all that can be listed, newest first
	wholeSnapshot    raftstore.SnapshotMeta   // the newest that is whole; zero if there is none
	damagedSnapshots []string                 // IDs
	configuredUpTo   uint64                   // index of the newest snapshot within the base, whose configuration the log continues

	base     state.Position // the entries up to here need not be applied again; see facts
	log      logFindings
	mark     raftstore.Mark // zero unless hasMark
	hasMark  bool
	salvaged []*raft.Log // the entries after base, if the log cannot be used
}

// logFindings describes the log. With err, the log cannot be opened.
type logFindings struct {
	err           error
	first         uint64
	last          state.Position // its term is 0 if the entry is damaged
	lastDamaged   uint64         // index; 0 if all entries are whole
	term, emptied uint64         // from the stable store
	termOfApplied uint64         // of the entry at the state's index; 0 if there is none

	atBase, latest configuration
}

// configuration is the last Raft configuration that could be read.
type configuration struct {
	raft.Configuration
	index     uint64
	isCertain bool // no later one can have been missed
}

// IsTailLost reports whether the node may have acknowledged entries, or voted in a term, of which it has no record.
func (f *Findings) IsTailLost() bool { return f.isTailLost }

// IsStateDamaged reports whether the database cannot be used.
func (f *Findings) IsStateDamaged() bool { return f.stateErr != nil }

// HasWholeState reports whether the database matches its checksums, and is the newest that the node has.
func (f *Findings) HasWholeState() bool {
	return f.stateErr == nil && f.cfg.Distrust == nil && f.applied.Index > 0 && f.applied.Index >= f.wholeSnapshot.Applied
}

// ListVoters returns the IDs of the voters, as far as damaged stores tell. If they only tell that there are
// several, it returns all members.
func (f *Findings) ListVoters() (ids []string) {
	if f.SoleVoter != "" {
		return []string{f.SoleVoter}
	}
	for _, s := range f.log.latest.Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	if len(ids) > 1 || f.Known == nil {
		return ids
	}
	ids = nil
	for _, m := range f.Known.Members {
		ids = append(ids, m.ID)
	}
	return ids
}

// OpenSalvagedLog returns, in memory, the entries that continue a whole database.
func (f *Findings) OpenSalvagedLog() (*raftstore.Log, error) {
	var entries []*raft.Log
	if f.HasWholeState() {
		entries = f.salvaged
	}
	return raftstore.NewMemoryLog(entries, f.Term, f.cfg.Limits, f.cfg.Fatal)
}

// SalvagedEnd returns the position up to which a whole database and OpenSalvagedLog reach, or zero without such a database.
func (f *Findings) SalvagedEnd() state.Position {
	switch {
	case !f.HasWholeState():
		return state.Position{}
	case len(f.salvaged) == 0:
		return f.base
	}
	return state.Position{Term: f.salvaged[len(f.salvaged)-1].Term, Index: f.salvagedEnd()}
}

// Problem returns what is wrong, in one line. It is nil if the Action is Keep.
func (f *Findings) Problem() error {
	if len(f.problems) == 0 {
		return nil
	}
	return problemList(f.problems)
}

type problemList []error

func (l problemList) Unwrap() []error { return l }

func (l problemList) Error() string {
	lines := make([]string, len(l))
	for i, err := range l {
		line, _, _ := strings.Cut(err.Error(), "\n")
		lines[i] = fmt.Sprintf("%.400s", line)
	}
	return strings.Join(lines, "; ")
}

func (f *Findings) addProblem(format string, args ...any) {
	f.problems = append(f.problems, fmt.Errorf(format, args...))
}

// Examine reads all stores, and decides what to do. It returns an error only if it cannot judge them: the disk is
// locked or forbidden, or the format is newer.
func Examine(cfg Config) (*Findings, error) {
	f, err := examineUntilRepeated(cfg)
	if err != nil || !f.hasDamage {
		return f, err
	}
	f.noteReadFailure(FindReadFailure(cfg.Dir))
	f.isLongUnreadable = f.isUnreadable && hasLongBeenUnreadable(cfg)
	if !f.canMend() && !f.isDiverged && (f.role == roleSoleVoter || f.HasWholeState()) {
		if err := f.salvageLog(); err != nil {
			return nil, fmt.Errorf("read raft log: %w", err)
		}
	}
	f.Action = decide(f.facts)
	return f, nil
}

// examineStores reads all stores once.
func examineStores(cfg Config) (*Findings, error) {
	f := &Findings{cfg: cfg}
	f.applied, f.Known, f.stateErr = state.Examine(cfg.path(stateDir))
	if f.stateErr != nil && !f.noteReadFailure(f.stateErr) && !state.IsDamage(f.stateErr) {
		return nil, fmt.Errorf("open state: %w", f.stateErr)
	}
	if err := f.examineSnapshots(); err != nil {
		return nil, fmt.Errorf("open snapshots: %w", err)
	}
	f.findBase()
	f.log.err = f.examineLog()
	if f.log.err != nil && !f.noteReadFailure(f.log.err) && !durable.IsDamage(f.log.err) {
		return nil, f.log.err
	}
	f.loadMark()
	if cfg.SeedFile != "" {
		_, err := state.ExamineSnapshot(cfg.SeedFile)
		f.hasSeed = err == nil
	}
	f.hasPeers = cfg.HasPeers
	f.isRefetchBegun = cfg.IsResyncing
	f.hasReplicas = cfg.SoleVoterTerm > 0
	if f.isUnused() {
		f.isDeleted = cfg.IsMember && !cfg.IsResyncing && (f.stateErr != nil || f.hasReplicas) // a new member has empty stores
		if !f.isDeleted {
			return f, nil
		}
	}
	f.extendMark()
	f.compareStores()
	f.findRole()
	f.findDivergence()
	f.hasDamage = len(f.problems) > 0
	return f, nil
}

// examineSnapshots verifies the snapshots from the newest, until one is whole.
func (f *Findings) examineSnapshots() error {
	store := raftstore.ViewSnapshots(f.cfg.path(snapshotsDir), nil, slog.New(slog.DiscardHandler))
	damaged, err := store.ListUnreadable()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		f.snapshots, err = store.ListMeta()
	}
	if err != nil {
		return err
	}
	for _, m := range f.snapshots {
		err := store.Verify(m)
		if err == nil {
			f.wholeSnapshot = m
			break
		}
		if !f.noteReadFailure(err) && !state.IsDamage(err) {
			return err
		}
		damaged[m.ID] = err
	}
	for id, err := range damaged {
		f.damagedSnapshots = append(f.damagedSnapshots, id)
		f.addProblem("snapshot %s %s: %w", id, describeFault(err), err)
	}
	return nil
}

// findBase sets the base, and the configuration of the newest snapshot within it. Even a damaged snapshot shows that
// the entries between its last command and its index are Raft's own.
func (f *Findings) findBase() {
	f.base = f.applied
	for _, m := range f.snapshots {
		if m.ID != f.wholeSnapshot.ID && (f.stateErr != nil || m.Applied > f.applied.Index) {
			continue
		}
		if m.Index > f.base.Index {
			f.base = state.Position{Term: m.Term, Index: m.Index}
		}
		f.log.atBase = configuration{Configuration: m.Configuration, index: m.ConfigurationIndex}
		f.configuredUpTo = m.Index
		return
	}
}

// examineLog reads every entry, and follows the changes of the configuration.
func (f *Findings) examineLog() error {
	found := &f.log
	found.latest = found.atBase
	logs, err := raftstore.OpenReadOnlyLog(f.cfg.path(logDir), raftnet.NewLogger(f.cfg.Log), f.cfg.Limits, f.cfg.Fatal)
	if err != nil {
		return err
	}
	defer logs.Close()
	var errs [4]error
	found.first, errs[0] = logs.FirstIndex()
	found.last.Index, errs[1] = logs.LastIndex()
	found.term, errs[2] = logs.GetUint64([]byte(raftstore.TermKey))
	found.emptied, errs[3] = logs.AppliedWhenEmptied()
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	if found.last.Index > 0 && (found.first > found.last.Index || found.term == 0) {
		return errors.New("it has lost its first index or its term")
	}
	found.last.Term = logs.TermAt(found.last.Index)
	found.termOfApplied = logs.TermAt(f.applied.Index)
	found.latest.isCertain = found.first <= f.configuredUpTo+1
	found.atBase = found.latest
	for i := max(found.first, 1); i <= found.last.Index; i++ {
		var l raft.Log
		err := logs.GetLog(i, &l)
		if err != nil {
			found.lastDamaged = i
		}
		switch {
		case err != nil && !f.noteReadFailure(err) && !durable.IsDamage(err):
			return err
		case i <= f.configuredUpTo:
		case err == nil && l.Type == raft.LogConfiguration:
			found.latest = configuration{Configuration: raft.DecodeConfiguration(l.Data), index: i, isCertain: true}
		case err != nil && !errors.Is(err, raftstore.ErrDamagedEntry):
			found.latest.isCertain = false
		}
		if i <= f.base.Index {
			found.atBase = found.latest
		}
	}
	return nil
}

// loadMark reads the log's mark, and sets the term. It ignores a mark that an earlier release has left behind.
// Within one term a log only grows, so such a mark can be wrong only if its term is an earlier one.
func (f *Findings) loadMark() {
	baseTerm := f.base.Term
	if f.applied.Index > 0 { // the snapshot of an interrupted RebuildLog is a term ahead of the mark
		baseTerm = f.applied.Term
	}
	mark, isWhole := raftstore.ReadMark(f.cfg.path(logDir))
	if isWhole && mark.Term >= max(f.log.term, f.log.last.Term, baseTerm) {
		f.mark = mark
		f.hasMark = true
	}
	f.Term = max(f.log.term, f.log.last.Term, f.base.Term, f.mark.Term)
}

// extendMark adds the lost entries that the mark has missed because of a power cut. Any of them may be a command.
func (f *Findings) extendMark() {
	if synced := raftstore.FindSyncedIndex(f.cfg.path(logDir)); synced > max(f.mark.LastIndex, f.storedEnd()) {
		f.mark.LastIndex = synced
		f.mark.LastCommand = max(f.mark.LastCommand, synced)
	}
}

// isUnused reports whether the stores are missing or empty, and nothing shows that they ever held an entry.
func (f *Findings) isUnused() bool {
	isStateMissing := errors.Is(state.Find(f.cfg.path(stateDir)), fs.ErrNotExist)
	wasCreationInterrupted := isStateMissing && f.log.err == nil && f.Term == 0 // the log is created first
	isStateEmpty := f.applied.Index == 0 && (f.stateErr == nil || wasCreationInterrupted || isMissingOrEmpty(f.cfg.path(stateDir)))
	isLogEmpty := f.log.last.Index == 0 && (f.log.err == nil || !raftstore.HasSegments(f.cfg.path(logDir)))
	hasTraces := len(f.snapshots)+len(f.damagedSnapshots) > 0 || f.mark.LastIndex+f.mark.LastCommand > 0 || f.hasSeed
	return isStateEmpty && isLogEmpty && !hasTraces && f.cfg.Distrust == nil
}

func isMissingOrEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	return errors.Is(err, fs.ErrNotExist) || (err == nil && len(entries) == 0)
}

// storedEnd returns the last index that the log or a usable snapshot accounts for. A snapshot may contain commands
// beyond its index.
func (f *Findings) storedEnd() uint64 {
	return max(f.log.last.Index, f.configuredUpTo, f.wholeSnapshot.Applied)
}

// compareStores finds out what is missing, given what each store knows of the others.
func (f *Findings) compareStores() {
	log := f.log
	hasEntries := log.last.Index > 0
	wholeFrom := max(log.first, log.lastDamaged+1)
	expectedEnd := max(f.applied.Index, f.mark.LastIndex, f.mark.LastCommand)
	hasNoWitness := f.applied.Index == 0 && !hasEntries && (f.base.Index == 0 || len(f.damagedSnapshots) > 0)

	f.hasGapAfterBase = hasEntries && wholeFrom > f.base.Index+1
	f.isTailLost = log.err != nil || f.storedEnd() < expectedEnd || hasNoWitness || (f.hasGapAfterBase && log.last.Term == 0)
	f.hasConfiguration = log.atBase.isCertain && len(log.atBase.Servers) > 0
	f.needsSnapshot = (hasEntries && wholeFrom > f.wholeSnapshot.Index+1) ||
		f.base.Index > max(log.last.Index, f.wholeSnapshot.Index, f.wholeSnapshot.Applied)
	f.Floor = log.last
	if f.Floor.Before(f.base) {
		f.Floor = f.base
	}

	if f.isDeleted {
		f.addProblem("the database and the Raft log are missing")
		return
	}
	if f.stateErr != nil {
		f.addProblem("the database %s: %w", describeFault(f.stateErr), f.stateErr)
	}
	switch {
	case log.err != nil:
		f.addProblem("the Raft log %s: %w", describeFault(log.err), log.err)
	case log.lastDamaged > 0:
		f.addProblem("entry %d of the Raft log is damaged", log.lastDamaged)
	case f.isTailLost:
		f.addProblem("the Raft log is damaged: the entries after %d are missing", f.storedEnd())
	case f.needsSnapshot && len(f.damagedSnapshots) == 0:
		f.addProblem("the Raft log is damaged: it begins at entry %d, and no snapshot has the earlier ones", log.first)
	}
}

// findDivergence checks whether a leader has replaced entries that the state has applied. Raft would skip the new ones.
func (f *Findings) findDivergence() {
	log := f.log
	have := f.applied
	isAhead := log.err == nil && have.Index > f.storedEnd() && f.mark.LastIndex <= f.storedEnd()
	wasEmptiedByOlderSnapshot := f.role == roleFollower && log.emptied >= have.Index && len(f.damagedSnapshots) == 0
	cause := f.cfg.Distrust
	switch {
	case cause != nil:
	case f.hasMark && f.role == roleSoleVoter && f.Term < f.cfg.SoleVoterTerm: // such as a disk that was not mounted for a while
		cause = fmt.Errorf("the metadata is an old copy: it ends in term %d, and this node has led in term %d", f.Term, f.cfg.SoleVoterTerm)
	case log.termOfApplied != 0 && log.termOfApplied != have.Term:
		cause = state.Overwritten(log.last.Term, "entry %d is of term %d in the raft log, and of term %d in the state",
			have.Index, log.termOfApplied, have.Term)
	case isAhead && (log.last.Term > have.Term || wasEmptiedByOlderSnapshot):
		cause = state.Overwritten(max(log.last.Term, have.Term), "the raft log ends at entry %d, but the state holds entry %d",
			f.storedEnd(), have.Index)
	default:
		return
	}
	f.isDiverged = true
	f.problems = append([]error{cause}, f.problems...)
	if u := (*state.Unfit)(nil); errors.As(cause, &u) && u.Floor != (state.Position{}) {
		f.Floor = u.Floor
	}
}

// findRole takes the voters from the best source. Without a certain one, the node counts as the sole voter only if it
// has recorded that, or is the only member.
func (f *Findings) findRole() {
	f.isOnlyMember = f.stateErr == nil && len(f.Known.Members) == 1 && f.Known.Members[0].ID == f.cfg.ID
	latest := f.log.latest
	f.SoleVoter = raftstore.FindSoleVoter(latest.Configuration)
	switch {
	case f.cfg.IsResyncing:
		f.SoleVoter = ""
	case latest.isCertain && len(latest.Servers) > 0 && !f.isTailLost:
	case f.hasMark:
		f.SoleVoter = f.mark.SoleVoter
	case f.hasReplicas:
		f.SoleVoter = f.cfg.ID
	case len(latest.Servers) > 0 && f.SoleVoter != f.cfg.ID:
	case f.isOnlyMember:
		f.SoleVoter = f.cfg.ID
	case f.Known != nil && len(f.Known.Members) > 2:
		f.SoleVoter = ""
	default:
		return
	}
	f.role = roleFollower
	if f.SoleVoter == f.cfg.ID {
		f.role = roleSoleVoter
	}
}

func (f *Findings) salvageLog() (err error) {
	f.salvaged, err = raftstore.Salvage(f.cfg.path(logDir), f.base)
	if f.hasMark {
		f.isSalvageWhole = f.salvagedEnd() >= f.mark.LastCommand
	} else {
		f.isSalvageWhole = !f.hasReplicas && !f.isUnreadable && f.applied.Index > 0 && f.salvagedEnd() >= max(f.log.last.Index, f.mark.LastCommand)
	}
	return err
}

func (f *Findings) salvagedEnd() uint64 { return f.base.Index + uint64(len(f.salvaged)) }
