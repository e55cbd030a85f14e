package bucket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	otherURL    = "{url: s3://two}"
	otherServer = "{url: s3://one, endpoint: 'http://other'}"
)

// copyObjects gives the other place the objects of ds.
func (f *serverFixture) copyObjects(ds ...digest.Digest) {
	for _, d := range ds {
		f.other.objects[d] = &fakeObject{content: f.server.objects[d].content}
	}
}

func (f *serverFixture) hasMoved() bool {
	return !isSameServer(f.current().Bucket, admin.Bucket{URL: "s3://one"})
}

// newMove returns a move to s3://two, which has this mesh's marker.
func (f *serverFixture) newMove() *move {
	to := f.newTarget(admin.Bucket{URL: "s3://two"})
	return &move{Service: f.Service, from: f.current(), to: to, hasMarker: true, missing: map[digest.Digest]int64{}}
}

func TestMoveCountsOnlyObjectsThatTheNewPlaceServes(t *testing.T) {
	const found, missing, unknown = "found", "missing", "unknown"
	runWithServers(t, "by a listing and by probes", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.other.objects[digest.FromString("foreign")] = &fakeObject{}
		refused := &fakeObject{content: digits, probeErr: errRefused}
		archived := &fakeObject{content: digits, probeErr: errRefused, isArchived: true}
		for _, row := range []struct {
			name                   string
			object                 *fakeObject
			isFaulty               bool
			wantListed, wantProbed string
			wantSample             bool
		}{
			{"a copy", &fakeObject{content: digits}, false, found, found, true},
			{"an expiring copy", &fakeObject{content: digits, expires: true}, false, found, found, true},
			{"no object", nil, false, missing, missing, false},
			{"a shorter one", &fakeObject{content: "0"}, false, missing, missing, false},
			{"one that is listed but gone", &fakeObject{content: digits, probeErr: fs.ErrNotExist}, false, missing, missing, true},
			{"a refused one", refused, false, unknown, unknown, true},
			{"an archived one", archived, false, missing, unknown, false},
			{"one that is archived at both places", archived, true, found, found, false},
			{"no object for a faulty one", nil, true, missing, missing, false},
		} {
			f.recordFault(d, fault{})
			if row.isFaulty {
				f.recordFault(d, fault{Cause: "archived"})
			}
			delete(f.other.objects, d)
			if row.object != nil {
				f.other.objects[d] = row.object
			}

			for isListed, want := range map[bool]string{true: row.wantListed, false: row.wantProbed} {
				m := f.newMove()
				if !isListed {
					m.comparedAt = 1 // only the first comparison lists
				}
				m.accepted = 1
				got := found
				if err := m.compareObjects(t.Context()); errors.Is(err, oci.ErrDenied) {
					got = unknown
				} else if maps.Equal(m.missing, map[digest.Digest]int64{d: 10}) {
					got = missing
				}

				requests := f.other.takeRequests()
				isProbed := strings.Contains(requests, "probe")
				if got != want || isProbed != (row.wantSample || !isListed) || m.expires != (row.object != nil && row.object.expires) {
					t.Errorf("%s (listing: %t) is %s after %q, expires: %t; want it %s", row.name, isListed, got, requests, m.expires, want)
				}
			}
		}

		f.other.listErr = errRefused
		f.copyObjects(d)
		if err := f.newMove().compareObjects(t.Context()); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("a listing that fails gives %v, want ErrDenied", err)
		}
	})
	runWithServers(t, "a listing spares all probes but one", func(t *testing.T, f *serverFixture) {
		f.copyObjects(f.addSaved("1"), f.addSaved("2"), f.addSaved("3"), f.addSaved(""))
		m := f.newMove()
		f.must(m.compareObjects(t.Context()))
		if len(f.other.requests) != 2 || m.saved != 4 {
			t.Errorf("%d blobs are compared with %q, want 4 with a listing and a probe", m.saved, f.other.requests)
		}

		f.other.requests = nil
		f.copyObjects(f.addSaved("later"))
		f.must(m.compareObjects(t.Context()))
		if got := f.other.takeRequests(); got != "probe 5" || m.saved != 5 {
			t.Errorf("%d blobs are compared with %q, want 5 with a probe of the new one", m.saved, got)
		}

		f.other.objects[digest.FromString("")].content = "not empty"
		if err := f.newMove().compareObjects(t.Context()); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("an object for the empty blob that has bytes gives %v, want ErrDenied", err)
		}
	})
	runWithServers(t, "an expiry in an earlier batch", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.copyObjects(d)
		m := f.newMove()
		m.expires = true
		f.must(m.compareObjects(t.Context()))
		if !m.expires {
			t.Error("a sound object has ended the expiry of another, want it kept")
		}
	})
	runWithServers(t, "a size that only a manifest claims", func(t *testing.T, f *serverFixture) {
		f.copyObjects(f.mark(f.addUnlinked(digits, 9)))
		m := f.newMove()
		m.accepted = 1
		if err := m.compareObjects(t.Context()); err != nil || len(m.missing) != 1 {
			t.Errorf("another size gives %v and %v, want a missing object", err, m.missing)
		}
	})
}

