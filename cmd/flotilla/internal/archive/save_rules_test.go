package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// scriptedMesh is a SavingMesh that gives fixed answers, and records the steps.
type scriptedMesh struct {
	status                       admin.BucketStatus
	save                         admin.BucketSave
	marked                       []admin.BucketBlob
	statusErr, beginErr, stepErr error

	starts []admin.BucketSaveStart
	steps  []admin.BucketSaveStep
}

func (m *scriptedMesh) BucketStatus(context.Context) (admin.BucketStatus, error) {
	return m.status, m.statusErr
}

func (m *scriptedMesh) BeginBucketSave(_ context.Context, start admin.BucketSaveStart) (admin.BucketSave, error) {
	m.starts = append(m.starts, start)
	return m.save, m.beginErr
}

func (m *scriptedMesh) ContinueBucketSave(_ context.Context, step admin.BucketSaveStep) error {
	m.steps = append(m.steps, step)
	return m.stepErr
}

func (m *scriptedMesh) BucketBlobs(context.Context) ([]admin.BucketBlob, error) { return m.marked, nil }

// newScriptedSaver returns a saver for a bucket in which the words of linked are saved.
func newScriptedSaver(t *testing.T, linked string) (*saver, *scriptedMesh, *savingMesh) {
	first := newSavingMesh(t)
	must(first.save(linked))

	mesh := &scriptedMesh{save: admin.BucketSave{ID: "save", BeganAt: time.Now()}}
	run := &saveRun{SaveOptions: first.options, store: first.store, unreadable: map[digest.Digest]error{}, isReported: map[digest.Digest]bool{}}
	run.Mesh = mesh
	s := &saver{saveRun: run, save: mesh.save}
	s.writer.Directory = &Directory{store: newClassRecorder(first.store)}
	s.writer.known = must(listBlobs(t.Context(), first.store))
	return s, mesh, first
}

func TestReadBackEndsOnlyAfterTheMostUnreadableObjects(t *testing.T) {
	s, _, _ := newScriptedSaver(t, "a b")
	a, b := digest.FromString("a"), digest.FromString("b")
	s.writer.store = newClassRecorder(&faultyStore{Store: s.store, unreadable: blobName(b)})
	s.unreadable[a] = errInjected

	for earlier, want := range map[int]error{maxUnreadableObjects - 1: nil, maxUnreadableObjects: os.ErrClosed} {
		check := &verification{unreadable: earlier, firstFailure: os.ErrClosed}
		verified, err := s.verifyObjects(t.Context(), []digest.Digest{b}, check)
		if !errors.Is(err, want) || len(verified) > 0 || check.unreadable != earlier+1 || check.hasDamage {
			t.Errorf("an unreadable object after %d others gives %v and %+v, want it counted, and %v", earlier, err, check, want)
		}
	}

	check := &verification{}
	verified, err := s.verifyObjects(t.Context(), []digest.Digest{b, a}, check)
	if !slices.Equal(verified, []digest.Digest{a}) || err != nil || !errors.Is(check.firstFailure, errInjected) || s.unreadable[a] != nil {
		t.Errorf("verified %v, %v, with %+v; want the sound object, which loses its fault, and the other's error", verified, err, check)
	}
}

