package running

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func (f *fixture) loadUnion() *union {
	f.t.Helper()
	u, err := loadUnion(f.cfg.Settings)
	if err != nil {
		f.t.Fatal(err)
	}
	return u
}

func TestWhenTheLeaderCountsADay(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t) // at noon
		for _, step := range []struct {
			what      string
			leap      time.Duration
			isRestart bool
			want      int
		}{
			{"a day without any report", day, false, 0},
			{"the first report", 0, false, 1},
			{"the same date", 11*time.Hour + 59*time.Minute, false, 1},
			{"midnight", time.Minute, false, 2},
			{"a clock that was set back", -3 * day, true, 2},
			{"its earlier date", time.Hour, false, 2},
			{"almost the next date", 22*time.Hour + time.Minute, true, 2},
			{"midnight soon after a start", 59 * time.Minute, false, 2},
			{"an hour after that start", time.Minute, false, 3},
		} {
			f.now = f.now.Add(step.leap)
			if step.isRestart {
				f.Service = New(f.cfg)
			}
			lastNewDay, before := f.lastNewDay, f.loadUnion().calendar.Day
			if step.want > 0 {
				f.report("m", "app")
			}

			f.StoreReports(t.Context())

			if got := f.loadUnion().calendar.Day; got != step.want {
				t.Fatalf("after %s it is day %d, want %d", step.what, got, step.want)
			}
			if before > 0 && step.want > before {
				lastNewDay = f.now
			}
			if !f.lastNewDay.Equal(lastNewDay) {
				t.Errorf("after %s the next day waits from %v, want from %v", step.what, f.lastNewDay, lastNewDay)
			}
		}
	})
}

func TestAFullUnionGivesUpItsOldestEntriesFirst(t *testing.T) {
	u := &union{calendar: calendar{Day: 9}, entries: map[image]entry{}}
	for n := range maxEntries {
		i := image{Tag: fmt.Sprintf("%04d", n)}
		u.entries[i] = entry{image: i, LastDay: 5 - n%2}
	}

	u.add([]image{{Tag: "new"}, {Tag: "newer"}}, time.Time{})

	for tag, want := range map[string]bool{"0000": true, "0001": false, "0003": false, "0005": true, "new": true} {
		if _, exists := u.entries[image{Tag: tag}]; exists != want {
			t.Errorf("the union has %s: %t, want %t", tag, exists, want)
		}
	}
}

// Replicas compare the stored rows, so any two images must have one order.
func TestEachFieldOrdersImages(t *testing.T) {
	for _, with := range []func(string) image{
		func(s string) image { return image{Repo: s} },
		func(s string) image { return image{Tag: s} },
		func(s string) image { return image{Digest: digest.Digest(s)} },
		func(s string) image { return image{Platform: s} },
		func(s string) image { return image{Zone: s} },
	} {
		if a, b := with("a"), with("b"); a.compare(b) >= 0 || b.compare(a) <= 0 {
			t.Errorf("%+v does not sort before %+v, want it to", a, b)
		}
	}
}

func TestEachReferenceOfARunningImageHasOnePin(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		if p, err := Protect(deletion.Protection{}, f.cfg.Settings); len(p.Basis) > 0 || err != nil {
			t.Errorf("without reports, the protection has the basis %q, %v; want none", p.Basis, err)
		}
		d := digest.FromString("image")
		err := f.updateUnion(t.Context(), func(u *union) {
			for _, i := range []image{{Digest: d}, {Tag: "v1"}, {Tag: "v1", Digest: d}} {
				i.Repo = "app"
				i.Platform = "linux/arm64"
				u.entries[i] = entry{image: i, Admission: admitted}
			}
		})
		if err != nil {
			t.Fatal(err)
		}

		got, err := ReadPins(f.cfg.Settings)

		want := []admin.Pin{
			{Repo: "app", Tag: d.String(), Platform: "linux/arm64", Copies: wantedCopies},
			{Repo: "app", Tag: "v1", Platform: "linux/arm64", Copies: wantedCopies},
		}
		if !slices.Equal(got, want) || err != nil {
			t.Errorf("the pins are %+v, %v; want %+v", got, err, want)
		}
	})
}

func TestOnlyChangedRowsAreWrittenAndEmptyOnesGo(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		readRevisions := func() map[string]uint64 {
			rows, err := f.cfg.Settings.List("running")
			if err != nil {
				t.Fatal(err)
			}
			revisions := map[string]uint64{}
			for _, row := range rows {
				revisions[row.Key] = row.Revision
			}
			return revisions
		}
		f.report("m", listNames("app", 20)...)
		before := readRevisions()

		f.report("other", "new")

		changed := readRevisions()
		maps.DeleteFunc(changed, func(key string, revision uint64) bool { return before[key] == revision })
		if len(changed) != 1 {
			t.Errorf("a new image has changed the rows %v, want one", changed)
		}

		store := f.cfg.Settings
		f.cfg.Settings = &interruptedStore{store, func() error {
			t.Error("a repeated report asks the leader, want no request")
			return nil
		}}
		f.report("other", "new")
		f.cfg.Settings = store

		for range keepDays + 1 {
			f.pass(day)
		}
		if rows := readRevisions(); len(rows) > 0 {
			t.Errorf("a week after the last report there are the rows %v, want none", rows)
		}
	})
}