func TestMoveLooksForLastCopiesWithoutMarks(t *testing.T) {
	runWithServers(t, "once, and until the marks are complete", func(t *testing.T, f *serverFixture) {
		marked, unmarked := f.mark(f.addLastCopy("marked")), f.addLastCopy("unmarked")
		delete(f.server.objects, marked)
		delete(f.server.objects, f.addLastCopy("never saved"))
		f.addUnlinked("fetchable", 9)
		f.addBlob("unsaved")
		want := func(when string, index uint64, want map[digest.Digest]int64) {
			t.Helper()
			if got, err := f.newMove().listSavedSince(t.Context(), index); !maps.Equal(got, want) || err != nil {
				t.Errorf("%s: %v, %v; want %v", when, got, err, want)
			}
		}

		markedAt := f.lookUpBlob(marked).MarkedAt
		want("at first", 0, map[digest.Digest]int64{marked: 6, unmarked: -1})
		want("before the mark", markedAt-1, map[digest.Digest]int64{marked: 6})
		want("after the mark", markedAt, nil)

		f.other.objects[marked] = &fakeObject{content: "marked"}
		f.copyObjects(unmarked)
		if err := f.newMove().compareObjects(t.Context()); err != nil {
			t.Errorf("a listed object of an unknown size gives %v, want it found", err)
		}

		f.editRecord(completeMarks)
		want("with complete marks", 0, map[digest.Digest]int64{marked: 6})
	})
}

