package mesh_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
)

const evictedSize = 3 << 20

// bucketView is the bucket as one node sees it.
type bucketView struct {
	*oneBlobBucket
	isRefused  bool
	hasNoticed bool          // the node knows that it is refused
	delay      time.Duration // before each refusal
}

func (v *bucketView) IsReadable(_ context.Context, d digest.Digest) bool {
	return v.Has(d) && !v.hasNoticed
}

func (v *bucketView) SuspectObject(d digest.Digest) {
	if !v.isRefused {
		v.oneBlobBucket.SuspectObject(d)
	}
}

func (v *bucketView) OpenObject(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	if v.isRefused {
		time.Sleep(v.delay)
		return nil, 0, fs.ErrPermission
	}
	return v.oneBlobBucket.OpenObject(ctx, d, off)
}

// evictedLayer is a cluster whose only blob takes six seconds to come from the bucket.
type evictedLayer struct {
	*cluster
	bucket *oneBlobBucket
	views  map[string]*bucketView // by node
	zoneA  []*member              // the zone head first
}

func newEvictedLayer(t *testing.T, full []int, zones ...string) *evictedLayer {
	b := &oneBlobBucket{content: bytesOf(1, evictedSize), rate: evictedSize / 6}
	b.digest = digest.FromBytes(b.content)
	e := &evictedLayer{bucket: b, views: map[string]*bucketView{}}
	connect := func(cfg *mesh.BlobsConfig) {
		e.views[cfg.ID] = &bucketView{oneBlobBucket: b}
		cfg.Bucket = e.views[cfg.ID]
	}
	e.cluster = newCluster(t, option{replicas: 2, patience: shortLink, full: full, config: connect}, zones...)
	for _, n := range e.Ring().Head(b.digest, "a") {
		e.zoneA = append(e.zoneA, e.peer(n.ID))
	}
	return e
}

func (e *evictedLayer) removeKeys(nodes ...*member) {
	for _, p := range nodes {
		e.views[p.id].isRefused = true
		e.views[p.id].hasNoticed = true
	}
}

func (e *evictedLayer) expectRange(p *member, r oci.ByteRange, limit time.Duration) {
	e.t.Helper()
	began := time.Now()
	if err := p.readRange(e.t.Context(), e.bucket.digest, e.bucket.content, r); err != nil {
		e.t.Errorf("reading %v: %v", r, err)
	}
	if took := time.Since(began); took > limit {
		e.t.Errorf("reading %v took %v, want at most %v", r, took, limit)
	}
}

// expectPulls reads the whole blob at all of nodes at once.
func (e *evictedLayer) expectPulls(nodes ...*member) {
	var pulls sync.WaitGroup
	for _, p := range nodes {
		pulls.Go(func() {
			if got, err := p.read(e.t.Context(), e.bucket.digest); !bytes.Equal(got, e.bucket.content) {
				e.t.Errorf("%s served %d bytes with %v, want the blob", p.id, len(got), err)
			}
		})
	}
	pulls.Wait()
}

func (e *evictedLayer) expectRequests(limit int64) {
	e.t.Helper()
	if got := e.bucket.reads.Load(); got > limit {
		e.t.Errorf("the bucket served %d requests, want at most %d", got, limit)
	}
}

func TestRangeOfEvictedLayerDoesNotWaitForItsStart(t *testing.T) {
	t.Parallel()
	footer := span(evictedSize-51, 51)
	for name, row := range map[string]struct {
		reader        int // in zoneA
		full          []int
		isHeadKeyless bool
	}{
		"at the head":                {},
		"through the head":           {reader: 1},
		"through a head without key": {reader: 1, isHeadKeyless: true},
		"full disks, and no key":     {full: []int{0, 1}, isHeadKeyless: true},
	} {
		start := func(t *testing.T) (*evictedLayer, *member) {
			e := newEvictedLayer(t, row.full, "a", "a")
			if row.isHeadKeyless {
				e.removeKeys(e.zoneA[0])
			}
			return e, e.zoneA[row.reader]
		}
		simulateCase(t, "a lazy pull "+name, func(t *testing.T) {
			e, p := start(t)
			e.expectRange(p, footer, 300*time.Millisecond)
			e.expectRange(p, span(evictedSize/2, 4096), 300*time.Millisecond)
			e.expectPulls(p)
		})
		simulateCase(t, "a resumed pull "+name, func(t *testing.T) {
			e, p := start(t)
			e.expectRange(p, span(evictedSize*5/6, evictedSize/6), 1500*time.Millisecond)
			e.expectRequests(4)
		})
	}
	simulateCase(t, "beside a whole pull", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a", "a")
		var pull sync.WaitGroup
		pull.Go(func() { e.expectPulls(e.zoneA[1]) })
		time.Sleep(time.Second) // simulated
		e.expectRange(e.zoneA[2], footer, 300*time.Millisecond)
		pull.Wait()
		e.expectRequests(2)
	})
	simulateCase(t, "several ranges in one request", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a")
		table := span(evictedSize/2, 4096)
		f, err := e.zoneA[1].openRanges(t.Context(), e.bucket.digest, evictedSize, table, footer)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		e.expectRange(e.zoneA[1], table, 300*time.Millisecond)
		e.expectRange(e.zoneA[1], footer, 10*time.Millisecond)
		e.expectRequests(3)
	})
	simulateCase(t, "across an outage", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a")
		e.bucket.breaksFor = 2 * time.Second
		e.expectRange(e.zoneA[1], footer, 3*time.Second)
	})
	simulateCase(t, "the rest follows in one request", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a")
		e.expectRange(e.nodes[0], footer, 300*time.Millisecond)
		until(t, "the blob is cached", func() bool { return e.nodes[0].store.Has(e.bucket.digest) })
		e.expectRequests(3)
	})
	simulateCase(t, "whole pulls stay one stream", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a", "a")
		e.expectPulls(e.nodes...)
		e.expectRequests(1)
	})
}

