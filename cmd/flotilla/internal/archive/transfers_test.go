package archive

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// farBucket delays each request, and records the most blobs and bytes that were in transit at once.
type farBucket struct {
	s3 *fakeS3

	mu                      sync.Mutex
	requests, bytes         int64
	peakRequests, peakBytes int64
}

const roundTrip = 30 * time.Millisecond

func (b *farBucket) add(requests, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests += requests
	b.bytes += bytes
	b.peakRequests = max(b.peakRequests, b.requests)
	b.peakBytes = max(b.peakBytes, b.bytes)
}

func (b *farBucket) send(r *http.Request) (*http.Response, error) {
	resp, err := b.s3.send(r)
	if strings.Contains(r.URL.Path, blobsDir) {
		size := r.ContentLength + max(resp.ContentLength, 0)
		b.add(1, size)
		defer b.add(-1, -size)
	}
	time.Sleep(roundTrip)
	return resp, err
}

func (b *farBucket) wantPeak(t *testing.T, step string, requests int64) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.peakRequests != requests || b.peakBytes > transferMemory {
		t.Errorf("%s: %d requests with %d bytes at once, want %d", step, b.peakRequests, b.peakBytes, requests)
	}
	b.peakRequests = 0
	b.peakBytes = 0
}

// emptyMesh is a Mesh that has no blobs, and takes all.
type emptyMesh struct{ Mesh }

func (emptyMesh) RelinkBlob(context.Context, string, digest.Digest) error {
	return errCut
}

func (emptyMesh) RestoreBlob(_ context.Context, _ string, d digest.Digest, content io.Reader) error {
	return copyVerified(io.Discard, content, d)
}

func TestTransfersShareOneBudget(t *testing.T) {
	for size, want := range map[int]int64{10: bucketTransfers, transferMemory/5 - 10: 5} {
		withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
			far := &farBucket{s3: s3}
			d := lockTestDirectory(t, openBucket("", far.send))
			var blobs []string
			for i := range want + 2 {
				blobs = append(blobs, fmt.Sprint(i, strings.Repeat("x", size)))
			}
			must(d.tryAdd(strings.Join(blobs, " ")))
			far.wantPeak(t, "backup", want)
			snapshot := must(OpenSnapshot(t.Context(), d.store, ""))
			must(0, snapshot.WriteArchive(t.Context(), io.Discard))
			far.wantPeak(t, "restore", want)
			if want != bucketTransfers { // the other steps hold no blob in memory
				return
			}
			must(d.RemoveDamaged(t.Context(), func(_, _ int64) {}))
			far.wantPeak(t, "verify", want)
			plan := &RepositoryRestore{mesh: emptyMesh{}, source: snapshot, isRestored: map[digest.Digest]bool{}}
			plan.backup.Blobs = snapshot.stored
			must(0, ApplyPlans(t.Context(), []*RepositoryRestore{plan}, func(int) {}))
			far.wantPeak(t, "restore of a repository", want)
		})
	}
}

func TestPartsShareTheBudget(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		far := &farBucket{s3: s3}
		d := lockTestDirectory(t, openBucket("", far.send))
		must(d.tryAdd(strings.Repeat("x", transferMemory+minPartSize)))
		far.wantPeak(t, "backup", transferMemory/minPartSize)
	})
}

func TestOneFailedUploadCommitsNothing(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if strings.HasSuffix(r.URL.Path, digest.FromString("c").Encoded()) {
				time.Sleep(time.Second) // until the whole archive is read
				return refuse(http.StatusForbidden, "QuotaExceeded")
			}
			return s3.send(r)
		}))
		_, err := d.tryAdd("a b c")
		wantError(t, err, "the bucket is full")
		d.wantSnapshots()
	})
}

func TestArchivedObjectsAreNamed(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		d := lockTestDirectory(t, openBucket("", s3.send))
		old := must(d.tryAdd("old deep instant"))
		nameOf := func(blob string) string { return blobName(digest.FromString(blob)) }
		oldMetadata := snapshotFileName(old.Snapshot, metadataFile)
		for name, class := range map[string]string{nameOf("old"): "GLACIER", nameOf("deep"): "DEEP_ARCHIVE", nameOf("instant"): "GLACIER_IR", oldMetadata: "GLACIER"} {
			object := s3.Objects[name]
			object.Class = class
			s3.Objects[name] = object
		}
		want := func(step string, got Archived, names ...string) {
			t.Helper()
			slices.Sort(names)
			if !slices.Equal(got.Objects, names) || got.Total != len(names) {
				t.Errorf("%s: %+v, want %v", step, got, names)
			}
		}
		d.add("new", "new deep instant", admin.BackupReport{})
		want("backup", d.Archived(), nameOf("old"), nameOf("deep"), oldMetadata)
		snapshot := must(OpenSnapshot(t.Context(), openBucket("", s3.send), ""))
		want("snapshot", snapshot.Archived(), nameOf("deep"))
		want("other snapshots", snapshot.ArchivedOfOthers(), nameOf("old"), oldMetadata)
		plan := &RepositoryRestore{}
		plan.backup.Blobs = blobSizes{digest.FromString("deep"): 4, digest.FromString("new"): 3}
		want("repository", snapshot.ArchivedOf([]*RepositoryRestore{plan}), nameOf("deep"))
		must(d.Prune(t.Context(), 1))
		want("after pruning", d.Archived(), nameOf("deep"))
	})
}
