package repair

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestActionForDamagedStores(t *testing.T) {
	sole := layout{voters: "a", applied: 4, snapshot: 3}.create(t)
	follower := layout{voters: "abc", applied: 4}.create(t)
	lagging := layout{voters: "abc", applied: 2}.create(t)
	emptied := examineWith(t, follower, withDistrust, whileResyncing)
	must(t, emptied.Repair())
	s, err := state.Open(state.Config{Dir: emptied.cfg.path(stateDir), Log: sole.Log, Fatal: sole.Fatal})
	must(t, err)
	must(t, s.Close())
	empty := follower
	empty.Dir = emptied.cfg.Dir
	for name, row := range map[string]struct {
		stores Config
		faults []fault
		want   Action
	}{
		"a new node":                       {sole, []fault{lose("*"), asNewNode}, Keep},
		"a resync has emptied the stores":  {sole, []fault{lose("*"), whileResyncing}, Keep},
		"a member has lost everything":     {sole, []fault{lose("*")}, Refetch},
		"a new member":                     {empty, nil, Keep},
		"empty stores of a former leader":  {empty, []fault{withReplicas}, Refetch},
		"empty stores that are distrusted": {empty, []fault{withDistrust}, Wait},
		"a database of unknown content":    {empty, []fault{damageState}, Wait},
		"only the mark is left":            {sole, []fault{lose("s*"), lose("raft")}, Stop},
		"only a segment is left":           {sole, []fault{lose("s*"), lose("raft/*.db"), loseMark}, Stop},
		"only a snapshot is left":          {sole, []fault{lose("state"), lose("raft*")}, Stop},
		"and gossip knows other nodes":     {sole, []fault{lose("state"), lose("raft*"), withPeers}, Wait},
		"only the seed is left":            {sole, []fault{lose("s[nt]*"), lose("raft*"), withSeed}, Reseed},
		"only the database is left":        {sole, []fault{lose("snapshots"), lose("raft*")}, RebuildLog},
		"only a whole log is left":         {follower, []fault{lose("s*"), loseMark}, Mend},
		"a follower has lost an entry":     {follower, []fault{cutLogAt(6)}, Wait},
		"a hole that no mark shows":        {lagging, []fault{zeroLog(3, 140), loseMark}, Wait},
		"a bad sector in the only copy":    {sole, []fault{lose("s*"), cutLogAt(6), addUnreadableFile, failReadsSinceLong}, Stop},
		"replicas may have a lost entry":   {sole, []fault{cutLogAt(6), withReplicas}, Wait},
		"the mark shows that none is lost": {sole, []fault{lose("raft/*.db"), damageState, withReplicas}, RebuildLog},
		"no mark shows that":               {sole, []fault{lose("raft/*.db"), loseMark, withReplicas}, Wait},
		"distrust of replicated stores":    {sole, []fault{withDistrust, withReplicas}, Wait},
		"distrust of the only stores":      {sole, []fault{withDistrust}, Stop},
	} {
		t.Run(name, func(t *testing.T) {
			f := examineWith(t, row.stores, row.faults...)
			if f.Action != row.want {
				t.Fatalf("action %d, want %d: %+v: %v", f.Action, row.want, f.facts, f.Problem())
			}
			if f.Action != Stop && f.Action != Wait {
				return
			}
			before := listAsides(f.cfg.Dir)
			err := f.Repair()
			if (err != nil) != (f.Action == Stop) || errors.Is(err, state.ErrReadFailed) || len(listAsides(f.cfg.Dir)) != len(before) {
				t.Errorf("%v; set aside: %q", err, listAsides(f.cfg.Dir))
			}
		})
	}
}

func at(term, index uint64) state.Position { return state.Position{Term: term, Index: index} }

func snapshotAt(index, applied uint64) raftstore.SnapshotMeta {
	return raftstore.SnapshotMeta{SnapshotMeta: raft.SnapshotMeta{ID: fmt.Sprint(index), Term: 2, Index: index}, Applied: applied}
}