func TestRecordedFaultOfEvictedLayerEndsAllItsReaders(t *testing.T) {
	t.Parallel()
	for name, r := range map[string]oci.ByteRange{"whole": {}, "resumed": span(evictedSize/2, evictedSize/2)} {
		simulateCase(t, name, func(t *testing.T) {
			e := newEvictedLayer(t, nil, "a", "a", "a", "b")
			e.bucket.isTorn = true
			e.bucket.rate *= 6
			read := func(p *member) error {
				if r.Len() > 0 {
					return p.readRange(t.Context(), e.bucket.digest, e.bucket.content, r)
				}
				_, err := p.read(t.Context(), e.bucket.digest)
				return err
			}

			began := time.Now()
			var pulls sync.WaitGroup
			for _, p := range e.nodes {
				pulls.Go(func() {
					err := read(p)
					if took := time.Since(began); !errors.Is(err, oci.ErrUnavailable) || took >= shortLink.Persist/2 {
						t.Errorf("the pull ended with %v after %v, want ErrUnavailable before %v", err, took, shortLink.Persist/2)
					}
				})
			}
			pulls.Wait()
		})
	}
}

func TestNodeReadsTheBucketThroughAnother(t *testing.T) {
	t.Parallel()
	simulateCase(t, "as the head of others, within the zone", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a", "a", "b")
		e.removeKeys(e.zoneA[:2]...)
		e.expectPulls(e.zoneA...)
		e.expectRequests(1)
		if crossed := e.crossZoneBytes.Load(); crossed > evictedSize/100 {
			t.Errorf("%d bytes crossed the link, want only requests", crossed)
		}
	})
	simulateCase(t, "in another zone, before it knows of its fault", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "b")
		e.views[e.zoneA[0].id].isRefused = true
		e.expectPulls(e.zoneA...)
	})
	simulateCase(t, "without waiting for its own dead route", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a")
		e.removeKeys(e.zoneA[0])
		e.views[e.zoneA[0].id].delay = 5 * time.Second
		e.expectRange(e.zoneA[0], span(evictedSize-51, 51), 300*time.Millisecond)
	})
	simulateCase(t, "past an older node, and after a broken stream", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a", "a")
		e.removeKeys(e.zoneA[0])
		e.bucket.breaksFor = 5 * time.Second
		e.zoneA[1].tamper = func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if strings.HasSuffix(r.URL.Path, "/object") {
				next = http.NotFoundHandler()
			}
			next.ServeHTTP(w, r)
		}
		e.expectPulls(e.zoneA[0])
	})
	simulateCase(t, "which notices wrong bytes", func(t *testing.T) {
		e := newEvictedLayer(t, nil, "a", "a")
		e.removeKeys(e.zoneA[0])
		e.bucket.isDamaged.Store(true)
		if _, err := e.zoneA[0].read(t.Context(), e.bucket.digest); err == nil {
			t.Error("wrong bytes were served")
		}
		until(t, "a node with a key suspects the object", e.bucket.isSuspected.Load)
	})
	simulateCase(t, "but not for long in an outage", func(t *testing.T) {
		e := newEvictedLayer(t, nil, slices.Repeat([]string{"a", "b"}, 3)...)
		expectRefusal := func(limit time.Duration) {
			began := time.Now()
			_, err := e.zoneA[0].read(t.Context(), e.bucket.digest)
			if took := time.Since(began); !errors.Is(err, oci.ErrUnavailable) || took > limit {
				t.Errorf("the pull ended with %v after %v, want ErrUnavailable within %v", err, took, limit)
			}
		}
		for _, view := range e.views {
			view.isRefused = true
			view.delay = time.Second
		}
		expectRefusal(3500 * time.Millisecond)
		e.removeKeys(e.nodes...)
		expectRefusal(1500 * time.Millisecond)
	})
}
