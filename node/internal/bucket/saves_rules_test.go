package bucket

import (
	"errors"
	"fmt"
	"io/fs"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestSaverLearnsWhichObjectsItCanReplace(t *testing.T) {
	runWithServers(t, "from the recorded faults", func(t *testing.T, f *serverFixture) {
		f.addBlob("unsaved")
		var want []admin.BucketBlob
		for content, row := range map[string]struct {
			fault  fault
			isHeld bool
			want   admin.BucketBlob
		}{
			"sound":    {fault{}, true, admin.BucketBlob{}},
			"expiring": {fault{Cause: "expires", Expires: true}, true, admin.BucketBlob{}},
			"held":     {fault{Cause: "cut"}, true, admin.BucketBlob{Fault: "cut", IsReplaceable: true}},
			"evicted":  {fault{Cause: "cut"}, false, admin.BucketBlob{Fault: "cut"}},
		} {
			d := f.addSaved(content)
			if row.isHeld {
				f.held[d] = []string{f.cfg.ID}
			}
			f.recordFault(d, row.fault)
			row.want.Digest = d
			row.want.Size = int64(len(content))
			want = append(want, row.want)
		}
		slices.SortFunc(want, func(a, b admin.BucketBlob) int { return strings.Compare(string(a.Digest), string(b.Digest)) })

		for after, want := range map[digest.Digest][]admin.BucketBlob{"": want, want[0].Digest: want[1:]} {
			if list, err := f.ListBlobs(t.Context(), after); !slices.Equal(list.Blobs, want) || list.More || err != nil {
				t.Errorf("after %q: %+v, %v; want %+v", after, list, err, want)
			}
		}
		if got := f.countReplaceable(t.Context(), f.current()); got != 1 {
			t.Errorf("%d objects count as replaceable, want the recorded one that a disk has", got)
		}
	})
	runWithServers(t, "a search is repeated only after a change or a while", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.locateErr = errRefused
		if _, err := f.ListBlobs(t.Context(), ""); err != nil {
			t.Errorf("without faults the list fails with %v, want no search", err)
		}
		f.recordFault(d, fault{Cause: "cut"})
		if _, err := f.ListBlobs(t.Context(), ""); !errors.Is(err, errRefused) {
			t.Errorf("with a fault the list ends with %v, want the error of the search", err)
		}

		var got []int64
		for _, change := range []func(){
			func() {},
			func() { f.held[d] = []string{f.cfg.ID} },
			func() { f.addBlob("another") },
			func() { f.held[d] = nil },
			func() { time.Sleep(replaceableTTL) },
		} {
			change()
			got = append(got, f.countReplaceable(t.Context(), f.current()))
		}
		if want := []int64{0, 0, 1, 1, 0}; !slices.Equal(got, want) {
			t.Errorf("the counts are %v, want %v", got, want)
		}
	})
	runFixture(t, "no bucket", func(t *testing.T, f *fixture) {
		if list, err := f.ListBlobs(t.Context(), ""); list.Blobs == nil || len(list.Blobs) > 0 || err != nil {
			t.Errorf("got %#v, %v; want an empty list", list, err)
		}

		f.must(f.catalog.Close())
		if _, err := f.ListBlobs(t.Context(), ""); err == nil {
			t.Error("metadata that no leader confirms gives a list, want an error")
		}
	})
}

func TestSaveBeginsOnlyAtTheMeshsPlaceAndInItsTurn(t *testing.T) {
	runWithServers(t, "one after another", func(t *testing.T, f *serverFixture) {
		var last admin.BucketSave
		begin := func(what string, start admin.BucketSaveStart, want error) {
			t.Helper()
			start.URL = "s3://one"
			start.Snapshot = "s"
			save, err := f.BeginSave(t.Context(), start)
			if !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", what, err, want)
			}
			if err == nil {
				last = save
			}
		}
		plain, exclusive := admin.BucketSaveStart{}, admin.BucketSaveStart{IsExclusive: true}

		begin("at another server", admin.BucketSaveStart{Endpoint: new("http://other")}, oci.ErrConflict)
		begin("at the same server", admin.BucketSaveStart{Endpoint: new("")}, nil)
		f.sendStep(admin.BucketSaveStep{ID: last.ID})
		begin("after a step of a plain save", exclusive, nil)
		begin("beside an exclusive save", plain, oci.ErrConflict)

		time.Sleep(admin.BucketExclusionTTL - time.Second)
		f.sendStep(admin.BucketSaveStep{ID: last.ID})
		time.Sleep(admin.BucketExclusionTTL - time.Second)
		begin("soon after its last step", plain, oci.ErrConflict)
		time.Sleep(time.Second)
		begin("after it has fallen silent", plain, nil)
		f.sendStep(admin.BucketSaveStep{ID: last.ID})
		begin("after a step of its successor", exclusive, nil)
		f.sendStep(admin.BucketSaveStep{ID: last.ID, End: &admin.BucketSaveEnd{}})
		begin("after its end", plain, nil)

		f.editRecord(func(r *saveRecord) { r.ExclusiveAt = time.Now().Add(time.Hour) })
		begin("after a step by a wrong clock", plain, nil)
	})
}