// TestWhatTheStoresProve changes whole stores of term 2: a snapshot up to entry 10, a state up to 15, and the entries 11 to 20.
func TestWhatTheStoresProve(t *testing.T) {
	type change func(*Findings)
	logOf := func(first uint64, last state.Position) change {
		return func(f *Findings) {
			f.log.first = first
			f.log.last = last
			f.mark = raftstore.Mark{LastIndex: last.Index, SoleVoter: "a"}
		}
	}
	whole := func(index, applied uint64) change {
		return func(f *Findings) { f.wholeSnapshot = snapshotAt(index, applied) }
	}
	damaged := func(index, applied uint64) change {
		return func(f *Findings) {
			f.snapshots = []raftstore.SnapshotMeta{snapshotAt(index, applied)}
			f.damagedSnapshots = []string{f.snapshots[0].ID}
			f.addProblem("a snapshot is damaged")
		}
	}
	noLog := logOf(0, at(0, 0))
	noState := func(f *Findings) { f.applied = at(0, 0) }
	asFollower := func(f *Findings) { f.role = roleFollower }
	emptiedAt := func(index uint64) change { return func(f *Findings) { f.log.emptied = index } }
	ledIn := func(term uint64) change { return func(f *Findings) { f.cfg.SoleVoterTerm = term } }
	badEntry := func(index uint64) change { return func(f *Findings) { f.log.lastDamaged = index } }
	for name, row := range map[string]struct {
		changes []change
		want    string // the findings, and the floor
	}{
		"whole":                            {nil, "[] {2 20}"},
		"the mark has another entry":       {[]change{func(f *Findings) { f.mark.LastIndex = 21 }}, "[tail] {2 20}"},
		"the mark has another command":     {[]change{func(f *Findings) { f.mark.LastCommand = 21 }}, "[tail] {2 20}"},
		"the log cannot be opened":         {[]change{func(f *Findings) { f.log.err = fs.ErrInvalid }}, "[tail] {2 20}"},
		"the log ends with the state":      {[]change{logOf(11, at(3, 15))}, "[] {3 15}"},
		"the log ends before the state":    {[]change{logOf(11, at(2, 14))}, "[snapshot tail] {2 15}"},
		"and in a later term":              {[]change{logOf(11, at(3, 14))}, "[diverged snapshot tail] {3 0}"},
		"but the mark explains that":       {[]change{logOf(11, at(3, 14)), func(f *Findings) { f.mark.LastIndex = 15 }}, "[snapshot tail] {3 14}"},
		"or a log that cannot be read":     {[]change{logOf(11, at(3, 14)), func(f *Findings) { f.log.err = fs.ErrInvalid }}, "[snapshot tail] {3 14}"},
		"a founder's first entry":          {[]change{logOf(1, at(1, 1)), noState, whole(0, 0)}, "[] {1 1}"},
		"a bad entry within the snapshot":  {[]change{logOf(1, at(2, 20)), badEntry(1)}, "[] {2 20}"},
		"the log begins late":              {[]change{logOf(12, at(2, 20))}, "[snapshot] {2 20}"},
		"the last applied entry is bad":    {[]change{badEntry(15)}, "[snapshot] {2 20}"},
		"the next entry is bad":            {[]change{badEntry(16)}, "[gap snapshot] {2 20}"},
		"the last entry is bad":            {[]change{logOf(11, at(0, 20)), badEntry(20)}, "[gap snapshot tail] {2 15}"},
		"a received snapshot":              {[]change{noLog, whole(30, 29)}, "[] {2 30}"},
		"a snapshot with later commands":   {[]change{noLog, whole(10, 15)}, "[] {2 15}"},
		"only a snapshot":                  {[]change{noLog, noState}, "[] {2 10}"},
		"and a damaged newer one":          {[]change{noLog, noState, damaged(30, 30)}, "[tail] {2 10}"},
		"beside a damaged database":        {[]change{noLog, noState, damaged(30, 0), func(f *Findings) { f.stateErr = fs.ErrInvalid }}, "[tail] {2 10}"},
		"which the log covers":             {[]change{noState, damaged(18, 18)}, "[] {2 20}"},
		"which the state covers":           {[]change{noLog, damaged(17, 15)}, "[snapshot] {2 17}"},
		"which has one more command":       {[]change{noLog, damaged(17, 16)}, "[snapshot tail] {2 15}"},
		"an applied entry was replaced":    {[]change{logOf(11, at(4, 20)), func(f *Findings) { f.log.termOfApplied = 1 }}, "[diverged] {4 0}"},
		"the leader sent an older state":   {[]change{noLog, asFollower, emptiedAt(15)}, "[diverged snapshot tail] {2 0}"},
		"the log was emptied earlier":      {[]change{noLog, asFollower, emptiedAt(14)}, "[snapshot tail] {2 15}"},
		"or by a snapshot that is damaged": {[]change{noLog, asFollower, emptiedAt(15), damaged(30, 30)}, "[snapshot tail] {2 15}"},
		"or by the only voter":             {[]change{noLog, emptiedAt(15)}, "[snapshot tail] {2 15}"},
		"the node has led in this term":    {[]change{ledIn(2)}, "[] {2 20}"},
		"an old copy":                      {[]change{ledIn(3)}, "[diverged] {2 20}"},
		"an old copy of a follower":        {[]change{ledIn(3), asFollower}, "[] {2 20}"},
		"no mark has the term":             {[]change{ledIn(3), func(f *Findings) { f.hasMark = false }}, "[] {2 20}"},
		"distrust without a floor":         {[]change{func(f *Findings) { f.cfg.Distrust = &state.Unfit{Err: fs.ErrInvalid} }}, "[diverged] {2 20}"},
	} {
		f := &Findings{Term: 2, applied: at(2, 15), hasMark: true, facts: facts{role: roleSoleVoter}}
		for _, apply := range append([]change{logOf(11, at(2, 20)), whole(10, 10)}, row.changes...) {
			apply(f)
		}
		f.snapshots = append(f.snapshots, f.wholeSnapshot)
		f.findBase()
		f.compareStores()
		f.findDivergence()
		found := map[string]bool{"diverged": f.isDiverged, "gap": f.hasGapAfterBase, "snapshot": f.needsSnapshot, "tail": f.IsTailLost()}
		maps.DeleteFunc(found, func(_ string, isFound bool) bool { return !isFound })
		got := fmt.Sprint(slices.Sorted(maps.Keys(found)), f.Floor)
		hasDamage := len(found) > 0 || len(f.damagedSnapshots) > 0 || f.log.lastDamaged > 0
		if got != row.want || (f.Problem() != nil) != hasDamage || slices.Contains(f.problems, nil) {
			t.Errorf("%s: %s, want %s; problem: %v", name, got, row.want, f.Problem())
		}
		if f.log.err != nil && !errors.Is(f.Problem(), f.log.err) {
			t.Errorf("%s: the problem is %v, want the log's error as its cause", name, f.Problem())
		}
	}
}

