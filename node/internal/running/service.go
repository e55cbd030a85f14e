package running

import (
	"context"
	"iter"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// Catalog is the part of metadata.Catalog that this package reads.
type Catalog interface {
	Members() []metadata.Member
	TagHere(repo, tag string) (metadata.TagDetails, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
}

// Mirror gets manifests from upstreams. mirror.Mirror implements it.
type Mirror interface {
	Names() func(repo string) bool
	Wants(repo string) bool
	UpstreamRevisions() map[string]uint64
	FetchManifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, error)
	Want(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) error
}

// Config connects a Service. All fields are required.
type Config struct {
	ID       string // this node's UUID
	Zone     string
	Catalog  Catalog
	Settings settings.Store
	Mirror   Mirror
	Client   *http.Client // sends requests to https://<member UUID>/

	Alive    func() []string // UUIDs of the members that are up
	IsLeader func() bool
	// Locate returns the UUIDs of the live members that hold each blob.
	Locate func(ctx context.Context, blobs []digest.Digest) (map[digest.Digest][]string, error)
	// ReadManifest reads a manifest that is stored as a blob.
	ReadManifest func(ctx context.Context, d digest.Digest) ([]byte, error)
	// FindRepository returns any repository that has a manifest, or "".
	FindRepository func(d digest.Digest) string
	// ListManifestsUsing returns the manifests of a repository that reference a blob.
	ListManifestsUsing func(repo string, blob digest.Digest) []digest.Digest
	// CheckUnblocked returns an error for a manifest that is blocked.
	CheckUnblocked func(repo string, d digest.Digest) error
	// BlocksRevision changes when a block is added.
	BlocksRevision func() uint64
	// Capacity returns how many bytes of different blobs fit into the mesh, or 0 if that is unknown.
	Capacity func() int64

	// Interval is the time between the calls of StoreReports and of FetchManifests, and the unit of the other delays.
	Interval time.Duration
	Day      time.Duration // the unit in which entries age
	Now      func() time.Time
	Log      *slog.Logger
}

// Service is one node's part in keeping the running images. It implements api.Machines.
type Service struct {
	cfg          Config
	union        settings.Cache[*union]
	reports      reportTable
	fetches      fetchTable
	known        machineMemory
	started      time.Time
	status       cached.Value[assessment] // one asks all members, so it is made only on demand
	statusWanted chan struct{}            // capacity 1; makes Run assess

	lastNewDay time.Time // when this process started, or last counted a day; only StoreReports uses it

	refusedReports, refusedImages atomic.Int64
}

// New returns a Service, and starts nothing.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, started: cfg.Now(), lastNewDay: cfg.Now(), statusWanted: make(chan struct{}, 1)}
}

// CountRefusals returns how often this node has refused a report, and an image for which the union had no room.
func (s *Service) CountRefusals() (reports, images int64) {
	return s.refusedReports.Load(), s.refusedImages.Load()
}

// checkLinks compares the image that ref names with the links of its repository, for the platform of i.
func (s *Service) checkLinks(ctx context.Context, i image, ref oci.Reference) (oci.Completeness, error) {
	root, err := s.resolveStored(i.Repo, ref)
	if err != nil {
		return oci.Completeness{}, err
	}
	visits := s.walkImage(ctx, i.Repo, root, s.choosePlatform(ctx, i, root))
	return oci.Check(visits, metadata.NewLinkLookup(s.cfg.Catalog, i.Repo))
}

// walkImage visits root, and the manifests below it for a platform.
func (s *Service) walkImage(ctx context.Context, repo string, root digest.Digest, p v1.Platform) iter.Seq2[oci.Visit, error] {
	filter := oci.WalkFilter{Platforms: []v1.Platform{p}, SkipAttestations: true}
	return oci.Walk(ctx, root, metadata.NewLoader(s.cfg.Catalog, repo, s.cfg.ReadManifest), filter)
}

// resolveStored returns the manifest that ref names in this replica.
func (s *Service) resolveStored(repo string, ref oci.Reference) (digest.Digest, error) {
	if ref.Tag != "" {
		tag, err := s.cfg.Catalog.TagHere(repo, ref.Tag)
		if err == nil && tag.Digest == "" {
			err = oci.ErrManifestUnknown
		}
		return tag.Digest, err
	}
	_, err := s.cfg.Catalog.ManifestHere(repo, ref.Digest)
	return ref.Digest, err
}