func TestSingleSaveKeepsTheIntervalOfAWatcher(t *testing.T) {
	for _, row := range []struct {
		hasWatcher, isSingle bool
		want                 int64
	}{{false, true, 5}, {true, false, 5}, {true, true, 60}} {
		runWithServers(t, fmt.Sprint(row), func(t *testing.T, f *serverFixture) {
			f.editRecord(func(r *saveRecord) { r.IntervalSeconds = 60 })
			if row.hasWatcher {
				f.room.readyPoll.record()
			}

			_, err := f.BeginSave(t.Context(), admin.BucketSaveStart{URL: "s3://one", Snapshot: "s", IsSingle: row.isSingle, IntervalSeconds: 5})
			if got := f.readRecord().IntervalSeconds; got != row.want || err != nil {
				t.Errorf("the interval is %d, %v; want %d", got, err, row.want)
			}
		})
	}
}

func TestCopyHasOnlyItsOlderSnapshotsAdopted(t *testing.T) {
	runWithServers(t, "and only by the first save", func(t *testing.T, f *serverFixture) {
		f.editRecord(func(r *saveRecord) { r.MovedAfter = "s3" })
		for _, step := range []struct {
			name         string
			listed, want []string
			wantUnknown  int
		}{
			{"s5", []string{"s4", "s2", "s3"}, []string{"s2", "s5"}, 2},
			{"s6", []string{"s5", "s1"}, []string{"s5", "s6"}, 1},
		} {
			save := f.begin(step.name, step.listed...)
			known, record, err := f.readSaves()
			if !slices.Equal(known, step.want) || record.UnknownSnapshots != step.wantUnknown || save.PruningHeld == "" || err != nil {
				t.Errorf("%s knows %v and not %d others, held: %q, %v; want %v, %d and no pruning", step.name, known, record.UnknownSnapshots, save.PruningHeld, err, step.want, step.wantUnknown)
			}
		}
	})
}

func TestMembersHearOfAFirstSaveAndOfEachEnd(t *testing.T) {
	runWithServers(t, "and the saver of the known rules", func(t *testing.T, f *serverFixture) {
		f.addMember("a", &memberReport{})
		wantNews := func(what string, want bool) {
			t.Helper()
			if f.hasOtherHeardNews() != want {
				t.Errorf("after %s, the member heard %+v, want news: %t", what, f.otherHeard, want)
			}
			f.clearEvents()
		}

		save := f.begin("s1")
		wantNews("the first begin", true)
		f.sendStep(admin.BucketSaveStep{ID: save.ID, Lifecycle: &admin.BucketLifecycle{Rule: "monthly"}, HarmlessRules: []string{"a", "b"}})
		wantNews("a step", false)
		f.sendStep(admin.BucketSaveStep{ID: save.ID, End: &admin.BucketSaveEnd{SavedAt: save.BeganAt}})
		wantNews("the end", true)
		save = f.begin("s2")
		wantNews("the second begin", false)

		if save.LifecycleRule != "monthly" || save.HarmlessRules != "a\nb" {
			t.Errorf("the save begins with %+v, want the recorded rules", save)
		}
	})
}

func TestStepIsLimitedByAllOfItsBlobs(t *testing.T) {
	runWithServers(t, "of every kind", func(t *testing.T, f *serverFixture) {
		d := f.addBlob(digits)
		step := admin.BucketSaveStep{Verified: slices.Repeat([]digest.Digest{d}, admin.MaxBucketBlobs-1), Unreadable: map[digest.Digest]string{d: "cut"}}
		f.sendStep(step)
		step.Suspects = []digest.Digest{d}
		if err := f.ContinueSave(t.Context(), step); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("a step with one blob too many gives %v, want ErrUnsupported", err)
		}
	})
}