func TestWhichMarkedObjectsAreReplaced(t *testing.T) {
	s, mesh, _ := newScriptedSaver(t, "a")
	d := digest.FromString("a")
	sound := &admin.BucketBlob{Digest: d, Size: 1}
	faulty := &admin.BucketBlob{Digest: d, Size: 1, Fault: "cut"}
	for _, row := range []struct {
		name                                  string
		marked                                *admin.BucketBlob
		isArchived, isUnreadable, isReported  bool
		wantSaved, wantReplaced, wantExamined bool
	}{
		{name: "a sound one", marked: sound, wantSaved: true},
		{name: "one of an unknown size", marked: &admin.BucketBlob{Digest: d, Size: -1}, wantSaved: true},
		{name: "one of another size", marked: &admin.BucketBlob{Digest: d}, wantExamined: true},
		{name: "a faulty one without a copy", marked: faulty, isUnreadable: true, wantSaved: true},
		{name: "a faulty one with a copy", marked: &admin.BucketBlob{Digest: d, Size: 1, Fault: "cut", IsReplaceable: true}, wantReplaced: true},
		{name: "a thawed one", marked: sound, isArchived: true, wantReplaced: true, wantExamined: true},
		{name: "an archived one without a copy", marked: faulty, isArchived: true, wantSaved: true, wantExamined: true},
		{name: "a fault that the mesh does not know", marked: sound, isUnreadable: true, wantReplaced: true},
		{name: "one that it has ended", marked: sound, isUnreadable: true, isReported: true, wantSaved: true},
		{name: "an unmarked one"},
		{name: "an unmarked, archived one", isArchived: true, wantReplaced: true},
		{name: "an unmarked, unreadable one", isUnreadable: true, wantReplaced: true},
	} {
		*mesh = scriptedMesh{}
		warnings := ""
		s.Warn = func(text string) { warnings += text }
		if row.marked != nil {
			mesh.marked = []admin.BucketBlob{*row.marked}
		}
		s.writer.known = blobSizes{d: 1}
		clear(s.writer.store.archived)
		if row.isArchived {
			s.writer.store.archived[blobName(d)] = 1
		}
		clear(s.unreadable)
		if row.isUnreadable {
			s.unreadable[d] = errInjected
		}
		s.isReported[d] = row.isReported

		must(0, s.compareMarks(t.Context()))

		isReplaced, isExamined := !s.writer.known.has(d), len(mesh.steps) > 0
		if s.isSaved[d] != row.wantSaved || isReplaced != row.wantReplaced || isExamined != row.wantExamined {
			t.Errorf("%s is saved: %t, replaced: %t, examined: %t; want %t, %t and %t",
				row.name, s.isSaved[d], isReplaced, isExamined, row.wantSaved, row.wantReplaced, row.wantExamined)
		}
		if strings.Contains(warnings, "no disk can replace") != (row.marked == faulty) {
			t.Errorf("%s warns %q, want a warning of a fault only if it lasts", row.name, warnings)
		}
		hasFault := s.writer.unreadable[d] == faulty.Fault
		if hasFault != (row.marked == faulty) || (s.unreadable[d] != nil) != (row.isUnreadable && !row.isReported) {
			t.Errorf("%s: the snapshot has the faults %v and the run %v, want only those that last", row.name, s.writer.unreadable, s.unreadable)
		}
	}
}

func TestOnlyExaminedArchivedObjectsAreReplaced(t *testing.T) {
	s, mesh, _ := newScriptedSaver(t, "a")
	s.writer.known = blobSizes{}
	for i := range admin.MaxBucketBlobs + 1 {
		d := digest.FromString(fmt.Sprint(i))
		mesh.marked = append(mesh.marked, admin.BucketBlob{Digest: d})
		s.writer.known[d] = 0
		s.writer.store.archived[blobName(d)] = 0
	}

	must(0, s.compareMarks(t.Context()))

	if last := mesh.marked[admin.MaxBucketBlobs].Digest; len(s.isSaved) != 1 || !s.isSaved[last] || len(s.writer.known) != 1 {
		t.Errorf("%d objects stay saved, want only the one beyond what a node examines", len(s.isSaved))
	}

	for _, blob := range mesh.marked {
		s.writer.known[blob.Digest] = 0
	}
	mesh.marked[0].Fault = "archived"
	if isExamined := must(s.reportSuspects(t.Context(), mesh.marked)); isExamined[mesh.marked[0].Digest] {
		t.Error("an object with a known fault is examined, want the others first")
	}
}

func TestWhenPruningAndTheNextSaveAreDue(t *testing.T) {
	for _, row := range []struct {
		keepFor, since time.Duration
		want           bool
	}{
		{time.Hour, time.Hour - 1, false},
		{time.Hour, time.Hour, true},
		{time.Hour, -time.Hour, true},
		{2 * maxPruneInterval, maxPruneInterval - 1, false},
		{2 * maxPruneInterval, maxPruneInterval, true},
	} {
		now := time.Now()
		s := &saver{saveRun: &saveRun{SaveOptions: SaveOptions{KeepFor: row.keepFor}}, save: admin.BucketSave{BeganAt: now, PrunedAt: now.Add(-row.since)}}
		if got := s.isPruningDue(); got != row.want {
			t.Errorf("%v after the last one, with snapshots for %v, pruning is due: %t, want %t", row.since, row.keepFor, got, row.want)
		}
	}

	watched := admin.BucketStatus{BucketSaveResult: admin.BucketSaveResult{IntervalSeconds: 5}}
	for _, row := range []struct {
		mesh  scriptedMesh
		since time.Duration
		want  bool
	}{
		{scriptedMesh{}, time.Minute - 1, false},
		{scriptedMesh{}, time.Minute, true},
		{scriptedMesh{statusErr: errInjected}, time.Minute, false},
		{scriptedMesh{status: admin.BucketStatus{IsSaveDue: true}}, 0, true},
		{scriptedMesh{status: watched}, 5*time.Second - 1, false},
		{scriptedMesh{status: watched}, 5 * time.Second, true},
	} {
		s := &saver{saveRun: &saveRun{SaveOptions: SaveOptions{Mesh: &row.mesh, Interval: time.Minute}}}
		if got := s.isSaveDue(t.Context(), row.since); got != row.want {
			t.Errorf("after %v with %+v, a save is due: %t, want %t", row.since, row.mesh, got, row.want)
		}
	}
}

