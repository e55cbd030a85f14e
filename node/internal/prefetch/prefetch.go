package prefetch

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Catalog is the metadata that this package reads. metadata.Catalog implements it.
type Catalog interface {
	ViewTags(fn func(*metadata.TagView) error) error
	Sync(ctx context.Context) error
	Applied() uint64
	Members() []metadata.Member
	Manifest(ctx context.Context, repo string, ref oci.Reference) (metadata.Manifest, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	ImagesIn(
		ctx context.Context, scope metadata.Scope,
		sees func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool,
	) error
	SpaceOf(ctx context.Context, repo string) (metadata.Space, error)
	HomesWithDigests(ds []digest.Digest, see func(i int, repo, tag string) metadata.Look) error
	Parts(repo string, d digest.Digest, fn func(blobs []digest.Digest) error) (whole bool, err error)
	Attachments(repo string, d digest.Digest) ([]digest.Digest, error)
	Wanted(after digest.Digest, n int) ([]metadata.Want, error)
}

// Blobs copies and locates blobs in the mesh. mesh.Blobs implements it.
type Blobs interface {
	Keep(ctx context.Context, repo string, ds []digest.Digest) error
	Fetch(ctx context.Context, repo string, d digest.Digest) error
	Wake()
	Nudge(ctx context.Context, node string)
	Where(ctx context.Context, ds []digest.Digest) (mesh.Whereabouts, error)
	CopyStates(ctx context.Context, node string, ds []digest.Digest) ([]ring.CopyState, error)
	TransfersTo(ctx context.Context, ids []string) []mesh.Transfer
	HealthOf(ctx context.Context, node string) (mesh.Health, error)
}

// Mirror copies and releases the images of upstreams. mirror.Mirror implements it.
type Mirror interface {
	Resolve(host, name string) (repo string, ok bool)
	Names() func(repo string) bool
	PatternResolver(from settings.Reader) (func(pattern string) (resolved string, isMirrored bool), error)
	Open(ctx context.Context, repo string, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error)

	UpstreamRevisions() map[string]uint64
	Wants(repo string) bool
	Want(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) error
	Diff(ctx context.Context, repo string, d digest.Digest) (mirror.ImageDiff, error)
	Keep(ctx context.Context, repo string, d digest.Digest) error
	KeepAtOwners(ctx context.Context, repo string, d digest.Digest) error

	OnlineRepos(pattern string) func(repo string) bool
	FetchManifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, error)
	UpstreamRepositories(ctx context.Context, pattern string) (mirror.RepositoryList, error)
	UpstreamTags(ctx context.Context, repo string) ([]string, error)
	UpstreamReferrers(ctx context.Context, repo string, subject digest.Digest) ([]v1.Descriptor, error)
	CoveringSync(repoPattern, tagPattern string, platforms []v1.Platform) (last admin.SyncStatus, found bool)

	ReleasableRepos(ctx context.Context) ([]string, error)
	ReleaseUnrequired(ctx context.Context, repo string) error
	ReleaseUnclassified(ctx context.Context, repos oci.Pattern, wasCovered func(tags []string) bool, isPinned func(repo string, tags []string) (bool, error))
}

// Members is gossip's view of the mesh. mesh.Members implements it.
type Members interface {
	Ring() *ring.Ring
	Down(id string) bool
}

// Config has the dependencies that the node supplies. All fields but the durations are required.
type Config struct {
	ID       string // this node's UUID
	Zone     string
	Catalog  Catalog
	Settings settings.Store
	Blobs    Blobs
	Mirror   Mirror
	Members  Members
	Client   *http.Client // for requests to other members

	IsLeader    func() bool
	IsValidZone func(name string) bool
	// ReadManifest reads a manifest that is too large for the Raft log, and is stored as a blob.
	ReadManifest func(ctx context.Context, d digest.Digest) ([]byte, error)
	// CopyFailures asks members which blobs they failed to copy, the latest first. A member that
	// does not answer soon is missing from the result.
	CopyFailures func(ctx context.Context, ids []string) map[string][]mesh.Failure

	// Bucket, if set, has the saved blobs.
	Bucket Bucket
	// SitePins, if set, supplies the pins for sites, whose mirrored images the mesh holds.
	SitePins SitePins
	// RunningPins, if set, returns the pins of running images. They follow no upstream, and have a status of their own.
	RunningPins func(from settings.Reader) ([]admin.Pin, error)

	// RetryDelay is the first delay before a failed task runs again; 0 means 5 s. It doubles up
	// to 10 minutes.
	RetryDelay time.Duration
	// FollowInterval is the time between two checks of a pin at its upstream; 0 means 10 minutes.
	FollowInterval time.Duration
	Log            *slog.Logger

	// LoadBlocks, if set, returns the blocks in force.
	LoadBlocks func() (block.Set, error)
}

// isMirrored reports whether an upstream serves repo.
func (c *Config) isMirrored(repo string) bool {
	_, ok := c.Mirror.Resolve("", repo)
	return ok
}

// newLoader returns a loader for the manifests of repo that this replica has.
func (c *Config) newLoader(repo string) oci.ManifestLoader {
	return metadata.NewLoader(c.Catalog, repo, c.ReadManifest)
}

// memberNames returns the name and zone of each member, by UUID.
func (c *Config) memberNames() map[string]admin.NodeName {
	names := map[string]admin.NodeName{}
	for _, m := range c.Catalog.Members() {
		names[m.ID] = admin.NodeName{Name: m.Name, Zone: m.Zone}
	}
	return names
}

// Service is one node's part in prefetching. It implements api.Pinner, api.Sites, mesh.Pins and
// mesh.Pins.
type Service struct {
	*Locator
	cfg          Config
	pins         settings.Cache[*pinSet]
	queue        *queue
	status       cached.Value[admin.PinsStatus]
	summary      cached.Value[pinSummary]
	linkFailures linkFailures

	droppedEvents atomic.Bool  // the queue had no room for an image since the last scan
	repoTaskDelay atomic.Int64 // in nanoseconds; 0 unless Run is running
}

// New returns a Service that only accepts OnNamed and OnLinkChange until Connect is called. The
// catalog, the mirror and the blobs all call the Service, so it must exist before they do.
func New() *Service {
	return &Service{queue: newQueue()}
}

// Connect gives the Service the other parts of its node. Call it once, before the node serves requests.
func (s *Service) Connect(cfg Config) { s.cfg, s.Locator = cfg, NewLocator(cfg) }