// A node that wrongly takes itself for the only voter would start a second history.
func TestSoleVoterNeedsEvidence(t *testing.T) {
	logged := func(voters string, isCertain bool) logFindings {
		return logFindings{latest: configuration{Configuration: newConfiguration(voters), isCertain: isCertain}}
	}
	for name, row := range map[string]struct {
		found   Findings
		members string
		want    role
	}{
		"a whole log overrules the mark":     {Findings{log: logged("a", true), hasMark: true}, "ab", roleSoleVoter},
		"the mark overrules a log with gaps": {Findings{log: logged("a", false), hasMark: true}, "ab", roleFollower},
		"and one without its tail":           {Findings{log: logged("a", true), hasMark: true, facts: facts{isTailLost: true}}, "ab", roleFollower},
		"and an empty one":                   {Findings{log: logged("", true), hasMark: true, mark: raftstore.Mark{SoleVoter: "a"}}, "ab", roleSoleVoter},
		"a resync replays old voters":        {Findings{log: logged("a", true), cfg: Config{IsResyncing: true}}, "a", roleFollower},
		"the record of replicas":             {Findings{facts: facts{hasReplicas: true}}, "abc", roleSoleVoter},
		"another voter in a log with gaps":   {Findings{log: logged("b", false)}, "a", roleFollower},
		"no other voter in such a log":       {Findings{log: logged("a", false)}, "ab", roleUnknown},
		"but three members":                  {Findings{log: logged("a", false)}, "abc", roleFollower},
		"the only member":                    {Findings{}, "a", roleSoleVoter},
		"according to a damaged database":    {Findings{stateErr: fs.ErrInvalid}, "a", roleUnknown},
		"another node is the only member":    {Findings{}, "b", roleUnknown},
	} {
		f := row.found
		f.cfg.ID = "a"
		f.Known = &state.Roster{}
		for _, id := range row.members {
			f.Known.Members = append(f.Known.Members, state.Member{ID: string(id)})
		}
		f.findRole()
		if f.role != row.want {
			t.Errorf("%s: role %d, want %d", name, f.role, row.want)
		}
	}
}