func TestMoveGivesUpOnlyAcceptedBlobs(t *testing.T) {
	for _, row := range []struct {
		name, section string
		copied        int
		accepted      int
		change        func(*serverFixture)
		want          error
		wantMarks     int
		wantWarning   string
	}{
		{name: "a whole copy", section: otherURL, copied: 2, wantMarks: 2},
		{name: "a negative number", section: otherURL, copied: 2, accepted: -1, wantMarks: 2},
		{name: "one is missing", section: otherURL, copied: 1, want: oci.ErrDenied, wantMarks: 2},
		{name: "one is accepted", section: otherURL, copied: 1, accepted: 1, wantMarks: 1, wantWarning: "1 of the mesh's 2 saved blobs (6 B), of which 1 is"},
		{name: "two are missing", section: otherServer, accepted: 1, want: oci.ErrDenied, wantMarks: 2},
		{name: "no marker", section: otherServer, copied: 2, accepted: 1, change: deleteOtherMarker, want: oci.ErrDenied, wantMarks: 2},
		{name: "an empty place", section: otherServer, accepted: 2, change: deleteOtherMarker, wantWarning: "(11 B), of which 1 is"},
		{name: "another mesh", section: otherURL, copied: 2, accepted: 2, change: changeOtherOwner, want: oci.ErrDenied, wantMarks: 2},
		{
			name: "a member sees no marker", section: otherURL, copied: 2, want: oci.ErrDenied, wantMarks: 2,
			change: func(f *serverFixture) { f.addMember("a", &memberReport{Marker: markerCheck{State: markerAbsent}}) },
		},
	} {
		runWithServers(t, row.name, func(t *testing.T, f *serverFixture) {
			ds := []digest.Digest{f.addSaved("first"), f.addSaved("second")}
			f.held[ds[0]] = []string{f.cfg.ID}
			f.copyObjects(ds[:row.copied]...)
			if row.change != nil {
				row.change(f)
			}

			warnings, err := f.applyWith(row.section, settings.ApplyOptions{AcceptedMissing: row.accepted})

			if !errors.Is(err, row.want) || f.hasMoved() != (row.want == nil) {
				t.Errorf("got %v, moved: %t; want %v", err, f.hasMoved(), row.want)
			}
			if !strings.Contains(warnings, row.wantWarning) || (warnings == "") != (row.wantWarning == "") {
				t.Errorf("the warnings are %q, want %q", warnings, row.wantWarning)
			}
			if text := fmt.Sprint(warnings, err); strings.Contains(text, "has no file") != (f.other.markerErr != nil) {
				t.Errorf("the answer is %q, want it to name the marker only if that is missing", text)
			}
			if f.Has(ds[0]) != (row.wantMarks > 0) || f.Has(ds[1]) != (row.wantMarks > 1) {
				t.Errorf("marked: %t and %t, want the first %d", f.Has(ds[0]), f.Has(ds[1]), row.wantMarks)
			}
			if err := f.readRecord().checkNotExcluded(); err != nil {
				t.Errorf("afterwards a save gets %v, want it allowed", err)
			}
		})
	}
}

func deleteOtherMarker(f *serverFixture) { f.other.markerErr = fs.ErrNotExist }
func changeOtherOwner(f *serverFixture)  { f.other.owner = "another mesh" }

func TestMoveLosesNothingThatIsSavedMeanwhile(t *testing.T) {
	for name, isCopied := range map[string]bool{"the copy has it": true, "the copy lacks it": false} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			late := f.addBlob("late")
			f.copyObjects(f.addSaved("first"))
			if isCopied {
				f.copyObjects(late)
			}
			running := f.begin("s2")
			var beginErr error
			duringLastComparison := func() {
				_, beginErr = f.BeginSave(t.Context(), admin.BucketSaveStart{URL: "s3://one", Snapshot: "s3"})
			}
			duringSample := func() {
				f.sendStep(admin.BucketSaveStep{ID: running.ID, Verified: []digest.Digest{late}})
				f.other.onRequest = duringLastComparison
			}
			f.other.onRequest = func() { f.other.onRequest = duringSample } // the first request is the listing

			err := f.apply(otherURL)

			if (err == nil) != isCopied || f.hasMoved() != isCopied || !f.Has(late) {
				t.Errorf("got %v, moved: %t, marked: %t; want a move only with the blob, and its mark", err, f.hasMoved(), f.Has(late))
			}
			stepErr := f.ContinueSave(t.Context(), admin.BucketSaveStep{ID: running.ID})
			if !errors.Is(beginErr, oci.ErrConflict) || !errors.Is(stepErr, oci.ErrConflict) {
				t.Errorf("a save during the last comparison gets %v, and the earlier one %v; want conflicts", beginErr, stepErr)
			}
			if err := f.readRecord().checkNotExcluded(); err != nil {
				t.Errorf("afterwards a save gets %v, want it allowed", err)
			}
		})
	}
}

