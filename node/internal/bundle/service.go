package bundle

import (
	"context"
	"io"
	"iter"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// maxConcurrent limits the exports, and the imports with their dry runs, on one node. Each holds its manifests in memory.
const maxConcurrent = 4

// Catalog is the metadata of the mesh; metadata.Catalog implements it.
type Catalog interface {
	Sync(ctx context.Context) error
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	TagHere(repo, tag string) (metadata.TagDetails, error)
	Referrers(ctx context.Context, repo string, subject digest.Digest, artifactType string, p metadata.Page) (metadata.List[v1.Descriptor], error)
	Images(ctx context.Context, visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool) error
	Parts(repo string, d digest.Digest, fn func(blobs []digest.Digest) error) (whole bool, err error)
	Linking(d digest.Digest, after string, n int) ([]string, error)
	Referenced(ds []digest.Digest) ([]bool, error)

	Applied() uint64
	LogTime() time.Time
	InlineLimit() int
	LinkBlob(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error
	PutManifest(ctx context.Context, p metadata.Put) error
}

// Blobs reads and stores blobs anywhere in the mesh; mesh.Blobs implements it.
type Blobs interface {
	OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	HasLiveCopy(ctx context.Context, d digest.Digest) bool
	ExpectBlobs(ctx context.Context, sizes iter.Seq[int64])
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Renew(ctx context.Context, d digest.Digest) error
}

// Deltas encodes deltas and rebuilds blobs from them; mesh.Blobs implements it.
type Deltas interface {
	EncodeDeltaInFormats(
		ctx context.Context, repo string, blob oci.Descriptor, receiverHas map[digest.Digest]bool, formats []string,
	) (*mesh.DeltaFile, error)
	OpenDelta(ctx context.Context, content io.Reader, size int64, bases []digest.Digest) (io.ReadCloser, error)
}

// Disk is this node's blob store; disk.Store implements it.
type Disk interface {
	Room() (int64, error)
	MeasureCache(ctx context.Context) int64
	Check(ctx context.Context, d digest.Digest) error
}

// Mirror supplies what a mirrored repository has not stored; mirror.Mirror implements it.
type Mirror interface {
	Resolve(host, name string) (repo string, ok bool)
	Wants(repo string) bool
	Manifest(ctx context.Context, repo string, ref oci.Reference) (d digest.Digest, warning string, err error)
	Blob(ctx context.Context, repo string, d digest.Digest) (size int64, err error)
	Open(ctx context.Context, repo string, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error)
}

// Prefetcher fetches from an upstream by the rules for pins; prefetch.Service implements it.
type Prefetcher interface {
	FetchAttachments(ctx context.Context, image sitelist.Image) error
	MoveTag(ctx context.Context, repo, tag string, platforms []v1.Platform) error
}

// Lists computes site lists; fleet.Centre implements it.
type Lists interface {
	ListForSite(ctx context.Context, name string) (sitelist.List, error)
	DescribeUnmatchedPins(ctx context.Context, site string) ([]string, error)
	ListForPins(ctx context.Context, pins []admin.SitePin) (sitelist.List, error)
}

// Applier makes the tags follow a site list; edge.Applier implements it.
type Applier interface {
	Apply(ctx context.Context, list sitelist.List, opts edge.ApplyOptions) (edge.ApplyResult, error)
	FindScope(patterns string, list sitelist.List) (string, error)
	Listed(scope string) (sitelist.List, bool)
	RecordImport(ctx context.Context, images []sitelist.Image) error
	MakeRoomForImport(ctx context.Context, bytes int64, images []sitelist.Image, mustSuffice bool) error
}

// Sealer encrypts with the mesh's secret; trust.Trust implements it.
type Sealer interface {
	Seal(purpose, text string) ([]byte, error)
	Unseal(purpose string, sealed []byte) (text string, current bool, err error)
}

// Config holds the dependencies of a Service. All fields are required.
type Config struct {
	Catalog  Catalog
	Settings settings.Store
	Blobs    Blobs
	Deltas   Deltas
	Disk     Disk
	Mirror   Mirror
	Lists    Lists
	Applier  Applier
	Sealer   Sealer

	Prefetcher Prefetcher
	// IsFromList reports whether a site list has brought an image to this mesh.
	IsFromList func(repo string, d digest.Digest) bool
	// ReadManifest reads a manifest that is stored as a blob.
	ReadManifest func(context.Context, digest.Digest) ([]byte, error)
	// BuildReceipt returns the report for an inventory, without Site and Applied.
	BuildReceipt func(context.Context) (admin.Receipt, error)
	// IsImmutable reports whether the access policy keeps a tag from moving.
	IsImmutable func(repo, tag string) bool
	// Storage returns the share of new blobs that this node must keep, between 0 and 1, and whether its
	// disk may hold cached blobs that it can evict.
	Storage    func() (share float64, hasCache bool)
	FormatSize func(bytes int64) string
	Log        *slog.Logger

	// CheckFromCentre is optional. It returns nil for a repository that a polled list may change.
	CheckFromCentre func(repo string) error
}

// Service exports and imports bundles. It implements api.Bundles.
type Service struct {
	cfg                      Config
	exportSlots, importSlots chan struct{} // semaphores
	// importing is held by the import that stores content. A second one would count the same free space,
	// and could delete blobs that the first relies on.
	importing chan struct{} // capacity 1

	lastDryRun atomic.Pointer[time.Time] // see catchUpForPlan
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, exportSlots: make(chan struct{}, maxConcurrent), importing: make(chan struct{}, 1), importSlots: make(chan struct{}, maxConcurrent)}
}

func tryAcquireSlot(slots chan struct{}, what string) (release func(), _ error) {
	select {
	case slots <- struct{}{}:
		return func() { <-slots }, nil
	default:
		return nil, oci.ErrTooManyRequests.Because("this node is running %d %s of bundles already: wait, or use another node", maxConcurrent, what)
	}
}