func TestMarkOfAnEarlierTermIsIgnored(t *testing.T) {
	cfg := layout{voters: "a", applied: 4}.create(t)
	for name, row := range map[string]struct {
		found   Findings
		hasMark bool
		term    uint64
	}{
		"only the mark has the term": {Findings{}, true, 2},
		"a later vote":               {Findings{log: logFindings{term: 3}}, false, 3},
		"a later entry":              {Findings{log: logFindings{last: at(3, 7)}}, false, 3},
		"a later snapshot":           {Findings{base: at(3, 7)}, false, 3},
		"an interrupted repair":      {Findings{base: at(3, 7), applied: at(2, 6)}, true, 3},
	} {
		f := row.found
		f.cfg = cfg
		f.loadMark()
		if f.hasMark != row.hasMark || f.Term != row.term {
			t.Errorf("%s: mark %+v, term %d", name, f.mark, f.Term)
		}
	}
}

func TestSalvageWithoutMarkNeedsAWholeState(t *testing.T) {
	cfg := layout{voters: "a", applied: 4}.create(t)
	for name, row := range map[string]struct {
		change                        func(*Findings)
		hasWholeState, isSalvageWhole bool
	}{
		"all entries are found":   {func(*Findings) {}, true, true},
		"the log has listed more": {func(f *Findings) { f.log.last.Index++ }, true, false},
		"a sync proves more":      {func(f *Findings) { f.mark.LastCommand = lastEntry + 1 }, true, false},
		"a read has failed":       {func(f *Findings) { f.isUnreadable = true }, true, false},
		"an empty state":          {func(f *Findings) { *f = Findings{cfg: cfg} }, false, false},
		"a newer snapshot":        {func(f *Findings) { f.wholeSnapshot.Applied++ }, false, true},
		"a damaged state":         {func(f *Findings) { f.stateErr = fs.ErrInvalid }, false, true},
		"a distrusted state":      {func(f *Findings) { f.cfg.Distrust = fs.ErrInvalid }, false, true},
	} {
		f := &Findings{cfg: cfg, applied: at(2, 4), base: at(2, 4), wholeSnapshot: snapshotAt(4, 4), log: logFindings{last: at(2, lastEntry)}}
		row.change(f)
		must(t, f.salvageLog())
		if f.HasWholeState() != row.hasWholeState || f.isSalvageWhole != row.isSalvageWhole {
			t.Errorf("%s: whole state: %t, whole salvage: %t", name, f.HasWholeState(), f.isSalvageWhole)
		}
	}
}

// The last append proves that entry 5 was durable.
func TestSyncedEntriesOnlyRaiseTheMark(t *testing.T) {
	cfg := layout{voters: "a", applied: 4}.create(t)
	for _, row := range []struct{ marked, stored, wantIndex, wantCommand uint64 }{{4, 4, 5, 5}, {4, 5, 4, 0}, {6, 4, 6, 0}} {
		f := &Findings{cfg: cfg, mark: raftstore.Mark{LastIndex: row.marked}, log: logFindings{last: at(2, row.stored)}}
		f.extendMark()
		if f.mark.LastIndex != row.wantIndex || f.mark.LastCommand != row.wantCommand {
			t.Errorf("%+v: %+v", row, f.mark)
		}
	}
}

