package running

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

const day = 24 * time.Hour

// fixture is a leader with a real catalog, and a clock that the test sets.
type fixture struct {
	*Service
	t   *testing.T
	now time.Time
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, now: time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)}
	f.Service = New(Config{
		Zone: "a", Settings: api.Settings(catalogtest.Found(t)), Day: day, Log: slog.New(slog.DiscardHandler),
		IsLeader: func() bool { return true }, Now: func() time.Time { return f.now },
		FindRepository: func(digest.Digest) string { return "" },
		BlocksRevision: func() uint64 { return 0 },
	})
	return f
}

func (f *fixture) tryReport(account, machine string, names ...string) error {
	r := admin.MachineReport{Machine: machine, Verdict: admin.MachineUsesMesh}
	for _, name := range names {
		r.Images = append(r.Images, admin.RunningImage{Name: name})
	}
	return f.RecordReport(account, r, func(host, name string) (string, error) { return host + "/" + name, nil })
}

func (f *fixture) report(machine string, names ...string) {
	f.t.Helper()
	if err := f.tryReport("machines", machine, names...); err != nil {
		f.t.Fatal(err)
	}
	f.StoreReports(f.t.Context())
}

func (f *fixture) pass(d time.Duration) {
	f.now = f.now.Add(d)
	f.StoreReports(f.t.Context())
}

func (f *fixture) expectEntries(n int) {
	f.t.Helper()
	u, err := loadUnion(f.cfg.Settings)
	if err != nil {
		f.t.Fatal(err)
	}
	if len(u.entries) != n {
		f.t.Fatalf("%d entries instead of %d", len(u.entries), n)
	}
}

func TestEntryEndsAWeekAfterItsLastReport(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.report("m", "old", "app")
		for range keepDays {
			f.pass(day)
			f.report("m", "app")
		}
		f.expectEntries(2)
		f.pass(day)
		f.expectEntries(1)
		for range keepDays {
			f.pass(day)
		}
		f.expectEntries(0)
		if f.isInUse() {
			t.Error("a mesh without reports still has a status of them")
		}
	})
}

func TestWrongClocksExpireNothing(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.report("m", "app")
		for _, leap := range []time.Duration{400 * day, -4000 * day, 3600 * day, 30 * day} {
			f.pass(leap)
			f.pass(time.Minute)
			f.expectEntries(1)
		}
	})
}

func TestRepeatedReportsWriteNothing(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.report("m1", "app", "db")
		version := f.cfg.Settings.Version()
		f.pass(2 * time.Hour)
		f.report("m1", "app", "db")
		f.report("m2", "docker.io/library/app:latest")
		if f.cfg.Settings.Version() != version {
			t.Error("the settings have changed")
		}
	})
}

func listNames(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

func TestFullUnionGivesUpOnlyIdleEntries(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		for _, machine := range listNames("m", maxEntries/admin.MaxReportedImages) {
			f.report(machine, listNames(machine+":v", admin.MaxReportedImages)...)
		}
		for range 2 {
			f.report("late", "late")
			f.pass(day)
		}
		f.report("late", "late")
		f.expectEntries(maxEntries)
		if _, refused := f.CountRefusals(); refused != 2 {
			t.Errorf("%d refusals", refused)
		}
	})
}

func TestAccountCannotDisplaceAnother(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		for _, machine := range listNames("m", maxMachinesPerAccount) {
			if err := f.tryReport("greedy", machine); err != nil {
				t.Fatal(err)
			}
		}
		if err := f.tryReport("greedy", "further"); !errors.Is(err, oci.ErrTooManyRequests) {
			t.Errorf("one machine too many: %v", err)
		}
		f.report("m0", "app")
		f.pass(reportTTL)
		if f.tryReport("greedy", "further") != nil {
			t.Error("machines that no longer report still count")
		}
	})
}

func TestReportReplacesOnlyThatOfTheSameMachine(t *testing.T) {
	first := machineID{Account: "a", Cluster: "c", Name: "m"}

	for second, want := range map[machineID]int{
		first: 1,
		{Account: "other", Cluster: "c", Name: "m"}: 2,
		{Account: "a", Cluster: "other", Name: "m"}: 2,
		{Account: "a", Cluster: "c", Name: "other"}: 2,
	} {
		s := New(Config{Now: time.Now})

		for _, id := range []machineID{first, second} {
			r := admin.MachineReport{Cluster: id.Cluster, Machine: id.Name, Verdict: admin.MachineUsesMesh}
			if err := s.RecordReport(id.Account, r, nil); err != nil {
				t.Fatal(err)
			}
		}

		if got := len(s.reports.listUnstored()); got != want {
			t.Errorf("reports of %+v and %+v leave %d, want %d", first, second, got, want)
		}
	}
}

func TestTooFewCopiesAreNamed(t *testing.T) {
	members := []metadata.Member{{ID: "a1", Zone: "a"}, {ID: "b1", Zone: "b"}, {ID: "b2", Zone: "b"}}
	for want, ids := range map[string][]string{
		"": {"a1", "b1"}, "layers have one copy only": {"a1"}, "layers are missing in zone a": {"b1", "b2"}, "no node that is up has all layers": nil,
	} {
		holders := map[digest.Digest][]string{"whole": {"a1", "b2"}, "short": ids}
		if got := explainFewCopies("a", []digest.Digest{"short", "whole"}, holders, members); got != want {
			t.Errorf("on %v: %q", ids, got)
		}
	}
}

func TestOnlyAValidReportIsKeptAndTheOthersAreCounted(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		valid := admin.MachineReport{Cluster: "c", Machine: "m", Expected: 3, Verdict: admin.MachineBypassesMesh, Cause: "no\nmirror"}
		nameless, misspelt := valid, valid
		nameless.Machine = ""
		misspelt.Verdict += "s"

		for _, r := range []admin.MachineReport{valid, nameless, misspelt} {
			if err := f.RecordReport("a", r, nil); (err == nil) != (r.Machine == valid.Machine && r.Verdict == valid.Verdict) {
				t.Errorf("recording %+v gives %v; want only %+v accepted", r, err, valid)
			}
		}

		want := machineState{machineID{Account: "a", Cluster: "c", Name: "m"}, 3, admin.MachineBypassesMesh, "no mirror", false}
		if kept := f.reports.listCurrent(f.now); len(kept) != 1 || kept[0].machineState != want {
			t.Errorf("the reports are %+v; want only %+v", kept, want)
		}
		if refused, _ := f.CountRefusals(); refused != 2 {
			t.Errorf("%d reports count as refused; want 2", refused)
		}
	})
}