func TestSaversWordReplacesOnlyALesserFault(t *testing.T) {
	runWithServers(t, "of a marked blob", func(t *testing.T, f *serverFixture) {
		cut, damaged, unmarked := f.addSaved("cut"), f.addSaved("damaged"), f.addBlob("unmarked")
		proof := newFault(errDamaged, checkContent, 0)
		f.recordFault(cut, fault{Cause: "cut", Check: checkRange})
		f.recordFault(damaged, proof)
		f.clearEvents()

		f.sendStep(admin.BucketSaveStep{Unreadable: map[digest.Digest]string{cut: "its cause", damaged: "its cause", unmarked: "its cause"}})

		if got := f.recordedFault(cut); !got.isFromSaver() || got.Check != checkContent || !strings.Contains(got.Cause, "its cause") || !f.takeCheckDue() {
			t.Errorf("the lesser fault has become %+v, want the saver's, and an examination", got)
		}
		if suspects := f.current().suspects.listFaults(); f.recordedFault(damaged) != proof || len(suspects) != 1 {
			t.Errorf("the proof has become %+v, and the suspects are %v; want only the lesser fault changed", f.recordedFault(damaged), suspects)
		}
	})
}

func TestKnownRuleStaysUntilItsPlaceIsReadAgain(t *testing.T) {
	runWithServers(t, "or the place changes", func(t *testing.T, f *serverFixture) {
		harmless := admin.BucketRules{State: admin.BucketRulesHarmless, Reason: "read"}
		f.begin("s1")
		for _, step := range []struct {
			name, section string
			found, want   admin.BucketLifecycle
		}{
			{"a rule", "{url: s3://one}", admin.BucketLifecycle{AreRulesKnown: true, Rule: "a"}, admin.BucketLifecycle{Rule: "a"}},
			{"unread rules", "{url: s3://one}", admin.BucketLifecycle{IsAnnounced: true}, admin.BucketLifecycle{Rule: "a", IsAnnounced: true}},
			{"no rule", "{url: s3://one}", admin.BucketLifecycle{AreRulesKnown: true, Rules: harmless}, admin.BucketLifecycle{Rules: harmless}},
			{"another rule", "{url: s3://one}", admin.BucketLifecycle{AreRulesKnown: true, Rule: "b"}, admin.BucketLifecycle{Rule: "b"}},
			{"another server", otherServer, admin.BucketLifecycle{}, admin.BucketLifecycle{}},
		} {
			f.must(f.apply(step.section))
			f.sendStep(admin.BucketSaveStep{ID: f.begin("s1").ID, Lifecycle: &step.found})
			if got := f.readRecord().Lifecycle; got != step.want {
				t.Errorf("after %s, the mesh knows %+v, want %+v", step.name, got, step.want)
			}
		}
	})
}

func TestRecordOfTheSaves(t *testing.T) {
	runWithServers(t, "changes only with what a step reports", func(t *testing.T, f *serverFixture) {
		save := f.begin("s1")
		if encoded, err := f.encodeResult(f.current(), admin.BucketSaveStep{}); encoded != nil || err != nil {
			t.Errorf("a step without news writes %s, %v; want nothing", encoded, err)
		}

		for _, step := range []struct{ reported, want bool }{{false, false}, {true, true}, {false, true}} {
			f.sendStep(admin.BucketSaveStep{ID: save.ID, End: &admin.BucketSaveEnd{HasMarkedUnlinked: step.reported}})
			if got := f.readRecord(); got.HasMarkedUnlinked != step.want || !got.PrunedAt.IsZero() {
				t.Errorf("after a save that marked unlinked blobs: %t, the record is %+v, want %t and no pruning", step.reported, got, step.want)
			}
		}

		failure := strings.Repeat("x", maxFailureLength)
		f.sendStep(admin.BucketSaveStep{ID: save.ID, End: &admin.BucketSaveEnd{Failure: failure}})
		if got := f.readRecord().Failure; got != failure {
			t.Errorf("a failure that fits is recorded with %d bytes, want all %d", len(got), len(failure))
		}
	})
	runWithServers(t, "notes a loss once", func(t *testing.T, f *serverFixture) {
		f.begin("s1")
		if err := f.noteLoss(oci.WithDryRun(t.Context(), true), f.current()); err == nil {
			t.Error("a loss that cannot be written counts as noted, want an error")
		}

		f.must(f.noteLoss(t.Context(), f.current()))
		before := f.catalog.Applied()
		if err := f.noteLoss(t.Context(), f.current()); err != nil || f.catalog.Applied() != before {
			t.Errorf("a second loss gives %v and %d log entries, want none", err, f.catalog.Applied()-before)
		}
	})

	const quotesAndComma = 3
	fitting := []string{"a", strings.Repeat("b", maxHarmlessSize-2*quotesAndComma-1)}
	for want, names := range map[int][]string{2: fitting, 1: {"aa", fitting[1]}} {
		if got := limitRuleNames(names); !slices.Equal(got, names[:want]) {
			t.Errorf("after %q, %d names fit, want %d", names[0], len(got), want)
		}
	}
}

