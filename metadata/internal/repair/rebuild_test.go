package repair

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// describeStores says what the next start finds, and what the repairs have set aside.
func describeStores(t *testing.T, cfg Config) string {
	t.Helper()
	cfg.Distrust = nil
	f, err := Examine(cfg)
	must(t, err)
	must(t, f.Problem())
	var aside []string
	entries, _ := os.ReadDir(cfg.path("damaged/000001"))
	for _, e := range entries {
		if e.IsDir() {
			aside = append(aside, e.Name())
		}
	}
	s := f.wholeSnapshot
	return fmt.Sprintf("state %d, snapshot %d/%d of %v@%d, log %d-%d, mark %d%s, aside %v", f.applied.Index,
		s.Term, s.Index, s.Configuration.Servers, s.ConfigurationIndex, f.log.first, f.log.last.Index, f.mark.Term, f.mark.SoleVoter, aside)
}

func TestRepairKeepsAllThatCanBeRead(t *testing.T) {
	sole := layout{voters: "a", applied: 4, snapshot: 3}.create(t)
	for name, row := range map[string]struct {
		faults []fault
		want   string
		loss   *Loss
	}{
		"no damage":            {nil, "state 4, snapshot 2/3 of [{Voter a a}]@1, log 4-6, mark 2a, aside []", nil},
		"the database":         {[]fault{damageState}, "state 3, snapshot 2/3 of [{Voter a a}]@1, log 4-6, mark 2a, aside [state]", nil},
		"the snapshot":         {[]fault{damageSnapshot}, "state 4, snapshot 2/4 of [{Voter a a}]@1, log 4-6, mark 2a, aside [2-3-2]", nil},
		"an applied entry":     {[]fault{damageEntry(4)}, "state 4, snapshot 2/4 of [{Voter a a}]@1, log 5-6, mark 2a, aside []", nil},
		"the list of segments": {[]fault{lose("raft/*.db")}, "state 6, snapshot 3/7 of [{Voter a a}]@7, log 0-0, mark 3a, aside [raft]", nil},
		"the last entry": {
			[]fault{cutLogAt(6)},
			"state 5, snapshot 3/7 of [{Voter a a}]@7, log 0-0, mark 3a, aside [raft]", &Loss{From: timeOfEntry(5)},
		},
		"all stores of a site": {
			[]fault{damageState, damageSnapshot, damageEntry(3), withSeed},
			"state 2, snapshot 3/7 of [{Voter a a}]@7, log 0-0, mark 3a, aside [raft snapshots state]", &Loss{EndsWithList: true},
		},
		"a resync after a failed read, without snapshots": {
			[]fault{withDistrust, whileResyncing, addUnreadableFile, lose(snapshotsDir)},
			"state 0, snapshot 0/0 of []@0, log 0-0, mark 2, aside [raft state]", nil,
		},
		"a confirmed resync": {[]fault{withDistrust, whileResyncing}, "state 0, snapshot 0/0 of []@0, log 0-0, mark 2, aside [raft snapshots state]", nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := examineWith(t, sole, row.faults...)
			must(t, f.Repair())
			if got := describeStores(t, f.cfg); got != row.want {
				t.Errorf("got  %s\nwant %s", got, row.want)
			}
			if reports := ListReports(f.cfg.Dir, noon); len(reports) != min(1, len(row.faults)) {
				t.Errorf("reports: %+v", reports)
			}
			expectLoss(t, f.cfg.Dir, row.loss)
		})
	}
}

// expectLoss checks that dir records one loss like want, which ends at noon, or none if want is nil.
func expectLoss(t *testing.T, dir string, want *Loss) {
	t.Helper()
	losses, err := ListLosses(dir, noon)
	if err != nil || (len(losses) == 0) != (want == nil) {
		t.Fatalf("losses %+v, %v; want %+v", losses, err, want)
	}
	for _, got := range losses {
		if !got.From.Equal(want.From) || !got.To.Equal(noon) || !got.At.Equal(noon) || got.EndsWithList != want.EndsWithList {
			t.Errorf("loss %+v, want %+v", got, want)
		}
	}
}

