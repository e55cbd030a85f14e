package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	testBucketURL = "s3://layers/mesh"
	// bucketDocument relieves the only zone of a mesh. Further fields can be appended.
	bucketDocument = "bucket:\n  url: " + testBucketURL + "\n"
)

var errBucketDown = errors.New(testBucketURL + ": connection refused")

// memoryBucket is a BucketReader that all nodes of a test share. The zero value is empty, and has no marker.
type memoryBucket struct {
	owner   atomic.Value // string: the mesh that the marker names
	objects sync.Map     // by digest: the bytes, or the error that a request gets
	isDown  atomic.Bool
	expires atomic.Bool // a lifecycle rule covers all objects

	probes, reads atomic.Int64 // requests for objects
	snapshots     []string     // only saveToBucket uses it
}

// connect is an option of newCluster.
func (b *memoryBucket) connect(cfg *Config) {
	cfg.NewBucketReader = func(admin.Bucket) (BucketReader, error) { return b, nil }
}

func (b *memoryBucket) ReadOwner(context.Context) (string, bool, error) {
	owner, hasMarker := b.owner.Load().(string)
	switch {
	case b.isDown.Load():
		return "", false, errBucketDown
	case !hasMarker:
		return "", false, fs.ErrNotExist
	}
	return owner, false, nil
}

func (b *memoryBucket) ProbeBlob(_ context.Context, d digest.Digest, _ int64) (int64, bool, error) {
	b.probes.Add(1)
	content, err := b.readObject(d)
	return int64(len(content)), b.expires.Load(), err
}

func (b *memoryBucket) OpenBlob(_ context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	b.reads.Add(1)
	content, err := b.readObject(d)
	if err != nil {
		return nil, 0, err
	}
	size := int64(len(content))
	return io.NopCloser(bytes.NewReader(content[min(off, size):])), size, nil
}

func (b *memoryBucket) readObject(d digest.Digest) ([]byte, error) {
	if b.isDown.Load() {
		return nil, errBucketDown
	}
	object, _ := b.objects.Load(d)
	switch object := object.(type) {
	case []byte:
		return object, nil
	case error:
		return nil, object
	}
	return nil, fs.ErrNotExist
}

// newBucketCluster returns a mesh of one zone, which its bucket relieves. Nothing is saved yet. Its nodes have no
// cache, unless change sets CacheSize.
func newBucketCluster(t *testing.T, nodes int, change ...func(*Config)) (*cluster, *memoryBucket) {
	t.Helper()
	b := &memoryBucket{}
	c := newCluster(t, nodes, append([]func(*Config){b.connect, withoutCache}, change...)...)
	c.applyDocument(bucketDocument)
	return c, b
}

// saveToBucket takes the steps of "bucket save" through node 0, and returns once that node has the marks. It prunes nothing.
func (c *cluster) saveToBucket(b *memoryBucket) {
	c.t.Helper()
	api := c.webhookClient(0)
	b.owner.CompareAndSwap(nil, c.nodes[0].catalog.Cluster().ID)
	start := admin.BucketSaveStart{URL: testBucketURL, Snapshot: fmt.Sprint("snapshot-", len(b.snapshots)), Snapshots: b.snapshots, IntervalSeconds: 3600}
	save, err := api.BeginBucketSave(c.t.Context(), start)
	if err != nil {
		c.t.Fatal(err)
	}
	b.snapshots = append(b.snapshots, start.Snapshot)
	wanted, err := c.nodes[0].catalog.Wanted("", admin.MaxBucketBlobs)
	if err != nil {
		c.t.Fatal(err)
	}
	step := admin.BucketSaveStep{ID: save.ID, End: &admin.BucketSaveEnd{SavedAt: save.BeganAt}}
	for _, blob := range wanted {
		if content, isHeld := c.readFromAnyDisk(blob.Digest); isHeld && !c.nodes[0].bucket.Has(blob.Digest) {
			b.objects.Store(blob.Digest, content)
			step.Verified = append(step.Verified, blob.Digest)
		}
	}
	if err := api.ContinueBucketSave(c.t.Context(), step); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) readFromAnyDisk(d digest.Digest) (content []byte, isHeld bool) {
	for i := range c.nodes {
		if content, err := os.ReadFile(c.blobFile(i, d)); err == nil {
			return content, true
		}
	}
	return nil, false
}

// withoutCache makes each pass evict all that it may.
func withoutCache(cfg *Config) { cfg.CacheSize = "0" }

// awaitEvicted runs passes until no disk has any of ds. They must not fit the cache.
func (c *cluster) awaitEvicted(ds ...digest.Digest) {
	c.t.Helper()
	c.heal("the eviction", c.others(), func() error {
		for _, d := range ds {
			if holders := c.holders(d, c.others()); len(holders) > 0 {
				return fmt.Errorf("%s is held by %v", d, holders)
			}
		}
		return nil
	})
}

// moveToBucket saves everything, and waits until only the bucket has the layers of images.
func (c *cluster) moveToBucket(b *memoryBucket, images ...image) {
	c.t.Helper()
	c.saveToBucket(b)
	for _, img := range images {
		c.awaitEvicted(img.layer())
	}
}

// setBucketDown begins or ends an outage, and waits until all nodes know what it means for the saved blob d.
func (c *cluster) setBucketDown(b *memoryBucket, isDown bool, d digest.Digest) {
	c.t.Helper()
	b.isDown.Store(isDown)
	c.await("the state of the bucket", func() error {
		for _, n := range c.nodes {
			if n.bucket.IsReadable(c.t.Context(), d) == isDown {
				return fmt.Errorf("%s has not noticed it", n.cfg.Name)
			}
		}
		return nil
	})
}

func (b *memoryBucket) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, _ []string) (int64, bool, error) {
	return b.ProbeBlob(ctx, d, size)
}

func (b *memoryBucket) ListBlobs(_ context.Context, visit func(digest.Digest, int64, bool)) error {
	if b.isDown.Load() {
		return errBucketDown
	}

	sizes := map[digest.Digest]int64{}
	for d, object := range b.objects.Range {
		if content, isReadable := object.([]byte); isReadable {
			sizes[d.(digest.Digest)] = int64(len(content))
		}
	}
	for _, d := range slices.Sorted(maps.Keys(sizes)) {
		visit(d, sizes[d], false)
	}
	return nil
}

// FindNewestSnapshot takes the last snapshot for one that was just made.
func (b *memoryBucket) FindNewestSnapshot(context.Context) (string, time.Time, error) {
	if len(b.snapshots) == 0 {
		return "", time.Time{}, nil
	}
	return b.snapshots[len(b.snapshots)-1], time.Now(), nil
}