// Unused stores are kept as they are, so a node that has lost its entries would vote as if it never had any.
func TestOnlyAnInterruptedCreationLeavesUnusedStores(t *testing.T) {
	for name, row := range map[string]struct {
		found    Findings
		file     string // in the state's directory
		isUnused bool
	}{
		"a database that was never finished": {file: "LOCK", isUnused: true},
		"one that was":                       {file: "CURRENT"},
		"a log that cannot be opened":        {file: "LOCK", found: Findings{log: logFindings{err: fs.ErrInvalid}}},
		"a term":                             {file: "LOCK", found: Findings{Term: 1}},
		"an entry":                           {file: "LOCK", found: Findings{log: logFindings{last: at(0, 1)}}},
		"the mark of an entry":               {file: "LOCK", found: Findings{mark: raftstore.Mark{LastIndex: 1}}},
	} {
		f := row.found
		f.cfg.Dir = t.TempDir()
		f.stateErr = fs.ErrInvalid
		must(t, os.Mkdir(f.cfg.path(stateDir), 0o700))
		must(t, os.WriteFile(filepath.Join(f.cfg.path(stateDir), row.file), nil, 0o600))

		if got := f.isUnused(); got != row.isUnused {
			t.Errorf("with %s the stores are unused: %t, want %t", name, got, row.isUnused)
		}
	}
}

// A snapshot with outdated voters, or with none, could give the node a quorum of its own.
func TestSnapshotNeedsCertainVoters(t *testing.T) {
	for name, row := range map[string]struct {
		atBase configuration
		want   bool
	}{
		"certain voters":   {atBase: configuration{Configuration: newConfiguration("a"), isCertain: true}, want: true},
		"uncertain voters": {atBase: configuration{Configuration: newConfiguration("a")}},
		"no voters":        {atBase: configuration{isCertain: true}},
	} {
		f := &Findings{log: logFindings{atBase: row.atBase}}
		f.compareStores()
		if f.hasConfiguration != row.want {
			t.Errorf("%s count as a configuration: %t, want %t", name, f.hasConfiguration, row.want)
		}
	}
}

func TestEntriesAreSalvagedOnlyToContinueABaseThatNeedsThem(t *testing.T) {
	sole := layout{voters: "a", applied: 4, snapshot: 3}.create(t)
	asOldCopy := configure(func(cfg *Config) { cfg.SoleVoterTerm = 3 })
	asFollower := configure(func(cfg *Config) { cfg.ID = "b" })
	for name, row := range map[string]struct {
		faults []fault
		want   int
	}{
		"a follower with its database": {faults: []fault{asFollower, cutLogAt(6)}, want: 1},
		"one without":                  {faults: []fault{asFollower, cutLogAt(6), damageState}},
		"a log that can be used":       {faults: []fault{damageSnapshot}},
		"diverged stores":              {faults: []fault{asOldCopy}},
	} {
		if got := len(examineWith(t, sole, row.faults...).salvaged); got != row.want {
			t.Errorf("%s: %d entries are salvaged, want %d", name, got, row.want)
		}
	}
}

func TestStoresThatMayBeWholeAreNotCalledDamaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := layout{voters: "a", applied: 4}.create(t)
		for _, name := range []string{"state/CURRENT", "raft/wal-meta.db"} {
			if f := examineWith(t, cfg, makeUnreadable(name)); f.Action != Stop || !f.IsUnreadable() {
				t.Errorf("an unreadable %s gives the action %d, for %v; want a stop after a failed read", name, f.Action, f.Problem())
			}
		}

		logs, err := raftstore.OpenLog(cfg.path(logDir), hclog.NewNullLogger(), cfg.Limits, cfg.Fatal)
		must(t, err)
		if f, err := Examine(cfg); err == nil {
			t.Errorf("a log that is in use gives the action %d, want an error", f.Action)
		}
		must(t, logs.Close())

		must(t, os.WriteFile(cfg.path("state/db-000001/marker.format-version.000999.999"), nil, 0o600))
		if f, err := Examine(cfg); err == nil {
			t.Errorf("a database of a newer format gives the action %d, want an error", f.Action)
		}
	})
}
