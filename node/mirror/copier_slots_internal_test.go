package mirror

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func describeParts(n int, size int64) (parts []oci.Descriptor) {
	for i := range n {
		parts = append(parts, oci.Descriptor{Digest: digest.FromString(fmt.Sprint(i)), Size: size})
	}
	return parts
}

func TestOnlyAFewLargeImagesAreCopiedAtOnce(t *testing.T) {
	const images = 64
	for name, row := range map[string]struct {
		manifests, blobs []oci.Descriptor
		want             int
	}{
		"small images":    {describeParts(9, 2000), describeParts(5, 1<<20), images},
		"large manifests": {describeParts(1, oci.MaxManifest), nil, maxCostlyCopies},
		"many manifests":  {describeParts(40, 500), nil, maxCostlyCopies},
		"large layers":    {nil, describeParts(1, 50<<20), maxBulkImages},
		"many layers":     {nil, describeParts(100, 1), maxBulkImages},
	} {
		synctest.Test(t, func(t *testing.T) {
			queue := new(tagSlots).newQueue()
			admitted := 0
			for range images {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				slot := costlySlot{slots: queue.costly, charged: digestSet{}}
				_, err := queue.admitBlobs(ctx, row.blobs)
				if errors.Join(err, slot.charge(ctx, row.manifests...)) == nil {
					admitted++
				}
				cancel()
			}
			if admitted != row.want {
				t.Errorf("%s: %d are admitted, want %d", name, admitted, row.want)
			}
		})
	}
}

func TestAMovedTagPassesTheWaitingTagsOfARun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slots tagSlots
		run := slots.newQueue()
		ends := make(chan func(), 2*maxTagCopies)
		for range 2 * maxTagCopies {
			go func() {
				if release, err := run.tags.acquire(t.Context()); err == nil {
					ends <- release
				}
			}()
		}
		synctest.Wait()
		var isAdmitted atomic.Bool
		go func() {
			_, err := slots.newQueue().tags.acquire(t.Context())
			isAdmitted.Store(err == nil)
		}()
		synctest.Wait()

		(<-ends)()
		(<-ends)()
		synctest.Wait()

		if !isAdmitted.Load() {
			t.Error("the moved tag still waits after two tags of the run have ended")
		}
	})
}

func TestCollectAtOnceKeepsTheOrderAndStopsAtAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		find := func(seconds int) ([]digest.Digest, error) {
			calls.Add(1)
			time.Sleep(time.Duration(seconds) * time.Second)
			if seconds == 0 {
				return nil, oci.ErrUnavailable
			}
			return []digest.Digest{digest.Digest(fmt.Sprint(seconds))}, nil
		}

		if got, err := collectAtOnce([]int{3, 1, 2}, 3, find); err != nil || !slices.Equal(got, []digest.Digest{"3", "1", "2"}) {
			t.Errorf("the results are %v, %v; want them in the order of the items", got, err)
		}
		calls.Store(0)
		if _, err := collectAtOnce([]int{1, 0, 1, 1}, 2, find); !errors.Is(err, oci.ErrUnavailable) || calls.Load() != 2 {
			t.Errorf("a failure of the second item gives %v after %d calls; want that failure after 2", err, calls.Load())
		}
	})
}

func TestScatteredListFailuresAreNotInARow(t *testing.T) {
	const failures = "x.xx.xxx."
	unlisted := make([]atomic.Bool, len(failures))
	for i := range failures {
		unlisted[i].Store(failures[i] == 'x')
	}
	for i, want := range []int{1, 0, 2, 2, 0, 3, 3, 3, 0} {
		if got := countInARow(unlisted, i); got != want {
			t.Errorf("place %d of %s is among %d failures in a row, want %d", i, failures, got, want)
		}
	}
}

func TestBrokenImagesThatFailLastDoNotEndARun(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "answered meanwhile", func(m *loneMirror) {
		client := m.clientOf(mirroredRepo)
		s := newCopySession(client, client.u)
		s.abort = func(err error) { m.t.Errorf("the run is aborted, although the upstream has answered: %v", err) }
		var retrying, failing sync.WaitGroup
		answered := make(chan struct{})
		for range maxUnansweredRequests {
			retrying.Add(1)
			failing.Go(func() {
				attempts := 0
				_ = s.callUpstream(m.t.Context(), func(context.Context) error {
					if attempts++; attempts == 2 {
						retrying.Done()
						<-answered
					}
					return oci.ErrUnavailable
				})
			})
		}

		retrying.Wait()
		err := s.callUpstream(m.t.Context(), func(context.Context) error { return nil })
		close(answered)
		failing.Wait()

		if err != nil {
			m.t.Error(err)
		}
	})
}

// A release moves one tag and adds another. The first has an old image to copy before it shares the copy of the new one.
func TestTagsThatWaitForAMinimumAgeDoNotWaitForEachOther(t *testing.T) {
	runWithMirror(t, "the last slot", func(m *loneMirror) {
		storeLargeIndex := func(layer string) digest.Digest {
			var entries string
			for _, config := range "abcdefghijklmnopq" {
				m.store(mirroredRepo, string(config)+layer)
				entries += " =" + string(config) + layer
			}
			return m.storeIndex(entries)
		}
		old, next := storeLargeIndex("y"), storeLargeIndex("z")

		ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
		defer cancel()
		client := m.clientOf(mirroredRepo)
		c := newTagCopier(newCopySession(client, client.u), "app", copyRule{isRun: true})
		c.isPermanent = false // the blobs need no copies
		for range maxCostlyCopies - 1 {
			_, err := c.queue.costly.acquire(ctx)
			m.check(err)
		}

		m.setHandler(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(time.Second)
			http.NotFound(w, r)
		})
		var copies sync.WaitGroup
		for _, stored := range []digest.Digest{old, ""} {
			copies.Go(func() {
				one := c.newTagCopy()
				defer one.slot.release()
				if err := one.copyWaitingTag(ctx, tagAnswer{stored: stored}, oci.Descriptor{Digest: next}); !IsWaiting(err) {
					m.t.Errorf("the copy gives %v, want that the tag waits", err)
				}
			})
			time.Sleep(time.Second / 2)
		}
		copies.Wait()

		if _, isCopied := c.copied.Load(next); !isCopied {
			m.t.Error("the new image is not copied after a minute")
		}
	})
}
