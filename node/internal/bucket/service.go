package bucket

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// Reader reads a bucket's directory. Each method returns fs.ErrNotExist only if the server has said that there is no such
// object, and gives up on a silent server within seconds. Other errors name their remedy.
type Reader interface {
	// ReadOwner returns the ID of the mesh that the marker names. isBackup means that the directory holds ordinary backups.
	ReadOwner(ctx context.Context) (mesh string, isBackup bool, err error)
	// ProbeBlob reads the last byte of d, which has size bytes. stored is the object's size, or -1 if it ends earlier.
	// expires means that a lifecycle rule will delete it.
	ProbeBlob(ctx context.Context, d digest.Digest, size int64) (stored int64, expires bool, err error)
	// ProbeBlobIgnoring is ProbeBlob, except that an expiry by one of the named rules does not count.
	ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, rules []string) (stored int64, expires bool, err error)
	// ListBlobs calls visit for each object that is named after a digest, in their order.
	ListBlobs(ctx context.Context, visit func(d digest.Digest, size int64, isArchived bool)) error
	// FindNewestSnapshot returns zero values if there is none.
	FindNewestSnapshot(ctx context.Context) (name string, madeAt time.Time, _ error)
	// OpenBlob returns the bytes of d from off, and the size of the whole object.
	OpenBlob(ctx context.Context, d digest.Digest, off int64) (body io.ReadCloser, size int64, err error)
}

// Config holds the dependencies of a Service.
type Config struct {
	ID       string // this node's UUID
	Catalog  *metadata.Catalog
	Settings settings.Store
	Disk     Disk
	Ring     func() *ring.Ring
	Peers    *http.Client // sends requests to https://<member UUID>/
	// NewReader sends no request. It fails if this node has no key, or must not use a bucket.
	NewReader func(admin.Bucket) (Reader, error)
	// FeatureLevel returns the level of the mesh, which savers read from the status.
	FeatureLevel func() uint32
	// LocateBlobs returns the IDs of the live members that hold each blob.
	LocateBlobs func(context.Context, []digest.Digest) (map[digest.Digest][]string, error)
	// FindLastCopies reports for each unlinked blob whether a mirrored image has it that no upstream can supply.
	FindLastCopies func([]digest.Digest) ([]bool, error)
	// IsHeld reports whether this node has a blob, and FetchBlob stores one here.
	IsHeld    func(digest.Digest) bool
	FetchBlob func(context.Context, digest.Digest) error
	// ListSiteImages returns the images whose blobs keep their homes, from the local replica.
	ListSiteImages func() (map[oci.ImageID]bool, error)
	// MeasureCache returns the bytes of this node's cached copies, as of the last reconcile pass.
	MeasureCache func() int64
	// HasRepeatedPushes is the method of mesh.Blobs.
	HasRepeatedPushes func() bool
	// RecountBlobs is told of blobs whose availability or homes have changed without a log entry; nil stands for all.
	// WakeRepair makes a reconcile pass due. Neither may block.
	RecountBlobs func([]digest.Digest)
	WakeRepair   func()
	Log          *slog.Logger
}

// Service implements mesh.Bucket, and the routes of the bucket. It is safe for concurrent use.
type Service struct {
	cfg       Config
	targets   settings.Cache[*target]
	traffic   traffic
	checkDue  chan struct{} // capacity 1
	returnDue chan struct{} // capacity 1
	room      roomState
}

// target is one revision of the section, with what this node has learned about its bucket.
type target struct {
	admin.Bucket
	settingID string
	revision  uint64
	reader    Reader

	marker   cached.Value[markerCheck]
	suspects suspectSet
	findings cached.Value[*findings]
	usage    cached.Value[admin.BucketUsage]
	summary  cached.Value[*admin.BucketStatus]

	replaceable cached.Value[int64]
	siteBlobs   cached.Value[blobSet]
	announced   atomic.Pointer[markerCheck] // the last result of checkMarker
}

// New returns a Service. The caller calls Run.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, checkDue: make(chan struct{}, 1), returnDue: make(chan struct{}, 1)}
}

// current returns nil if the mesh has no bucket. While the settings cannot be read, the last ones apply.
func (s *Service) current() *target {
	t, err := s.targets.Get(s.cfg.Settings.Version, s.loadTarget)
	if err != nil {
		return s.targets.Last()
	}
	return t
}

func (s *Service) loadTarget() (*target, error) {
	row, err := readSetting(s.cfg.Settings)
	if err != nil {
		return nil, err
	}
	last := s.targets.Last()
	switch {
	case row.ID == "" && last == nil:
		return nil, nil
	case last != nil && last.revision == row.Revision:
		return last, nil
	}
	s.cfg.RecountBlobs(nil)
	s.wakeRepairAndEviction()
	if row.ID == "" {
		return nil, nil
	}
	t := s.newTarget(row.Value)
	t.settingID = row.ID
	t.revision = row.Revision
	return t, nil
}

