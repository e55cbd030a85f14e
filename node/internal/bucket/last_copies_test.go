package bucket

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestNoErrorGivesUpALastCopy(t *testing.T) {
	runWithServers(t, "of the metadata", func(t *testing.T, f *serverFixture) {
		linked, last, fetchable := f.addBlob("linked"), f.addLastCopy("last"), f.addUnlinked("fetchable", 9)
		f.lastCopies[linked] = true
		if f.isLastCopy(linked) || !f.isLastCopy(last) || f.isLastCopy(fetchable) {
			t.Error("want only the unlinked blob without an upstream to be a last copy")
		}

		f.cfg.FindLastCopies = func([]digest.Digest) ([]bool, error) { return nil, errRefused }
		if !f.isLastCopy(fetchable) {
			t.Error("after an error an unlinked blob is no last copy, want it kept")
		}
	})
}

func TestObjectWithoutAMarkIsSoughtUntilTheMarksAreComplete(t *testing.T) {
	for name, row := range map[string]struct {
		change                  func(*serverFixture, digest.Digest)
		wantExists, wantErr     bool
		wantMayHave, wantNoRead bool
	}{
		"it exists":        {change: func(*serverFixture, digest.Digest) {}, wantExists: true, wantMayHave: true},
		"it does not":      {change: func(f *serverFixture, d digest.Digest) { delete(f.server.objects, d) }},
		"it is refused":    {change: func(f *serverFixture, d digest.Digest) { f.server.objects[d].probeErr = errRefused }, wantErr: true, wantMayHave: true},
		"in an outage":     {change: func(f *serverFixture, _ digest.Digest) { f.noticeMarker(errRefused) }, wantErr: true, wantMayHave: true, wantNoRead: true},
		"all are complete": {change: func(f *serverFixture, _ digest.Digest) { f.editRecord(completeMarks) }, wantNoRead: true},
	} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			d := f.addLastCopy("last")
			if exists, err := f.hasUnmarkedObject(t.Context(), f.current(), d); exists || err != nil || len(f.server.requests) > 0 {
				t.Errorf("before any save: %t, %v after %q; want no object and no request", exists, err, f.server.requests)
			}
			f.begin("s1")
			row.change(f, d)

			exists, err := f.hasUnmarkedObject(t.Context(), f.current(), d)
			wantRequests := "probe 1"
			if row.wantNoRead {
				wantRequests = ""
			}
			if got := f.server.takeRequests(); exists != row.wantExists || (err != nil) != row.wantErr || got != wantRequests {
				t.Errorf("got %t, %v after %q; want %t, an error: %t, after %q", exists, err, got, row.wantExists, row.wantErr, wantRequests)
			}
			if mayHave, _ := f.FindUnlinked(t.Context(), []digest.Digest{d}); mayHave[0] != row.wantMayHave || f.MayHave(t.Context(), d) != row.wantMayHave {
				t.Errorf("a backup hears %t, and a pull %t; want %t", mayHave[0], f.MayHave(t.Context(), d), row.wantMayHave)
			}
		})
	}
}

func TestBackupLearnsWhichUnlinkedBlobsAreSavedOrLost(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newServerFixture(t)
		ds := []digest.Digest{f.addLastCopy("saved"), f.addLastCopy("lost"), f.addLastCopy("unsaved")}
		want := func(when string, isConfigured bool, wantMayHave, wantLost []bool) {
			t.Helper()
			mayHave, isLost := f.FindUnlinked(t.Context(), ds)
			if f.IsConfigured() != isConfigured || !slices.Equal(mayHave, wantMayHave) || !slices.Equal(isLost, wantLost) {
				t.Errorf("%s: may have %v, lost %v; want %v and %v", when, mayHave, isLost, wantMayHave, wantLost)
			}
		}
		want("without a bucket", false, make([]bool, 3), make([]bool, 3))
		if evicted, err := f.listEvictedLastCopies(t.Context(), nil); evicted != nil || err != nil {
			t.Errorf("without a bucket, %v are evicted, %v; want none", evicted, err)
		}
		f.ReturnLastCopies(t.Context())

		f.must(f.apply("{url: s3://one}"))
		f.mark(ds[0])
		f.recordFault(f.mark(ds[1]), newFault(fs.ErrNotExist, checkLastByte, 0))
		f.editRecord(completeMarks)
		want("after a save", true, []bool{true, true, false}, []bool{false, true, false})
	})
}

// sortDigests returns ds in order.
func sortDigests(ds ...digest.Digest) []digest.Digest { return slices.Sorted(slices.Values(ds)) }

