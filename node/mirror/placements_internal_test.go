package mirror

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

func TestFewLargeBlobsArePlacedAtOnceAndASmallOnePassesThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p placements
		var callers sync.WaitGroup
		var started atomic.Int64
		for i := range 60 {
			large := oci.Descriptor{Digest: digest.FromString(fmt.Sprint(i % 20)), Size: 100 << 20}
			callers.Go(func() {
				_ = p.run(t.Context(), large, func() error {
					started.Add(1)
					time.Sleep(time.Minute)
					return nil
				})
			})
		}
		synctest.Wait()
		if got := started.Load(); got != queue.DefaultStreams {
			t.Errorf("%d large blobs are placed at once; want %d", got, queue.DefaultStreams)
		}

		began := time.Now()
		err := p.run(t.Context(), oci.Descriptor{Digest: digest.FromString("fix"), Size: 1000}, func() error { return nil })
		if waited := time.Since(began); err != nil || waited > 0 {
			t.Errorf("a small blob has waited %v, %v; want no wait", waited, err)
		}

		callers.Wait()
		if got := started.Load(); got != 20 {
			t.Errorf("20 blobs with three callers each were placed %d times; want once each", got)
		}
	})
}

func TestFailedPlacementDoesNotFailAnotherCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p placements
		var first sync.WaitGroup
		b := oci.Descriptor{Digest: digest.FromString("base"), Size: 1000}
		first.Go(func() {
			err := p.run(t.Context(), b, func() error {
				time.Sleep(time.Second)
				return oci.ErrBlobUnknown
			})
			if !errors.Is(err, oci.ErrBlobUnknown) {
				t.Errorf("the caller whose upstream lacks the blob gets %v; want that error", err)
			}
		})
		synctest.Wait()

		if err := p.run(t.Context(), b, func() error { return nil }); err != nil {
			t.Errorf("the caller whose upstream has the blob gets %v; want no error", err)
		}
		first.Wait()
	})
}
