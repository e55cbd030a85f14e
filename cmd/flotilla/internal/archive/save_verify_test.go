package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestVerifyBlamesAnObjectOnlyForRepeatedFailuresBesideAMarker(t *testing.T) {
	for name, row := range map[string]struct {
		failures                               int
		change                                 func(*memoryBucket)
		isOutage                               bool
		wantReported, wantUnreadable, wantWarn bool
	}{
		"a sound one":       {},
		"one failure":       {failures: 1},
		"throttling":        {failures: 2, wantReported: true},
		"lasting failures":  {failures: 3, wantReported: true, wantUnreadable: true},
		"an outage":         {failures: 3, isOutage: true},
		"a lost marker":     {failures: 3, change: func(b *memoryBucket) { delete(b.store.files, markerFile) }, wantReported: true, wantUnreadable: true},
		"older members":     {failures: 3, change: func(b *memoryBucket) { b.Status.FeatureLevel-- }, wantUnreadable: true},
		"a mesh that fails": {failures: 3, change: func(b *memoryBucket) { b.mesh.stepErr = errInjected }, wantUnreadable: true, wantWarn: true},
		"wrong bytes":       {change: func(b *memoryBucket) { b.store.files[nameOf("a")] = []byte("A") }, wantReported: true, wantUnreadable: true, wantWarn: true},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.addOld(0, "a")
			if row.change != nil {
				row.change(b)
			}
			b.store.before = func(operation, name string) error {
				switch {
				case operation == "open" && name == markerFile && row.isOutage:
					return errInjected
				case operation == "open" && name == nameOf("a") && row.failures > 0:
					row.failures--
					return errInjected
				}
				return nil
			}

			err := b.verifyAll(t.Context())

			d := digest.FromString("a")
			if (err != nil) != row.isOutage || b.isReported[d] != row.wantReported || (len(b.warnings) > 0) != row.wantWarn {
				t.Errorf("verifying gives %v, reports %v and warns %q; want %+v", err, b.isReported, b.warnings, row)
			}
			if row.wantReported && b.mesh.steps[0].Unreadable[d] == "" {
				t.Errorf("the mesh hears %+v, want the fault of %s", b.mesh.steps, d)
			}
			if err := b.explainUnreadable(); (err != nil) != row.wantUnreadable || !errors.Is(err, b.unreadable[d]) {
				t.Errorf("the command would end with %v, want the object's fault: %t", err, row.wantUnreadable)
			}
		})
	}
}

func TestSnapshotCountsAnObjectWithWrongBytesOnlyOnceItIsReplaced(t *testing.T) {
	for _, blob := range []string{"linked", "mirrored"} {
		runInMemory(t, blob, func(t *testing.T, b *memoryBucket) {
			b.addOld(0, "linked mirrored")
			b.store.files[nameOf(blob)] = []byte(strings.ToUpper(blob))
			b.Fetch = fetching(withLastCopies(archiveOf("", "linked", admin.BackupReport{}), "mirrored"))

			saved, err := Save(t.Context(), b.store, b.SaveOptions)

			openSaved := func() *Snapshot { return must(OpenSnapshot(t.Context(), b.store, saved.Snapshot)) }
			if s := openSaved(); err == nil || s.isWhole() || !slices.Contains(s.listNeeded(), digest.FromString(blob)) {
				t.Errorf("the save gives %v and %+v, want an error, and a snapshot that needs and lacks the blob", err, s.Summary)
			}
			b.store.files[nameOf(blob)] = []byte(blob)
			if s := openSaved(); !s.isWhole() {
				t.Errorf("with a sound object the snapshot is %+v, want it whole", s.Summary)
			}
		})
	}
}

func TestOnlyAMeshThatRecordsFaultsGetsTheirFieldsAndUnlinkedMarks(t *testing.T) {
	for level, want := range map[uint32]bool{state.LevelBucketFaults - 1: false, state.LevelBucketFaults: true} {
		runInMemory(t, fmt.Sprint("level ", level), func(t *testing.T, b *memoryBucket) {
			b.Status.FeatureLevel = level
			b.IsSingle = true
			b.Fetch = fetching(withLastCopies(archiveOf("mirrored", "", admin.BackupReport{}), "mirrored"))

			must(Save(t.Context(), b.store, b.SaveOptions))

			start, end := b.mesh.starts[0], b.mesh.steps[len(b.mesh.steps)-1].End
			isMarked := slices.ContainsFunc(b.mesh.steps, func(s admin.BucketSaveStep) bool { return len(s.Verified) > 0 })
			if (start.Endpoint != nil) != want || start.IsSingle != want || isMarked != want || end.HasMarkedUnlinked != want {
				t.Errorf("the save begins with %+v, marks the last copy: %t, and ends with %+v; want each: %t", start, isMarked, end, want)
			}
		})
	}
}

func TestOnlyASaveThatHasVerifiedWaitsForTheLock(t *testing.T) {
	for _, verifies := range []bool{false, true} {
		runInMemory(t, fmt.Sprint("verifies: ", verifies), func(t *testing.T, b *memoryBucket) {
			b.Verify = verifies
			b.Fetch = fetching(archiveOf("a", "a", admin.BackupReport{}))
			released := time.Now().Add(time.Hour)
			b.store.before = func(operation, _ string) error {
				if operation == "lock" && time.Now().Before(released) {
					return errLocked
				}
				return nil
			}

			if _, err := Save(t.Context(), b.store, b.SaveOptions); IsLocked(err) == verifies || (err == nil) != verifies {
				t.Errorf("a save beside another gives %v, want it to wait: %t", err, verifies)
			}
		})
	}
}

func TestInterruptedSaveTriesNoMore(t *testing.T) {
	for failing, cause := range map[string]error{"lock": errLocked, "read": errInjected} {
		runInMemory(t, "after a failed "+failing, func(t *testing.T, b *memoryBucket) {
			b.Verify = true
			b.Fetch = fetching(archiveOf("a", "a", admin.BackupReport{}))
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			b.store.before = func(operation, name string) error {
				if operation != failing || (name != "" && name != nameOf("a")) {
					return nil
				}
				cancel()
				return cause
			}

			if _, err := Save(ctx, b.store, b.SaveOptions); err == nil || len(b.mesh.starts) > 1 {
				t.Errorf("the save gives %v after %d starts, want an error and no second start", err, len(b.mesh.starts))
			}
		})
	}
}