func TestAReportLeavesTheMemoryOnceItIsOldAndStored(t *testing.T) {
	now := time.Now()
	var table reportTable
	for i, name := range []string{"stored", "unstored", "recent"} {
		r := newMachineReport(machineID{Account: "a", Name: name}, 0, now.Add(time.Duration(i/2)))
		r.images = make([]reportedImage, 1+i)
		if err := table.put(r); err != nil {
			t.Fatal(err)
		}
	}
	stored := table.listUnstored()
	delete(stored, machineID{Account: "a", Name: "unstored"})

	for _, step := range []struct {
		stored map[machineID]*report
		after  time.Duration
		want   map[string]accountUsage
	}{
		{stored, reportTTL, map[string]accountUsage{"a": {machines: 2, images: 5}}},
		{table.listUnstored(), reportTTL, map[string]accountUsage{"a": {machines: 1, images: 3}}},
		{nil, reportTTL + 1, map[string]accountUsage{}},
	} {
		table.markStored(step.stored, now.Add(step.after))

		if !maps.Equal(table.usage, step.want) || len(table.latest) != step.want["a"].machines {
			t.Fatalf("%d reports remain with the usage %+v, want %+v", len(table.latest), table.usage, step.want)
		}
	}
}

func TestAnExpiredReportIsForgotten(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.report("m", "app")

		f.now = f.now.Add(reportTTL)
		told := f.buildMemberView().Machines
		f.StoreReports(t.Context())

		if len(told) > 0 || !f.reports.isEmpty() {
			t.Errorf("an expired report is told as %+v, and forgotten: %t; want it untold and forgotten", told, f.reports.isEmpty())
		}
	})
}

func TestRunningImagesGetThreeQuartersOfTheCapacity(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		f.cfg.Capacity = func() int64 { return 10_000 }
		f.fetches.states = map[image]fetchState{}
		names := listNames("app", 20)
		f.report("m", names[10:]...)
		f.pass(day)
		f.report("m", names[5:]...)
		f.report("idle", names[:5]...)
		f.report("idle")

		// The running ones come first, and among them the older ones. Each blob without a size takes no room.
		for size, want := range map[int64]int{376: 19, 394: 19, 416: 18, 500: 15, 501: 14, 576: 13, 625: 12, 750: 10} {
			for i := range f.loadUnion().entries {
				f.recordFetch(i, fetchResult{blobs: []oci.Descriptor{{Digest: digest.FromString(i.Repo), Size: size}, {Digest: "unknown", Size: -1}}})
			}
			resetErr := f.updateUnion(t.Context(), func(u *union) {
				for i, e := range u.entries {
					e.Admission = unmeasured
					u.entries[i] = e
				}
			})

			if err := f.admitEntries(t.Context()); err != nil || resetErr != nil {
				t.Fatal(err, resetErr)
			}

			admittedNames := slices.Concat(names[10:], names[5:10], names[:5])[:want]
			for i, e := range f.loadUnion().entries {
				isWanted := slices.ContainsFunc(admittedNames, func(name string) bool { return i.Repo == "docker.io/library/"+name })
				if (e.Admission == admitted) != isWanted {
					t.Errorf("with images of %d bytes, %s is %s; want only %v admitted", size, i.Repo, e.Admission, admittedNames)
				}
			}
		}
	})
}

func TestAnImageRunsByItsDigestInItsRepository(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		f.cfg.Interval = time.Minute
		d := digest.FromString("image")
		f.report("m", appRepo+"@"+d.String())
		recent := assessment{began: time.Now().Add(-time.Minute)}
		recent.runs.digests = map[digest.Digest]bool{d: true}
		f.status.Store(cached.Entry[assessment]{Value: recent})

		got, err := f.ListImages(t.Context())

		want := []sitelist.UsedImage{{Repo: appRepo, Digest: d, Running: true}}
		if !slices.Equal(got, want) || len(f.statusWanted) > 0 || err != nil {
			t.Errorf("the images are %+v, %v, and %d assessments are wanted; want %+v and none", got, err, len(f.statusWanted), want)
		}
	})
}

func TestABlockedImageNamesItsFirstMachines(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "bad")
		f.cfg.BlocksRevision = func() uint64 { return 1 }
		for _, machine := range listNames("m", 9) {
			f.reportPods(machine, 0, newPod(appRepo+":v1", "bad", ""))
		}

		list, _, err := f.assess(t.Context())

		if len(list.Images) != 1 || list.Summary.Blocked != 1 || err != nil {
			t.Fatalf("the assessment is %+v, %v; want one blocked image", list, err)
		}
		if got, want := list.Images[0].Machines, listNames("m", maxNamedMachines); !slices.Equal(got, want) {
			t.Errorf("it runs on %v, want %v", got, want)
		}
	})
}