func TestFullBucketIsPrunedOnlyInAnExclusiveSave(t *testing.T) {
	for name, row := range map[string]struct {
		change               func(*saver, *scriptedMesh)
		wantBegun, wantEnded bool
		wantWarning          string
	}{
		"another save": {change: func(_ *saver, m *scriptedMesh) { m.beginErr = errInjected }, wantBegun: true, wantWarning: errInjected.Error()},
		"held pruning": {change: func(_ *saver, m *scriptedMesh) { m.save.PruningHeld = "a clone" }, wantBegun: true, wantEnded: true, wantWarning: "a clone"},
		"recent pruning": {
			change:    func(_ *saver, m *scriptedMesh) { m.save.PrunedAt = m.save.BeganAt },
			wantBegun: true, wantEnded: true,
		},
		"unreadable metadata": {change: func(*saver, *scriptedMesh) {}, wantBegun: true, wantEnded: true, wantWarning: errInjected.Error()},
		"a lock": {change: func(s *saver, _ *scriptedMesh) {
			s.store = lockListing{Store: s.store, file: storedFile{modified: time.Now().Add(1 - leaseTTL)}}
		}},
		"an expired lock": {
			change: func(s *saver, _ *scriptedMesh) {
				s.store = lockListing{Store: s.store, file: storedFile{modified: time.Now().Add(-leaseTTL)}}
			},
			wantBegun: true, wantEnded: true, wantWarning: errInjected.Error(),
		},
		"unlisted locks": {change: func(s *saver, _ *scriptedMesh) { s.store = lockListing{Store: s.store, err: errInjected} }},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, mesh, first := newScriptedSaver(t, "a")
			var warnings string
			s.Warn = func(text string) { warnings += text }
			s.KeepFor = time.Hour
			s.FetchMetadata = func(context.Context, io.Reader) (io.ReadCloser, error) { return nil, errInjected }
			row.change(s, mesh)

			hasFreed := s.freeSpace(t.Context(), os.ErrPermission)

			first.want("a", 1)
			isBegun := len(mesh.starts) == 1 && mesh.starts[0].IsExclusive
			isEnded := len(mesh.steps) == 1 && *mesh.steps[0].End == admin.BucketSaveEnd{Failure: os.ErrPermission.Error()}
			if hasFreed || isBegun != row.wantBegun || isEnded != row.wantEnded {
				t.Errorf("%s: freed: %t after %+v and %+v; want nothing freed, begun: %t, ended as failed: %t", name, hasFreed, mesh.starts, mesh.steps, row.wantBegun, row.wantEnded)
			}
			if !strings.Contains(warnings, row.wantWarning) || (warnings == "") != (row.wantWarning == "") {
				t.Errorf("%s warns %q, want %q", name, warnings, row.wantWarning)
			}
		})
	}
}

// lockListing is a Store whose list of locks has one file or error.
type lockListing struct {
	Store
	file storedFile
	err  error
}

func (s lockListing) list(ctx context.Context, folder string) iter.Seq2[storedFile, error] {
	if folder != locksDir+"/" {
		return s.Store.list(ctx, folder)
	}
	return func(yield func(storedFile, error) bool) { yield(s.file, s.err) }
}