func TestDryRunOfAMoveLeavesTheSaverAlone(t *testing.T) {
	for name, isOption := range map[string]bool{"by its option": true, "by its context": false} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			f.copyObjects(f.addSaved("first"))
			late, running := f.addBlob("late"), f.begin("s2")
			f.other.onRequest = func() { f.sendStep(admin.BucketSaveStep{ID: running.ID, Verified: []digest.Digest{late}}) }

			document := settings.Document{Store: f.cfg.Settings, Sections: []settings.Section{f.Section()}}
			_, _, err := document.Apply(oci.WithDryRun(t.Context(), !isOption), []byte("bucket: "+otherURL), settings.ApplyOptions{DryRun: isOption})

			stepErr := f.ContinueSave(t.Context(), admin.BucketSaveStep{ID: running.ID})
			if err != nil || stepErr != nil || f.hasMoved() {
				t.Errorf("got %v, moved: %t, and the running save gets %v; want one comparison and no change", err, f.hasMoved(), stepErr)
			}
		})
	}
}

func TestMoveForgetsWhatHeldOnlyForTheOldPlace(t *testing.T) {
	savedAt := time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, row := range map[string]struct {
		wasAnnounced, expires bool
		unknownSnapshots      int
		hasLastSnapshot       bool
		wantMovedAfter        string
	}{
		"a plain copy":             {wantMovedAfter: "s2"},
		"an expiry at the old one": {wasAnnounced: true, wantMovedAfter: "s2"},
		"an expiry at the new one": {expires: true, wantMovedAfter: "s2"},
		"a whole copy":             {hasLastSnapshot: true, wantMovedAfter: "s2"},
		"an unknown snapshot":      {unknownSnapshots: 1},
	} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			d := f.addSaved("first")
			f.begin("s2", "s1")
			f.editRecord(func(r *saveRecord) {
				r.SavedAt = savedAt
				r.UnknownSnapshots = row.unknownSnapshots
				r.Lifecycle = admin.BucketLifecycle{IsAnnounced: row.wasAnnounced, Rules: admin.BucketRules{State: admin.BucketRulesHarmless}}
				r.HarmlessRules = []string{"old"}
			})
			f.other.objects[d] = &fakeObject{content: "first", expires: row.expires}
			f.other.snapshot = "s1"
			f.other.snapshotAt = savedAt.Add(-time.Hour)
			wantSavedAt := f.other.snapshotAt
			if row.hasLastSnapshot {
				f.other.snapshot = "s2"
				wantSavedAt = savedAt
			}

			warnings, err := f.applyWith(otherURL, settings.ApplyOptions{})
			f.must(err)

			got := f.readRecord()
			if got.Lifecycle.Rules.State != admin.BucketRulesUnknown || got.HarmlessRules != nil || !got.SavedAt.Equal(wantSavedAt) {
				t.Errorf("the record is %+v, want unknown rules and a last save at %v", got, wantSavedAt)
			}
			if got.Lifecycle.IsAnnounced != (row.wasAnnounced || row.expires) || got.MovedAfter != row.wantMovedAfter || (warnings != "") != row.expires {
				t.Errorf("the record is %+v with the warnings %q, want it to follow %+v", got, warnings, row)
			}
		})
	}
}

func TestCommittedMoveRemovesFalseMarks(t *testing.T) {
	runWithServers(t, "after its client has left", func(t *testing.T, f *serverFixture) {
		d := f.addSaved("first")
		m := f.newMove()
		m.missing[d] = 5
		ended, cancel := context.WithCancel(t.Context())
		cancel()

		if err := m.finish(ended); err != nil || f.Has(d) {
			t.Errorf("finishing gives %v, and keeps the missing object's mark: %t; want it removed", err, f.Has(d))
		}
	})
}

func TestMovedBucketIsAsRecentAsItsCopy(t *testing.T) {
	savedAt := time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)
	earlier, later := savedAt.Add(-time.Hour), savedAt.Add(time.Hour)
	list := func(name string, madeAt time.Time) *target {
		return &target{reader: &fakeServer{snapshot: name, snapshotAt: madeAt}}
	}
	for _, row := range []struct {
		name string
		move move
		want time.Time
	}{
		{"no snapshot", move{to: list("", time.Time{}), hasMarker: true}, time.Time{}},
		{"no marker", move{to: &target{}}, time.Time{}},
		{"a missing blob", move{to: &target{}, hasMarker: true, missing: map[digest.Digest]int64{"": 1}}, time.Time{}},
		{"the last snapshot", move{to: list("s2", earlier), hasMarker: true}, savedAt},
		{"an older snapshot", move{to: list("s1", earlier), hasMarker: true}, earlier},
		{"a newer snapshot", move{to: list("s3", later), hasMarker: true}, savedAt},
	} {
		if got := row.move.findLastSave(t.Context(), "s2", savedAt); !got.Equal(row.want) {
			t.Errorf("with %s, the last save is that of %v, want %v", row.name, got, row.want)
		}
	}
}