func TestWhichLastCopiesAreOnlyInTheBucket(t *testing.T) {
	runWithServers(t, "with and without marks", func(t *testing.T, f *serverFixture) {
		marked, unmarked := f.mark(f.addLastCopy("marked")), f.addLastCopy("unmarked")
		excluded := f.mark(f.addLastCopy("excluded"))
		f.held[f.mark(f.addLastCopy("held"))] = []string{f.cfg.ID}
		delete(f.server.objects, f.addLastCopy("never saved"))
		f.mark(f.addUnlinked("fetchable", 9))
		f.addSaved("linked")
		want := func(when string, want ...digest.Digest) {
			t.Helper()
			got, err := f.listEvictedLastCopies(t.Context(), func(d digest.Digest) bool { return d != excluded })
			if !slices.Equal(got, sortDigests(want...)) || err != nil {
				t.Errorf("%s: %v, %v; want %v", when, got, err, want)
			}
		}

		want("while marks may be missing", marked, unmarked)
		f.editRecord(completeMarks)
		want("once they are complete", marked)
	})
}

func TestLastCopiesReturnWhenTheBucketRelievesNoDisk(t *testing.T) {
	runWithServers(t, "each at one member", func(t *testing.T, f *serverFixture) {
		f.addMember("a", &memberReport{})
		add := func(id, prefix string) digest.Digest {
			return f.mark(f.addLastCopy(f.findContentRankedFirstBy(id, prefix)))
		}
		first, second, held := add(f.cfg.ID, "first"), add(f.cfg.ID, "second"), add(f.cfg.ID, "held")
		add(otherNodeID, "other")
		f.cfg.IsHeld = func(d digest.Digest) bool { return d == held }
		want := func(when string, want ...digest.Digest) {
			t.Helper()
			var fetched []digest.Digest
			f.cfg.FetchBlob = func(_ context.Context, d digest.Digest) error {
				fetched = append(fetched, d)
				return errRefused
			}
			f.ReturnLastCopies(t.Context())
			if !slices.Equal(fetched, sortDigests(want...)) {
				t.Errorf("%s, the node fetches %v, want %v", when, fetched, want)
			}
		}

		want("while the zone is relieved")
		f.must(f.apply("{url: s3://one, zones: []}"))
		want("without zones, and after a failure", first, second)
		f.noticeMarker(errRefused)
		want("in an outage")
	})
}

func TestLastCopyIsUnreadableOnlyWithAFaultAndWithoutADisk(t *testing.T) {
	runWithServers(t, "among other blobs", func(t *testing.T, f *serverFixture) {
		lost, held := f.mark(f.addLastCopy("lost")), f.mark(f.addLastCopy("held"))
		linked, sound, unsaved := f.addSaved("linked"), f.mark(f.addLastCopy("sound")), f.addLastCopy("unsaved")
		ds := []digest.Digest{lost, held, linked, sound, unsaved}
		f.held[held] = []string{f.cfg.ID}

		f.locateErr = errRefused
		if got, err := f.FindUnreadableLastCopies(t.Context(), ds); got != nil || err != nil {
			t.Errorf("a sound bucket gives %v, %v; want no search", got, err)
		}
		for _, d := range ds[:3] {
			f.recordFault(d, fault{Cause: "refused"})
		}
		got, err := f.FindUnreadableLastCopies(t.Context(), ds)
		if want := (map[digest.Digest]bool{lost: true, held: false}); !maps.Equal(got, want) || !errors.Is(err, errRefused) {
			t.Errorf("with faults: %v, %v; want %v and the error of the search", got, err, want)
		}
	})
}

func TestLeavingGivesUpNoMoreBlobsThanAccepted(t *testing.T) {
	runWithServers(t, "linked blobs and last copies", func(t *testing.T, f *serverFixture) {
		f.addMember("a", &memberReport{})
		linked, last := f.addSaved("linked"), f.mark(f.addLastCopy("last"))
		f.addBlob("unsaved")
		f.mark(f.addUnlinked("fetchable", 9))
		one, both := []string{f.cfg.ID}, []string{f.cfg.ID, otherNodeID}
		for _, row := range []struct {
			zones            []string
			ofLinked, ofLast []string
			accepted         int
			want             error
		}{
			{nil, both, one, 0, nil},
			{nil, both, one, -1, nil},
			{[]string{"a"}, both, one, 9, oci.ErrDenied},
			{nil, one, one, 0, oci.ErrDenied},
			{nil, both, nil, 0, oci.ErrDenied},
			{nil, one, nil, 1, oci.ErrDenied},
			{nil, one, nil, 2, nil},
		} {
			f.held[linked] = row.ofLinked
			f.held[last] = row.ofLast
			f.clearEvents()

			err := f.checkDisksSuffice(t.Context(), admin.Bucket{Zones: row.zones}, row.accepted)
			if !errors.Is(err, row.want) || f.hasOtherHeardNews() != (row.ofLast == nil) {
				t.Errorf("%+v: %v, and the member heard %+v; want news only for an evicted last copy", row, err, f.otherHeard)
			}
		}

		f.must(f.apply("{url: s3://one, zones: []}"))
		f.clearEvents()
		for accepted, want := range []error{oci.ErrDenied, oci.ErrDenied, nil} {
			_, err := f.applyWith("{}", settings.ApplyOptions{AcceptedMissing: accepted})
			if !errors.Is(err, want) || f.Has(linked) != (want != nil) {
				t.Errorf("leaving without %d of 2 blobs: %v, marked: %t; want %v", accepted, err, f.Has(linked), want)
			}
		}
	})
}