func (s *Service) newTarget(spec admin.Bucket) *target {
	reader, err := s.cfg.NewReader(spec)
	if err != nil {
		reader = failingReader{err}
	}
	return &target{Bucket: spec, reader: countingReader{reader, &s.traffic}}
}

// failingReader is the Reader of a node that cannot send requests to the bucket.
type failingReader struct{ err error }

func (r failingReader) ReadOwner(context.Context) (string, bool, error) { return "", false, r.err }

func (r failingReader) ProbeBlob(context.Context, digest.Digest, int64) (int64, bool, error) {
	return 0, false, r.err
}

func (r failingReader) ProbeBlobIgnoring(context.Context, digest.Digest, int64, []string) (int64, bool, error) {
	return 0, false, r.err
}

func (r failingReader) ListBlobs(context.Context, func(digest.Digest, int64, bool)) error {
	return r.err
}

func (r failingReader) FindNewestSnapshot(context.Context) (string, time.Time, error) {
	return "", time.Time{}, r.err
}

func (r failingReader) OpenBlob(context.Context, digest.Digest, int64) (io.ReadCloser, int64, error) {
	return nil, 0, r.err
}

// findSaved returns the bucket if d is marked as saved, and otherwise nil.
func (s *Service) findSaved(d digest.Digest) *target {
	t := s.current()
	if t == nil {
		return nil
	}
	if isSaved, _ := s.cfg.Catalog.IsInBucket(d); !isSaved { // without its mark, a blob keeps all its homes
		return nil
	}
	return t
}

// Has implements mesh.Bucket.
func (s *Service) Has(d digest.Digest) bool { return s.findSaved(d) != nil }

// MayHave implements mesh.Bucket. Other members may have evicted a blob before this one has applied its mark.
func (s *Service) MayHave(ctx context.Context, d digest.Digest) bool {
	t := s.current()
	if t == nil {
		return false
	}
	if s.Has(d) {
		return true
	}

	blob := s.lookUpBlob(d)
	if blob.Digest == "" || (blob.IsUnlinked && !s.isLastCopy(d)) {
		return false
	}
	if blob.IsUnlinked {
		_ = s.syncCatalog(ctx) // most of these were never pulled, and a node without a leader must still deny them
		exists, err := s.hasUnmarkedObject(ctx, t, d)
		return s.Has(d) || exists || err != nil
	}
	return s.syncCatalog(ctx) != nil || s.Has(d)
}

// RelievedZones implements mesh.Bucket.
func (s *Service) RelievedZones(d digest.Digest) []string {
	t := s.findSaved(d)
	if t == nil || !s.relievesDisks(t) || s.isKeptForSites(t, d) {
		return nil
	}
	return t.Zones
}

// relievesDisks reports whether saved blobs may leave any disk.
func (s *Service) relievesDisks(t *target) bool {
	return len(t.Zones) > 0 && s.lastFindings(t).isReliable()
}

// ServesZone implements mesh.Bucket.
func (s *Service) ServesZone(zone string) bool {
	t := s.current()
	return t != nil && slices.Contains(t.Zones, zone)
}

// lookUpBlob returns the zero value if nothing references d, or the metadata cannot be read.
func (s *Service) lookUpBlob(d digest.Digest) metadata.BucketBlob {
	blobs, err := s.cfg.Catalog.BucketBlobs(d, 1)
	if err != nil {
		return metadata.BucketBlob{}
	}
	if len(blobs) == 0 || blobs[0].Digest != d {
		return metadata.BucketBlob{}
	}
	return blobs[0]
}

// syncTimeout is how long a client or a full disk waits for the leader.
const syncTimeout = 2 * time.Second

func (s *Service) syncCatalog(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return s.cfg.Catalog.Sync(ctx)
}

// visitBlobs calls visit with the blobs that must stay in the bucket once they are there, in the order of their digests,
// until it returns false.
func (s *Service) visitBlobs(ctx context.Context, after digest.Digest, visit func(metadata.BucketBlob) bool) error {
	for ctx.Err() == nil {
		page, err := s.cfg.Catalog.BucketBlobs(after, admin.MaxBucketBlobs)
		if err != nil {
			return err
		}
		for _, blob := range page {
			if blob.Digest != after && !visit(blob) {
				return nil
			}
		}
		if len(page) < admin.MaxBucketBlobs {
			return nil
		}

		after = page[len(page)-1].Digest
		progress.SetDigest(ctx, after)
	}
	return context.Cause(ctx)
}