func TestMeshWhoseDisksSufficeMayStartOver(t *testing.T) {
	const target = "{url: s3://two, zones: []}"
	for _, row := range []struct {
		name, section string
		change        func(*serverFixture)
		want          error
		wantMarks     []bool
	}{
		{"a partial copy", target, func(*serverFixture) {}, nil, []bool{true, false}},
		{"an empty folder", target, deleteOtherMarker, nil, []bool{false, false}},
		{"another mesh's folder", target, changeOtherOwner, oci.ErrDenied, []bool{true, true}},
		{"a disk lacks a blob", target, func(f *serverFixture) { delete(f.held, digest.FromString("first")) }, oci.ErrDenied, []bool{true, true}},
		{"a zone that is still relieved", target, func(f *serverFixture) { f.must(f.apply("{url: s3://one}")) }, oci.ErrDenied, []bool{true, true}},
		{"the same URL", "{url: s3://one, endpoint: 'http://other', zones: []}", func(*serverFixture) {}, oci.ErrDenied, []bool{true, true}},
	} {
		runWithServers(t, row.name, func(t *testing.T, f *serverFixture) {
			first, second := f.addSaved("first"), f.addSaved("second")
			f.held[first] = []string{f.cfg.ID}
			f.held[second] = []string{f.cfg.ID}
			f.copyObjects(first)
			f.must(f.apply("{url: s3://one, zones: []}"))
			row.change(f)
			key := f.current().settingID

			err := f.apply(row.section)
			if hasNewKey := f.current().settingID != key; hasNewKey == row.wantMarks[0] {
				t.Errorf("the setting has a new key: %t, want one only if no mark stays", hasNewKey)
			}
			if marks := []bool{f.Has(first), f.Has(second)}; !errors.Is(err, row.want) || f.hasMoved() != (row.want == nil) || !slices.Equal(marks, row.wantMarks) {
				t.Errorf("got %v with the marks %v, moved: %t; want %v with %v", err, marks, f.hasMoved(), row.want, row.wantMarks)
			}
		})
	}
	runWithServers(t, "but moves to a whole copy after one comparison", func(t *testing.T, f *serverFixture) {
		d := f.addSaved("first")
		f.held[d] = []string{f.cfg.ID}
		f.copyObjects(d)
		f.must(f.apply("{url: s3://one, zones: []}"))

		f.must(f.apply(target))

		if got := f.other.takeRequests(); got != "list, probe 5" || !f.Has(d) {
			t.Errorf("the move has sent %q, and kept the mark: %t; want a listing, one probe and the mark", got, f.Has(d))
		}
	})
	runWithServers(t, "at the URL that it has moved away from", func(t *testing.T, f *serverFixture) {
		d := f.addSaved("first")
		f.held[d] = []string{f.cfg.ID}
		f.copyObjects(d)
		f.must(f.apply(target))
		f.server.markerErr = fs.ErrNotExist

		if err := f.apply("{url: s3://one, zones: []}"); err != nil || f.hasMoved() || f.Has(d) {
			t.Errorf("got %v, marked: %t; want the empty folder without marks", err, f.Has(d))
		}
	})
}

