package mesh_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
)

// oneBlobBucket relieves zone a.
type oneBlobBucket struct {
	mesh.Bucket
	content   []byte
	digest    digest.Digest
	breaksFor time.Duration // if set, the first stream ends halfway, and an outage of this length follows
	rate      int           // bytes per second of each connection; 0 is unlimited
	isTorn    bool          // the first stream ends halfway, and the object's fault is recorded from then on

	isDown, isDamaged, isSuspected atomic.Bool
	reads                          atomic.Int64 // that were served
}

func (b *oneBlobBucket) Has(d digest.Digest) bool                           { return d == b.digest }
func (b *oneBlobBucket) MayHave(_ context.Context, d digest.Digest) bool    { return b.Has(d) }
func (b *oneBlobBucket) RelievedZones(digest.Digest) []string               { return []string{"a"} }
func (b *oneBlobBucket) ServesZone(zone string) bool                        { return zone == "a" }
func (b *oneBlobBucket) IsReadable(_ context.Context, d digest.Digest) bool { return b.Has(d) }
func (b *oneBlobBucket) ProbeObject(context.Context, digest.Digest) bool    { return !b.isDown.Load() }
func (b *oneBlobBucket) SuspectObject(digest.Digest)                        { b.isSuspected.Store(true) }

func (b *oneBlobBucket) OpenObject(_ context.Context, _ digest.Digest, off int64) (io.ReadCloser, int64, error) {
	time.Sleep(50 * time.Millisecond)
	if b.isDown.Load() {
		return nil, 0, io.ErrClosedPipe
	}
	if b.isTorn && b.reads.Load() > 0 {
		return nil, 0, oci.ErrBlobUnknown
	}
	size := int64(len(b.content))
	body := io.Reader(bytes.NewReader(b.content[off:]))
	if b.isDamaged.Load() {
		body = bytes.NewReader(make([]byte, size-off))
	}
	if b.reads.Add(1) == 1 && b.breaksFor > 0 {
		body = io.MultiReader(io.LimitReader(body, size/2), iotest.ErrReader(io.ErrClosedPipe))
		b.isDown.Store(true)
		time.AfterFunc(b.breaksFor, func() { b.isDown.Store(false) })
	}
	if b.isTorn {
		body = io.LimitReader(body, size/2)
	}
	if b.rate > 0 {
		body = pacedObject{body, b.rate}
	}
	return io.NopCloser(body), size, nil
}

type pacedObject struct {
	io.Reader
	rate int // bytes per second
}

func (o pacedObject) Read(p []byte) (int, error) {
	n, err := o.Reader.Read(p[:min(len(p), 32<<10)])
	time.Sleep(time.Duration(n) * time.Second / time.Duration(o.rate))
	return n, err
}

func newClusterWithSavedBlob(t *testing.T, size int, zones ...string) (*cluster, *oneBlobBucket) {
	b := &oneBlobBucket{content: bytesOf(1, size)}
	b.digest = digest.FromBytes(b.content)
	return newCluster(t, option{replicas: 2, patience: shortLink, config: func(cfg *mesh.BlobsConfig) { cfg.Bucket = b }}, zones...), b
}

func TestBucketInTheOrderOfSources(t *testing.T) {
	t.Parallel()
	const a1, a2, b1 = 0, 1, 2
	for name, row := range map[string]struct {
		reader  int
		holders []int
		isDown  bool
		want    int64
	}{
		"after the members of its zone": {reader: a1, holders: []int{a2}},
		"before other zones":            {reader: a1, holders: []int{b1}, want: 1},
		"unless it fails":               {reader: a1, holders: []int{b1}, isDown: true},
		"elsewhere after all members":   {reader: b1, holders: []int{a1}},
		"but before giving up":          {reader: b1, want: 1},
	} {
		simulateCase(t, name, func(t *testing.T) {
			c, b := newClusterWithSavedBlob(t, 1000, "a", "a", "b")
			b.isDown.Store(row.isDown)
			for _, i := range row.holders {
				c.nodes[i].hold(t, b.content)
			}
			c.nodes[row.reader].mustRead(t, b.content)
			if got := b.reads.Load(); got != row.want {
				t.Errorf("%d reads of the bucket, want %d", got, row.want)
			}
		})
	}
}

