package node

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/bucket"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// BucketReader reads the directory of a mesh in an S3 bucket.
type BucketReader = bucket.Reader

func (n *Node) bucketFeature() feature {
	return feature{
		name:     "bucket",
		metrics:  n.collectBucketMetrics,
		warnings: bucket.ListWarningSources(),
		jobs: []job{{
			name:     "return last copies from the bucket",
			interval: 10 * time.Minute,
			trigger:  func() <-chan struct{} { return n.bucket.ReturnDue() },
			run:      func(ctx context.Context) { n.bucket.ReturnLastCopies(ctx) },
		}},
		sections: &documentSections{
			live:      func() []settings.Section { return []settings.Section{n.bucket.Section()} },
			dryRun:    func(*mirror.Mirror) []settings.Section { return []settings.Section{bucket.SectionForDryRun()} },
			addChecks: func(c *api.EntryChecks) { c.Bucket = bucket.Check },
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.Handle("POST "+bucket.Path, n.bucket.Handler(writePeerError))
		},
	}
}

// openBucket runs before openBlobs. Nothing calls the service until the blobs are open.
func (n *Node) openBucket() *bucket.Service {
	return bucket.New(bucket.Config{
		ID:           n.id(),
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		Ring:         n.members.Ring,
		Peers:        n.memberClient,
		NewReader:    n.newBucketReader,
		FeatureLevel: n.catalog.Level,
		LocateBlobs: func(ctx context.Context, ds []digest.Digest) (map[digest.Digest][]string, error) {
			found, err := n.blobs.Where(ctx, ds)
			return found.Holders, err
		},
		FindLastCopies: mirroredBlobs{n}.findLastCopies,
		IsHeld:         n.disk.Has,
		FetchBlob:      func(ctx context.Context, d digest.Digest) error { return n.blobs.Fetch(ctx, "", d) },
		ListSiteImages: n.protection.ListSiteImages,
		Disk:           n.disk,
		RecountBlobs:   n.census.OnBlobs,
		WakeRepair:     func() { n.blobs.Wake() },
		MeasureCache:   func() int64 { return n.blobs.Health().CacheBytes },
		Log:            n.log,

		HasRepeatedPushes: func() bool { return n.blobs.HasRepeatedPushes() },
	})
}

func (n *Node) newBucketReader(spec admin.Bucket) (bucket.Reader, error) {
	switch {
	case n.cfg.EdgeOf != "":
		return nil, errors.New("a site keeps all its images on its disks: give the bucket to its centre")
	case n.cfg.NoOutside:
		return nil, errors.New("it runs with --outside=false, but every member needs a route to the bucket")
	case n.cfg.NewBucketReader == nil:
		return nil, errors.New("its program has no S3 client")
	}
	return n.cfg.NewBucketReader(spec)
}

// checkBlobDisk is disk.Store.Full, except that a disk which a save is about to relieve is not full.
func (n *Node) checkBlobDisk() error { return n.bucket.ExplainFullDisk(n.disk.Full()) }