func TestLossIsDurableBeforeItsEvidenceGoes(t *testing.T) {
	sole := layout{voters: "a", applied: 4, snapshot: 3}.create(t)
	f := examineWith(t, sole, cutLogAt(6))
	disktrace.ExpectOrder(t, f.cfg.Dir, f.Repair, "sync damaged", "rename * loss.json", "rename snapshots/*.tmp snapshots/*",
		"rename raft damaged/*/raft", "sync damaged/000001", "sync .", "sync .", "sync raft.mark")
	f = examineWith(t, sole, damageState, damageSnapshot, damageEntry(3), withSeed)
	disktrace.ExpectOrder(t, f.cfg.Dir, f.Repair, "rename * loss.json", "rename raft damaged/*/raft", "rename state damaged/*/state")

	f = examineWith(t, sole, cutLogAt(6))
	disktrace.ExpectFailure(t, f.cfg.Dir, "rename * loss.json", f.Repair)
	if again := examineWith(t, f.cfg); again.Action != RebuildLog || again.isSalvageWhole {
		t.Errorf("after the failure, the loss is hidden: %+v", again.facts)
	}
}

func TestRecoveryWithoutLogAlwaysRecordsALoss(t *testing.T) {
	f := examineWith(t, layout{voters: "abc", applied: 4}.create(t), lose("raft/*.db"))
	f.cfg.KeepsOldFiles = true
	must(t, f.ContinueFromState())
	FreeSpace(f.cfg.Dir)
	if got := describeStores(t, f.cfg); got != "state 6, snapshot 3/7 of [{Voter a a}]@7, log 0-0, mark 3a, aside [raft]" {
		t.Error(got)
	}
	expectLoss(t, f.cfg.Dir, &Loss{From: timeOfEntry(6)})
}

func TestReadFailureMustLastBeforeARepair(t *testing.T) {
	cfg := examineWith(t, layout{voters: "a", applied: 4}.create(t), damageState, addUnreadableFile).cfg
	must(t, os.WriteFile(cfg.path(unreadableFile), []byte("no time"), 0o600))
	for _, elapsed := range []time.Duration{0, badSectorDelay - time.Second, badSectorDelay, time.Hour} {
		cfg.Now = noon.Add(elapsed)
		f, err := Examine(cfg)
		must(t, err)
		err = f.Repair()
		if isEarly := elapsed < badSectorDelay; errors.Is(err, state.ErrReadFailed) != isEarly || (len(listAsides(cfg.Dir)) == 0) != isEarly {
			t.Errorf("after %v: %v; set aside: %q", elapsed, err, listAsides(cfg.Dir))
		}
	}
	if hasLongBeenUnreadable(cfg) {
		t.Error("after a clean start, the next read failure would count as a lasting one")
	}
}

func TestRemainsHaveWhatASoleVoterCanRead(t *testing.T) {
	sole := layout{voters: "a", applied: 4, snapshot: 3}.create(t)
	earlier := func(cfg *Config) error { // remains that end at entry 2
		return errors.Join(os.Mkdir(cfg.path(remainsDir), 0o700), os.Rename(cfg.path("seed"), cfg.path("remains/stream")))
	}
	asFollower := configure(func(cfg *Config) { cfg.ID = "b" })
	for name, row := range map[string]struct {
		faults []fault
		want   uint64
	}{
		"the database and the log":     {[]fault{damageSnapshot}, 5},
		"the snapshot and the log":     {[]fault{damageState}, 5},
		"nothing can be read":          {[]fault{damageState, damageSnapshot, lose("raft")}, 0},
		"the stores have diverged":     {[]fault{withDistrust}, 0},
		"a follower":                   {[]fault{asFollower}, 0},
		"a resync keeps what is saved": {[]fault{whileResyncing}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			f := examineWith(t, sole, append([]fault{earlier, cutLogAt(6), withReplicas}, row.faults...)...)
			var order []string
			if row.want == 5 {
				order = []string{"sync .", "rename remains/* remains/stream", "sync remains"}
			}
			disktrace.ExpectOrder(t, f.cfg.Dir, f.SaveRemains, order...)
			s, err := state.Open(state.Config{Dir: t.TempDir(), Log: sole.Log, Fatal: sole.Fatal})
			must(t, err)
			defer s.Close()
			if err := RestoreRemains(f.cfg.Dir, s); err != nil || s.Applied() != row.want {
				t.Errorf("the remains end at entry %d, %v", s.Applied(), err)
			}
			files, _ := filepath.Glob(f.cfg.path("remains/*"))
			if row.want > 0 && (len(s.Members()) != 1 || len(files) != 1) {
				t.Errorf("the remains have the members %v, in %q; want the founder, in one file", s.Members(), files)
			}
			if _, _, err := state.Examine(f.cfg.path(stateDir)); (err != nil) != f.IsStateDamaged() || isMissingOrEmpty(f.cfg.path(stateDir)) {
				t.Errorf("the database was replaced or deleted: %v", err)
			}
		})
	}
}