func TestOnlyARecordThatIsTooLargeHasItsFailureShortened(t *testing.T) {
	var record saveRecord
	record.Failure = "x"
	small, _ := record.encode()

	for excess := range 2 {
		record.Failure = strings.Repeat("x", 1+maxRecordSize-len(small)+excess)

		encoded, err := record.encode()

		isWhole := strings.Contains(string(encoded), record.Failure)
		if err != nil || isWhole != (excess == 0) || !strings.Contains(string(encoded), "xxx") {
			t.Errorf("a record %d bytes above the limit has %d bytes, %v; want it whole if it fits, or else the start of its failure", excess, len(encoded), err)
		}
	}
}

func TestTakeOverAdoptsWhatTheOldMeshKnew(t *testing.T) {
	runWithServers(t, "of its objects", func(t *testing.T, old *serverFixture) {
		unreadable, unlinked := old.addSaved("unreadable"), old.mark(old.addLastCopy("unlinked"))
		backup, err := old.catalog.Backup(t.Context())
		old.must(err)
		defer backup.Close()

		f := newServerFixture(t)
		f.addMember("a", &memberReport{Marker: markerCheck{State: markerOwn}})
		req := admin.BucketTakeOver{
			Bucket:     admin.Bucket{URL: "s3://one/"},
			SavedAt:    time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC),
			Unlinked:   []digest.Digest{unlinked},
			Unreadable: map[digest.Digest]string{unreadable: "cut"},
		}
		f.must(f.TakeOver(t.Context(), backup, time.Now(), req))

		if !f.Has(unlinked) || !f.recordedFault(unreadable).isFromSaver() || !f.readRecord().SavedAt.Equal(req.SavedAt) || !f.hasOtherHeardNews() {
			t.Errorf("marked: %t, fault: %+v, record: %+v; want all that the request says, and news for the member", f.Has(unlinked), f.recordedFault(unreadable), f.readRecord())
		}
		want := admin.Bucket{URL: "s3://one", Zones: []string{"a"}}
		if got := f.current(); !reflect.DeepEqual(got.Bucket, want) || got.settingID != deriveSettingID(want) {
			t.Errorf("the bucket is %+v under %q, want %+v under the key that older members derive", got.Bucket, got.settingID, want)
		}
	})
	runFixture(t, "only with a valid section", func(t *testing.T, f *fixture) {
		for _, spec := range []admin.Bucket{{}, {URL: "https://one"}, {URL: "s3://one", Zones: []string{"unknown"}}} {
			if _, err := f.CheckTakeOver(t.Context(), spec); !errors.Is(err, oci.ErrUnsupported) {
				t.Errorf("%+v gives %v, want ErrUnsupported", spec, err)
			}
		}
	})
}

func TestFullDiskWaitsOnlyForASaveThatCanHelp(t *testing.T) {
	announce := func(f *serverFixture) { f.recordFault(f.addSaved(digits), fault{Cause: "expires", Expires: true}) }
	texts := map[string]string{}
	for _, row := range []struct {
		name     string
		saver    admin.BucketSaverState
		change   func(*serverFixture)
		wantWait bool
	}{
		{"a ready saver", admin.BucketSaverReady, func(*serverFixture) {}, true},
		{"a first save", admin.BucketSaverReady, func(f *serverFixture) { f.noticeMarker(fs.ErrNotExist) }, true},
		{"an unchecked expiry", admin.BucketSaverReady, announce, true},
		{"an outage", admin.BucketSaverReady, func(f *serverFixture) { f.noticeMarker(errRefused) }, false},
		{"a rule", admin.BucketSaverReady, func(f *serverFixture) { f.editRecord(func(r *saveRecord) { r.Lifecycle.Rule = "x" }) }, false},
		{"a failing saver", admin.BucketSaverFailing, func(*serverFixture) {}, false},
		{"no saver", "", func(*serverFixture) {}, false},
	} {
		simnet.Run(t, func(t *testing.T) {
			f := newServerFixture(t)
			f.must(f.apply("{url: s3://one}"))
			f.addMember("a", &memberReport{Saver: row.saver})
			row.change(f)

			obstacle := f.findObstacle(t.Context(), f.current())
			if (obstacle == "") != row.wantWait || (obstacle != "" && texts[obstacle] != "") {
				t.Errorf("%s gives %q, want a wait: %t, or else a reason of its own", row.name, obstacle, row.wantWait)
			}
			if strings.Contains(obstacle, "fail") != (row.saver == admin.BucketSaverFailing) {
				t.Errorf("%s gives %q, want failed saves named only for a failing saver", row.name, obstacle)
			}
			texts[obstacle] = row.name
		})
	}
}
