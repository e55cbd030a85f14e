package bucket

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestPruningWaits(t *testing.T) {
	runSaved(t, "for the adoption of unknown snapshots", func(t *testing.T, f *fixture) {
		wantHeld := func(save admin.BucketSave, isHeld bool) {
			t.Helper()
			if (save.PruningHeld != "") != isHeld || f.readStatus().PruningHeld != save.PruningHeld {
				t.Errorf("got %q, and in the status %q", save.PruningHeld, f.readStatus().PruningHeld)
			}
		}
		wantHeld(f.begin("s2", "s1"), false)
		wantHeld(f.begin("s3", "s2", "clone"), true)
		wantHeld(f.begin("s4", "s3", "clone"), true)
		save, err := f.BeginSave(t.Context(), admin.BucketSaveStart{URL: "s3://one", Snapshot: "s5", Snapshots: []string{"clone"}, AdoptSnapshots: true})
		f.must(err)
		wantHeld(save, false)
		wantHeld(f.begin("s6", "s5", "clone"), false)
		wantHeld(f.begin("s7", "s1"), true) // its name went with the snapshot
	})
	runSaved(t, "for lost metadata", func(t *testing.T, f *fixture) {
		f.addMember("a", &memberReport{MayLackReferences: true})
		if held := f.begin("s2").PruningHeld; !strings.Contains(held, "n2 has lost metadata") {
			t.Errorf("got %q", held)
		}
	})
	runSaved(t, "for a silent zone", func(t *testing.T, f *fixture) {
		f.addMember("far", nil)
		if held := f.begin("s2").PruningHeld; !strings.Contains(held, "zone far does not answer") {
			t.Errorf("beside a silent zone, pruning is held by %q, want that zone", held)
		}

		f.otherReport = new(memberReport)
		if held := f.begin("s3").PruningHeld; held != "" {
			t.Errorf("once the zone answers, pruning is held by %q, want nothing", held)
		}
	})
	runSaved(t, "but not for a silent member", func(t *testing.T, f *fixture) {
		f.addMember(f.catalog.Members()[0].Zone, nil)
		if held := f.begin("s2").PruningHeld; held != "" {
			t.Errorf("beside a silent member of this zone, pruning is held by %q, want nothing", held)
		}
	})
}

func TestStepsOfASave(t *testing.T) {
	runFixture(t, "refusals", func(t *testing.T, f *fixture) {
		begin := func(url string) error {
			_, err := f.BeginSave(t.Context(), admin.BucketSaveStart{URL: url, Snapshot: "s"})
			return err
		}
		f.wantError(begin("s3://one"), "has no bucket")
		f.must(f.apply("{url: s3://one}"))
		f.wantError(begin("s3://two"), "is now s3://one")
		step := admin.BucketSaveStep{ID: f.begin("s1").ID}
		f.begin("s2")
		f.wantError(f.ContinueSave(t.Context(), step), "another save has begun")
		step.Verified = make([]digest.Digest, admin.MaxBucketBlobs+1)
		f.wantError(f.ContinueSave(t.Context(), step), "at most")
		changeOwner(f)
		f.wantError(begin("s3://one"), "belongs to the mesh")
	})
	runSaved(t, "the node examines suspects itself", func(t *testing.T, f *fixture) {
		for _, want := range []int{1, 0} {
			f.must(f.ContinueSave(t.Context(), admin.BucketSaveStep{ID: f.begin("s").ID, Suspects: []digest.Digest{f.layer}}))
			if list, err := f.ListBlobs(t.Context(), ""); len(list.Blobs) != want || list.More || err != nil {
				t.Errorf("got %+v, %v", list, err)
			}
			deleteObject(f)
		}
	})
	runSaved(t, "a failure keeps the times of the last success", func(t *testing.T, f *fixture) {
		first := f.begin("s2")
		f.must(f.ContinueSave(t.Context(), admin.BucketSaveStep{ID: first.ID, End: &admin.BucketSaveEnd{SavedAt: first.BeganAt, IsPruned: true}}))
		time.Sleep(time.Second)
		second := f.begin("s3")
		f.must(f.ContinueSave(t.Context(), admin.BucketSaveStep{ID: second.ID, End: &admin.BucketSaveEnd{Failure: strings.Repeat("<", 9999)}}))
		got := f.readStatus().BucketSaveResult
		if got.SavedAt.IsZero() || !got.SavedAt.Equal(first.BeganAt) || got.PrunedAt.IsZero() || !got.PrunedAt.Equal(second.PrunedAt) || got.Failure == "" {
			t.Errorf("got %+v", got)
		}
	})
}