func TestRepairWithoutASnapshot(t *testing.T) {
	sole := layout{voters: "a", applied: 4}.create(t)
	for name, row := range map[string]struct {
		faults []fault
		want   string
	}{
		"the log rebuilds the database": {
			faults: []fault{damageState},
			want:   "state 0, snapshot 0/0 of []@0, log 1-6, mark 2a, aside [state]",
		},
		"a seed gets no entry of the old log": {
			faults: []fault{damageState, damageEntry(4), withSeed},
			want:   "state 2, snapshot 3/7 of [{Voter a a}]@7, log 0-0, mark 3a, aside [raft snapshots state]",
		},
	} {
		f := examineWith(t, sole, row.faults...)

		must(t, f.Repair())

		if got := describeStores(t, f.cfg); got != row.want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, row.want)
		}
	}
}

func TestLogIsChangedOnlyIfAnEntryIsDamaged(t *testing.T) {
	for lastDamaged, want := range map[uint64]int{0: 1, 1: 2} {
		f := &Findings{Action: Mend, log: logFindings{lastDamaged: lastDamaged}}
		if steps := f.listSteps(asideDir{}); len(steps) != want {
			t.Errorf("with damage up to entry %d a repair has %d steps, want %d", lastDamaged, len(steps), want)
		}
	}
}

func TestRepairEndsAtTheStepThatFails(t *testing.T) {
	sole := layout{voters: "a", applied: 4, snapshot: 3}.create(t)
	f := examineWith(t, sole, damageState, cutLogAt(6), withReplicas)
	must(t, os.RemoveAll(f.cfg.path(snapshotsDir)))
	must(t, os.WriteFile(f.cfg.path(snapshotsDir), nil, 0o600))
	if f.SaveRemains() == nil {
		t.Error("the remains count as saved although the snapshots cannot be opened, want an error")
	}

	var done []string
	f.cfg.OnStep = func(step string) error {
		done = append(done, step)
		return nil
	}
	if err := f.ContinueFromState(); err == nil || !slices.Equal(done, []string{"set aside state"}) {
		t.Errorf("the repair gives %v after the steps %q, want an error after the first", err, done)
	}
}

func TestRemainsOfALogWithoutABase(t *testing.T) {
	sole := layout{voters: "a", applied: 4}.create(t)
	f := examineWith(t, sole, damageState, cutLogAt(6), withReplicas)
	f.cfg.Fatal = func(error) {}
	whole := f.salvaged
	for name, row := range map[string]struct {
		salvaged           []*raft.Log
		isSaved, isRefused bool
	}{
		"commands":           {salvaged: whole, isSaved: true},
		"only Raft's entry":  {salvaged: whole[:1]},
		"an unknown command": {salvaged: []*raft.Log{whole[0], whole[1], {Index: 3, Term: 2, Data: []byte("newer")}}, isRefused: true},
	} {
		f.salvaged = row.salvaged

		err := f.SaveRemains()

		if _, statErr := os.Stat(f.cfg.path("remains/stream")); (err != nil) != row.isRefused || (statErr == nil) != row.isSaved {
			t.Errorf("%s: saving gives %v, and the file %v; want an error: %t, and a file: %t", name, err, statErr, row.isRefused, row.isSaved)
		}
	}

	// Outdated remains would be restored later.
	f.salvaged = whole
	must(t, f.SaveRemains())
	f.role = roleFollower
	disktrace.ExpectFailure(t, f.cfg.Dir, "remove remains/stream", f.SaveRemains)
}