func TestUnlockedChangeNeedsTheSaveAndTheMarker(t *testing.T) {
	for name, row := range map[string]struct {
		change      func(*saver, *scriptedMesh, *savingMesh)
		wantChanged bool
	}{
		"both":         {func(*saver, *scriptedMesh, *savingMesh) {}, true},
		"another save": {func(_ *saver, m *scriptedMesh, _ *savingMesh) { m.stepErr = errInjected }, false},
		"a take-over":  {func(s *saver, _ *scriptedMesh, _ *savingMesh) { s.Status.Mesh = "former" }, false},
		"no marker":    {func(_ *saver, _ *scriptedMesh, m *savingMesh) { must(0, os.Remove(m.path+"/"+markerFile)) }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, mesh, first := newScriptedSaver(t, "a")
			row.change(s, mesh, first)

			var timeLeft time.Duration
			err := s.changeUnlocked(t.Context(), func(ctx context.Context) error {
				deadline, _ := ctx.Deadline()
				timeLeft = time.Until(deadline)
				return nil
			})

			if isChanged := timeLeft == admin.BucketExclusionTTL/2; isChanged != row.wantChanged || (err == nil) != isChanged || mesh.steps[0].ID != "save" {
				t.Errorf("with %s the change has %v, %v; want half of the exclusion: %t, after a renewal", name, timeLeft, err, row.wantChanged)
			}
		})
	}
}

func TestTrimmedSnapshotCountsEachBlobOnce(t *testing.T) {
	for _, row := range []struct {
		gone     blobSizes
		wantAny  bool
		wantLost int
	}{
		{blobSizes{"other": 1}, false, 0},
		{blobSizes{"excused": 1}, true, 0},
		{blobSizes{"excused": 1, "first": 1}, true, 1},
	} {
		s := &Snapshot{blobs: []digest.Digest{"first", "excused", "last"}}
		s.info.Deleted = []digest.Digest{"excused"}
		hasAny := s.excuseBlobs(row.gone)

		wantDeleted := []digest.Digest{"excused", "first"}[:1+row.wantLost]
		if hasAny != row.wantAny || int(s.info.Lost) != row.wantLost || s.info.IsTrimmed != (row.wantLost > 0) || !slices.Equal(s.info.Deleted, wantDeleted) {
			t.Errorf("without %v: %t and %+v, want %t and %d more lost blobs", row.gone, hasAny, s.info, row.wantAny, row.wantLost)
		}
	}
}

func TestListingOfAFolderStopsWithItsReader(t *testing.T) {
	_, _, first := newScriptedSaver(t, "a b")
	total := 0
	for range first.store.list(t.Context(), "") {
		total++
	}

	for stopAt := 1; stopAt <= total; stopAt++ {
		calls := 0
		first.store.list(t.Context(), "")(func(storedFile, error) bool {
			calls++
			return calls < stopAt
		})
		if calls != stopAt {
			t.Errorf("a reader that stops at entry %d of %d gets %d, want no further one", stopAt, total, calls)
		}
	}
}

func TestRemovedRuleCountsWhileAnObjectCannotBeWrittenAgain(t *testing.T) {
	s, mesh, first := newScriptedSaver(t, "a")
	s.writer.unreadable = map[digest.Digest]string{digest.FromString("b"): "cut"}
	if err := s.rewriteObjects(t.Context()); err != nil || len(s.rewritten) > 0 || len(mesh.steps) > 0 {
		t.Errorf("got %v after rewriting %v, with the steps %+v; want nothing rewritten or reported", err, s.rewritten, mesh.steps)
	}
	if first.warnings != 1 {
		t.Errorf("the save has warned %d times, want once", first.warnings)
	}
}

// quotaStore refuses its first locks, as a server does that has not counted its deletions yet.
type quotaStore struct {
	Store
	refusals, locks int
}

func (s *quotaStore) lock(ctx context.Context) (storeLock, error) {
	s.locks++
	if s.locks <= s.refusals {
		return nil, requestError{text: "over the quota", mayBeFull: true}
	}
	return s.Store.lock(ctx)
}

func TestSaveAfterFreeingWaitsOnlyForTheQuota(t *testing.T) {
	for _, row := range []struct {
		refusals, wantLocks int
		wantErr             bool
	}{{0, 1, false}, {2, 3, false}, {9, 4, true}} {
		synctest.Test(t, func(t *testing.T) {
			s, _, first := newScriptedSaver(t, "a")
			store := &quotaStore{Store: s.store, refusals: row.refusals}
			s.store = store
			s.Mesh = first
			s.QuotaTimeout = 3 * leasePollInterval

			if _, err := s.saveAfterFreeing(t.Context()); (err != nil) != row.wantErr || store.locks != row.wantLocks {
				t.Errorf("with %d refusals: %v after %d attempts, want an error: %t, after %d", row.refusals, err, store.locks, row.wantErr, row.wantLocks)
			}
		})
	}
}