func TestNodesShareOneReadOfTheBucket(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"small": 1000, "large": 3 << 20} {
		simulateCase(t, name, func(t *testing.T) {
			c, b := newClusterWithSavedBlob(t, size, "a", "a", "a", "a")
			var pulls sync.WaitGroup
			for _, p := range c.nodes {
				pulls.Go(func() {
					if got, err := p.read(t.Context(), b.digest); !bytes.Equal(got, b.content) {
						t.Errorf("%s: %v", p.id, err)
					}
				})
			}
			pulls.Wait()
			if got := b.reads.Load(); got != 1 {
				t.Errorf("%d reads of the bucket", got)
			}
		})
	}
}

func TestFaultsOfTheBucket(t *testing.T) {
	t.Parallel()
	simulateCase(t, "a broken stream continues", func(t *testing.T) {
		c, b := newClusterWithSavedBlob(t, 2<<20, "a", "a")
		b.breaksFor = 5 * shortLink.Link
		c.nodes[0].mustRead(t, b.content)
	})
	simulateCase(t, "a recorded fault ends the download soon", func(t *testing.T) {
		c, b := newClusterWithSavedBlob(t, 2<<20, "a", "a")
		b.isTorn = true
		for _, p := range slices.Concat(c.nodes, c.nodes) {
			began := time.Now()
			_, err := p.read(t.Context(), b.digest)
			if !errors.Is(err, oci.ErrUnavailable) || errors.Is(err, oci.ErrBlobUnknown) {
				t.Errorf("the pull ended with %v, want only ErrUnavailable", err)
			}
			if took := time.Since(began); took > 3*shortLink.Answer {
				t.Errorf("the pull failed after %v, want at most %v", took, 3*shortLink.Answer)
			}
		}
	})
	simulateCase(t, "an outage is no loss", func(t *testing.T) {
		c, b := newClusterWithSavedBlob(t, 1000, "a", "a")
		b.isDown.Store(true)
		for d, want := range map[digest.Digest]error{b.digest: oci.ErrUnavailable, digest.FromString("unsaved"): oci.ErrBlobUnknown} {
			if _, err := c.nodes[0].read(t.Context(), d); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	})
	simulateCase(t, "wrong bytes put it behind other zones", func(t *testing.T) {
		c, b := newClusterWithSavedBlob(t, 1000, "a", "b")
		b.isDamaged.Store(true)
		c.nodes[1].hold(t, b.content)
		if got, err := c.nodes[0].read(t.Context(), b.digest); err == nil && !bytes.Equal(got, b.content) {
			t.Error("wrong bytes were served")
		}
		until(t, "the object is suspected", b.isSuspected.Load)
		c.nodes[0].mustRead(t, b.content)
	})
}

func TestPushReliesOnlyOnAProbedObjectOfTheBucket(t *testing.T) {
	t.Parallel()
	simulateCase(t, "to skip the upload", func(t *testing.T) {
		c, b := newClusterWithSavedBlob(t, 1000, "a", "-s")
		blobs := c.nodes[1].blobs // a zone without an owner trusts the link of any other blob
		for _, isDown := range []bool{false, true} {
			b.isDown.Store(isDown)
			if blobs.HasLiveCopy(t.Context(), b.digest) == isDown || blobs.HasProvenCopy(t.Context(), b.digest) == isDown {
				t.Errorf("there is a copy: %t", isDown)
			}
		}
		c.nodes[0].hold(t, b.content)
		if !blobs.HasLiveCopy(t.Context(), b.digest) {
			t.Error("a cached copy does not count")
		}
	})
	for name, row := range map[string]struct {
		holder int
		isDown bool
		want   string
	}{
		"as a second zone":        {holder: 1, want: "b"},
		"not in an outage":        {holder: 1, isDown: true, want: "ab"},
		"not beside its own zone": {holder: 0, want: "ab"},
	} {
		simulateCase(t, name, func(t *testing.T) {
			c, b := newClusterWithSavedBlob(t, 1000, "a", "b")
			c.surviveZone()
			c.nodes[row.holder].hold(t, b.content)
			b.isDown.Store(row.isDown)
			err := c.nodes[0].blobs.ConfirmInTwoZones(t.Context(), func() ([]digest.Digest, error) { return []digest.Digest{b.digest}, nil })
			if zones := c.zonesWith(b.digest); zones != row.want || err != nil {
				t.Errorf("the disks of %q hold the blob, %v", zones, err)
			}
		})
	}
}