func TestTakeOver(t *testing.T) {
	runFixture(t, "of any directory that can be read", func(t *testing.T, f *fixture) {
		for _, change := range []func(*fixture){func(*fixture) {}, changeOwner, markAsBackup, deleteMarker, refuseMarker} {
			change(f)
			if _, err := f.CheckTakeOver(t.Context(), admin.Bucket{URL: "s3://one"}); (err != nil) != errors.Is(f.markerErr, errRefused) {
				t.Errorf("got %v, with the marker's error %v", err, f.markerErr)
			}
		}
	})
	for name, missing := range map[string][]digest.Digest{"complete": nil, "incomplete": {digest.FromString(layerContent)}} {
		runSaved(t, name, func(t *testing.T, old *fixture) {
			backup, err := old.catalog.Backup(t.Context())
			old.must(err)
			defer backup.Close()
			f := newFixture(t)
			req := admin.BucketTakeOver{Bucket: admin.Bucket{URL: "s3://one"}, Missing: missing}
			changeOwner(f)
			f.wantError(f.TakeOver(t.Context(), backup, time.Now(), req), "belongs to the mesh")
			f.owner = f.catalog.Cluster().ID
			f.must(f.TakeOver(t.Context(), backup, time.Now(), req))
			if save := f.begin("s2", "s1"); f.Has(f.layer) != (missing == nil) || save.PruningHeld != "" || save.PrunedAt.IsZero() {
				t.Errorf("marked: %t; the first save is %+v", f.Has(f.layer), save)
			}
		})
	}
}

func TestStatusNamesASaverThatCannotBegin(t *testing.T) {
	runSaved(t, "until another is ready", func(t *testing.T, f *fixture) {
		for _, state := range []admin.BucketSaverState{admin.BucketSaverFailing, admin.BucketSaverReady} {
			_, err := f.Poll(t.Context(), state)
			f.must(err)
			if failure := f.readStatus().Failure; (failure != "") != (state == admin.BucketSaverFailing) {
				t.Errorf("after the poll of a %s saver, the failure is %q", state, failure)
			}
		}
	})
}

func TestBucketIsReliableOnlyAfterASaveOfThisEpoch(t *testing.T) {
	runSaved(t, "after a failover", func(t *testing.T, f *fixture) {
		expectReliable := func(when string, want bool) {
			t.Helper()
			status := f.readStatus()
			polled, err := f.Poll(t.Context(), admin.BucketSaverReady)
			f.must(err)
			if f.confirmLayer() != want || (f.RelievedZones(f.layer) != nil) != want || status.IsUnsavedSinceFailover == want {
				t.Errorf("%s: the status is %+v; want the object to count as a copy: %t", when, status, want)
			}
			if polled.IsSaveDue == want || !f.IsReadable(t.Context(), f.layer) || status.IsFailing() {
				t.Errorf("%s: a saver gets %+v; want a readable bucket, and a save to be due: %t", when, polled, !want)
			}
		}
		endSave := func(id string, end admin.BucketSaveEnd) {
			f.must(f.ContinueSave(t.Context(), admin.BucketSaveStep{ID: id, End: &end}))
		}

		f.must(f.interruptSave(t.Context(), f.current(), func(r *saveRecord) { *r = saveRecord{} }))
		expectReliable("with the record of version 0.10.0", true)

		other := f.catalog.Cluster().Epoch.Next()
		f.must(f.interruptSave(t.Context(), f.current(), func(r *saveRecord) { *r = saveRecord{BeganIn: other, SavedIn: other} }))
		expectReliable("with the record of another epoch", false)

		running, err := f.catalog.BucketSaveID()
		f.must(err)
		endSave(running, admin.BucketSaveEnd{SavedAt: time.Now()})
		expectReliable("after a save that began in that epoch", false)

		endSave(f.begin("s2", "s1").ID, admin.BucketSaveEnd{Failure: "refused"})
		expectReliable("after a failed save", false)

		endSave(f.begin("s3", "s1").ID, admin.BucketSaveEnd{SavedAt: time.Now()})
		expectReliable("after a save", true)
	})
}
