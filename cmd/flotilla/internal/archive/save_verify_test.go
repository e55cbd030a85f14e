package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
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
			if end := b.mesh.steps[len(b.mesh.steps)-1].End; end.SavedAt.IsZero() {
				t.Errorf("the mesh hears %+v, want the second snapshot to count for the other blobs", end)
			}
			b.store.files[nameOf(blob)] = []byte(blob)
			if s := openSaved(); !s.isWhole() {
				t.Errorf("with a sound object the snapshot is %+v, want it whole", s.Summary)
			}
		})
	}
}

func TestSaveNamesItsEndpointAndMarksUnlinkedObjects(t *testing.T) {
	runInMemory(t, "of a single save", func(t *testing.T, b *memoryBucket) {
		b.IsSingle = true
		b.Fetch = fetching(withLastCopies(archiveOf("mirrored", "", admin.BackupReport{}), "mirrored"))

		must(Save(t.Context(), b.store, b.SaveOptions))

		start, end := b.mesh.starts[0], b.mesh.steps[len(b.mesh.steps)-1].End
		isMarked := slices.ContainsFunc(b.mesh.steps, func(s admin.BucketSaveStep) bool { return len(s.Verified) > 0 })
		if start.Endpoint == nil || !start.IsSingle || !isMarked || !end.HasMarkedUnlinked {
			t.Errorf("the save begins with %+v, marks the last copy: %t, and ends with %+v; want all set", start, isMarked, end)
		}
	})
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

func TestNeitherPruningNorAnInterruptionIsAFaultOfAnObject(t *testing.T) {
	for name, row := range map[string]struct {
		readErr      error
		cancelAt     int // the number of the read
		wantReported bool
	}{
		"it was pruned":         {readErr: fs.ErrNotExist},
		"an early interruption": {readErr: errInjected, cancelAt: 1},
		"one after the report":  {readErr: errInjected, cancelAt: 3, wantReported: true},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.addOld(0, "a")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			reads := 0
			b.store.before = func(_, name string) error {
				if name != nameOf("a") {
					return nil
				}
				reads++
				if reads == row.cancelAt {
					cancel()
				}
				return row.readErr
			}

			if err := b.verifyAll(ctx); !errors.Is(err, ctx.Err()) || (len(b.mesh.steps) > 0) != row.wantReported {
				t.Errorf("verifying gives %v and reports %+v, want %v, and a report: %t", err, b.mesh.steps, ctx.Err(), row.wantReported)
			}
		})
	}
}

func TestVerifyGivesUpAsEarlyAsANode(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		r := &saveRun{store: openBucket("", func(r *http.Request) (*http.Response, error) {
			if strings.Contains(r.URL.Path, "/blobs/") {
				return slowDown(r)
			}
			return s3.send(r)
		})}
		began := time.Now()

		fault, err := r.findFault(t.Context(), digest.FromString("a"))

		if took := time.Since(began); fault == nil || err != nil || took >= verifyStallTimeout {
			t.Errorf("a refused object gives %v, %v after %v; want a fault within %v", fault, err, took, verifyStallTimeout)
		}
	})
}

func TestWrongBytesAreNotExcusedByALaterRead(t *testing.T) {
	runInMemory(t, "of a sound object", func(t *testing.T, b *memoryBucket) {
		b.addOld(0, "a")
		if err := b.confirmFault(t.Context(), digest.FromString("a"), errDamaged); !errors.Is(err, errDamaged) {
			t.Errorf("the fault is %v, want %v", err, errDamaged)
		}
	})
}

func TestObjectThatCannotBeReadBackIsWrittenOnceMore(t *testing.T) {
	runInMemory(t, "and the progress counts each reading", func(t *testing.T, b *memoryBucket) {
		b.addOld(0, "old")
		b.mesh.marked = []admin.BucketBlob{{Digest: digest.FromString("old"), Size: 3}}
		b.Fetch = fetching(archiveOf("ab", "old ab", admin.BackupReport{}))
		b.Verify = true
		var progress []string
		b.OnVerified = func(done, total int64) { progress = append(progress, fmt.Sprint(done, " of ", total)) }
		var hasFailed atomic.Bool
		b.store.before = func(operation, name string) error {
			if operation == "open" && name == nameOf("ab") && !hasFailed.Swap(true) {
				return errInjected
			}
			return nil
		}

		_, err := Save(t.Context(), b.store, b.SaveOptions)

		if want := []string{"3 of 3", "2 of 2", "2 of 2"}; err != nil || !slices.Equal(progress, want) {
			t.Errorf("the save gives %v after reading %q, want success after %q", err, progress, want)
		}
	})
}

func TestOlderSnapshotIsNotOfferedWithAnObjectThatIsKnownToBeDamaged(t *testing.T) {
	runInMemory(t, "by the newest one", func(t *testing.T, b *memoryBucket) {
		b.addOld(time.Hour, "a")
		b.store.files[nameOf("a")] = []byte("A")
		b.writer.unreadable = map[digest.Digest]string{digest.FromString("a"): errDamaged.Error()}
		must(b.writer.write(t.Context(), fetching(archiveOf("", "a", admin.BackupReport{})), time.Now()))

		newest := must(OpenSnapshot(t.Context(), b.store, ""))

		if whole := newest.FindOtherWhole(t.Context()); whole != "" {
			t.Errorf("the snapshot %s counts as whole, want none", whole)
		}
	})
}