func TestOnlyAnUnusedBucketIsReplacedWithoutAMove(t *testing.T) {
	for _, row := range []struct {
		name, section string
		change        func(*serverFixture)
		want          error
		wantNewKey    bool
	}{
		{"another URL", otherURL, deleteOtherMarker, nil, true},
		{"another server", otherServer, deleteOtherMarker, nil, false},
		{"another mesh's server", otherServer, changeOtherOwner, oci.ErrDenied, false},
		{"another mesh's URL", otherURL, changeOtherOwner, oci.ErrDenied, false},
		{"after a take-over", otherURL, func(f *serverFixture) { f.editRecord(func(r *saveRecord) { r.SavedAt = time.Now() }) }, nil, false},
		{"after a save has begun", otherURL, func(f *serverFixture) { f.begin("s1") }, nil, false},
	} {
		runWithServers(t, row.name, func(t *testing.T, f *serverFixture) {
			row.change(f)
			key := f.current().settingID

			err := f.apply(row.section)
			if hasNewKey := f.current().settingID != key; !errors.Is(err, row.want) || f.hasMoved() != (row.want == nil) || hasNewKey != row.wantNewKey {
				t.Errorf("got %v, moved: %t, new key: %t; want %v and %t", err, f.hasMoved(), hasNewKey, row.want, row.wantNewKey)
			}
		})
	}
}

func TestMeshOfSeveralZonesLeavesWithAnEmptySection(t *testing.T) {
	runWithServers(t, "that names no zones", func(t *testing.T, f *serverFixture) {
		f.must(f.apply("{url: s3://one, zones: []}"))
		f.addMember("b", &memberReport{})
		if err := f.apply("{}"); err != nil || f.IsConfigured() {
			t.Errorf("leaving gives %v, want a mesh without a bucket", err)
		}
	})
}

func TestChangedSectionIsCheckedAndAnnounced(t *testing.T) {
	runWithServers(t, "and an equal one is not", func(t *testing.T, f *serverFixture) {
		f.addSaved("first")
		f.addMember("a", &memberReport{Marker: markerCheck{State: markerOwn}})
		for _, step := range []struct {
			section               string
			isUnattended          bool
			want                  error
			wantNews, wantWarning bool
		}{
			{section: "{url: s3://one}"},
			{section: "{url: s3://one, zones: [later]}", want: oci.ErrUnsupported},
			{section: "{url: s3://one, zones: [later]}", isUnattended: true, wantNews: true, wantWarning: true},
			{section: "{url: s3://one, zones: [a, later], outlastsZones: true}", wantNews: true},
			{section: "{url: s3://one, zones: []}", wantNews: true, wantWarning: true},
			{section: "{}", want: oci.ErrDenied},
		} {
			f.clearEvents()
			warnings, err := f.applyWith(step.section, settings.ApplyOptions{IsUnattended: step.isUnattended})
			if !errors.Is(err, step.want) || f.hasOtherHeardNews() != step.wantNews || (warnings != "") != step.wantWarning || len(f.server.requests) > 0 {
				t.Errorf("got %v and %q after %q, and the member heard %+v; want %+v and no request", err, warnings, f.server.requests, f.otherHeard, step)
			}
		}
	})
}

func TestNodeWithoutAReaderFailsEveryRequest(t *testing.T) {
	runWithServers(t, "with the reason", func(t *testing.T, f *serverFixture) {
		reader := f.newTarget(admin.Bucket{}).reader
		d := digest.FromString(digits)

		failures := map[string]error{"a listing": reader.ListBlobs(t.Context(), nil)}
		_, _, failures["the marker"] = reader.ReadOwner(t.Context())
		_, _, failures["a probe"] = reader.ProbeBlob(t.Context(), d, 1)
		_, _, failures["a probe with rules"] = reader.ProbeBlobIgnoring(t.Context(), d, 1, nil)
		_, _, failures["a snapshot"] = reader.FindNewestSnapshot(t.Context())
		_, _, failures["a read"] = reader.OpenBlob(t.Context(), d, 0)

		for request, err := range failures {
			if !errors.Is(err, errRefused) {
				t.Errorf("%s gives %v, want the error of NewReader", request, err)
			}
		}
	})
}
