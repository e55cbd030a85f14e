package repair

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/disktrace"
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
			if _, _, err := state.Examine(f.cfg.path(stateDir)); (err != nil) != f.IsStateDamaged() {
				t.Errorf("the database was replaced or deleted: %v", err)
			}
		})
	}
}
