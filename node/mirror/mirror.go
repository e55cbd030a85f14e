package mirror

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/pulls"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/provenance"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/waiting"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

// Catalog is the metadata that the mirror reads and writes. metadata.Catalog implements it.
type Catalog interface {
	Manifest(ctx context.Context, repo string, ref oci.Reference) (metadata.Manifest, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	TagHere(repo, tag string) (metadata.TagDetails, error)
	TaggedHere(repo, tag string) (digest.Digest, error)
	Tags(ctx context.Context, repo string, p metadata.Page) (metadata.List[string], error)
	Referrers(ctx context.Context, repo string, subject digest.Digest, artifactType string, p metadata.Page) (metadata.List[v1.Descriptor], error)
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
	Homes(ds []digest.Digest, see func(i int, repo, tag string) metadata.Look) error
	HomesWithDigests(ds []digest.Digest, see func(i int, repo, reference string) metadata.Look) error
	Repositories(ctx context.Context, p metadata.Page, sees func(repo string) bool) (metadata.List[string], error)
	Images(ctx context.Context, sees func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool) error
	Sync(ctx context.Context) error
	Cluster() metadata.Cluster
	LogTime() time.Time
	ReadClocks(ctx context.Context) (metadata.TimeRange, error)
	CheckLevel(level uint32, feature string) error
	InlineLimit() int
	PutManifest(ctx context.Context, p metadata.Put) error
	LinkBlob(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error
	UnlinkBlob(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error)
	DeleteTag(ctx context.Context, repo, tag string) (everywhere bool, err error)

	LinkKind(repo string, d digest.Digest) (metadata.LinkKind, error)
	HasLinkOfKind(repo string, kind metadata.LinkKind) (bool, error)
	ManifestsOf(ctx context.Context, repo string) (map[digest.Digest][]string, error)
	LinkProvisionally(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error
	MakeLinkPermanent(ctx context.Context, repo string, d digest.Digest) error
	ReleaseLink(ctx context.Context, repo string, d digest.Digest) error

	SettingsVersion() uint64
	Settings(prefix string) ([]metadata.Setting, error)
	Change(ctx context.Context, actor string, changes ...metadata.Change) (everywhere bool, err error)
}

// Blobs is the mesh's blob storage. mesh.Blobs implements it.
type Blobs interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	OpenFor(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Adopt(ctx context.Context, d digest.Digest) error
	Import(ctx context.Context, d digest.Digest, read oci.Read, resume bool, grows func()) error
	Fetch(ctx context.Context, repo string, d digest.Digest) error
	TransfersTo(ctx context.Context, ids []string) []mesh.Transfer
}

// Config holds what a Mirror needs from its node. A field is required unless its comment gives a
// default or calls it optional.
type Config struct {
	ID      string // this node's UUID
	Zone    string
	Outside bool   // whether this node may contact upstreams
	Version string // this program's version, for the User-Agent header
	Catalog Catalog
	Ring    func() *ring.Ring        // returns the current members
	Held    func(digest.Digest) bool // reports whether this node's disk has the complete blob
	Client  *http.Client             // sends requests to https://<member UUID>/... over mutual TLS
	// Seal and Unseal encrypt and decrypt upstream passwords; see trust.Trust.
	Seal   func(use, text string) ([]byte, error)
	Unseal func(use string, sealed []byte) (text string, current bool, err error)
	// IsReadOnly, if set, reports whether this node's disk takes no writes.
	IsReadOnly func() bool
	// RoomWaiter is optional. It returns nil unless background copies may wait for disk space.
	RoomWaiter func() oci.RoomWaiter
	// IsOpenIn is optional; see upstreams.Config.
	IsOpenIn func(from settings.Reader) (bool, error)
	// AdviseOnUpstream is optional; see upstreams.Config.
	AdviseOnUpstream func(p *settings.Plan, u admin.Upstream, folder string) error
	// AnonymousPatterns is optional; see upstreams.Config.
	AnonymousPatterns func() []string
	// Immutable reports whether a tag never moves. A cached immutable tag is not checked at the
	// upstream.
	Immutable func(repo, tag string) bool
	// Pinned reports whether any zone pins an image with these tags. The last may be the image's digest.
	Pinned func(repo string, tags []string) (bool, error)
	// PinnedTag returns what the pins require of a tag. It is optional; without it, a pinned tag that moves
	// keeps the platforms that it has.
	PinnedTag func(repo, tag string) (PinnedTag, error)
	// SiteList is optional. It knows the tags that site lists have set; see centre.go.
	SiteList SiteList
	Blocks   Blocks // optional
	// SiteLimits is optional. It returns the bytes per second, or 0, at which this node may download from its centre
	// what no client waits for, or the reason why it must not now.
	SiteLimits func() (rate int64, err error)
	// IsSiteMetered is optional. It reports whether the link to this site's centre has a rate or a budget.
	IsSiteMetered func() bool
	// IsCentreLocal is optional. It reports whether this site's centre is on its local network.
	IsCentreLocal func() bool
	// RankPollers is optional. It returns the node that polls this site's centre, and then those that would succeed it.
	RankPollers func() []string
	// Public reports whether every client may pull from a repository. By default, none is
	// public.
	Public func(repo string) bool
	// Linking lists up to n repositories that link a blob, as metadata.Catalog.Linking does. It is
	// optional, but without it only blobs that a manifest names are protected from upstreams.
	Linking func(d digest.Digest, after string, n int) ([]string, error)
	// Locate asks the members which of them hold each blob. isCertain is false if one did not answer. It
	// is optional; without it, only this node's copies and linked blobs count as cached.
	Locate func(ctx context.Context, ds []digest.Digest) (holders map[digest.Digest][]string, isCertain bool)
	// HasLiveCopy reports whether a member that is up may hold a linked blob, and has the loss recorded if
	// none does. It is optional; without it, syncs and site lists trust the link.
	HasLiveCopy func(ctx context.Context, d digest.Digest) bool
	// HasProvenCopy is like HasLiveCopy, but a member must say that it holds the blob. The default is HasLiveCopy.
	HasProvenCopy func(ctx context.Context, d digest.Digest) bool
	// LookUpInBucket reports, without a request, whether a blob is saved in the mesh's bucket, and can be read there. It is optional.
	LookUpInBucket func(ctx context.Context, d digest.Digest) (isSaved, isReadable bool)
	// DateTags is called for each repository of a take-over, before that counts as the mesh's own, with the time
	// at which the take-over began, and the order of versions. It is optional.
	DateTags func(ctx context.Context, repo string, copiedBy time.Time, compareVersions func(a, b string) int) error
	// HasRetention reports whether the mesh has retention rules. It is optional.
	HasRetention func() bool
	// ChooseImage returns the image for a tag whose upstream names atUpstream. It is another one while a recall keeps the tag
	// from that image. It is optional.
	ChooseImage func(repo, tag string, atUpstream digest.Digest) digest.Digest
	// FindNeeded reports for each blob whether its image must stay for more than its tags. It is optional.
	FindNeeded func(blobs []digest.Digest) ([]bool, error)
	// Protection says which tags a sync must not prune, and which earlier releases keep their links. It is optional.
	Protection *deletion.Source
	// Touch marks this node's copy of a blob as used, if it has one. It is optional; without it, a runtime's
	// request for a manifest is no pull.
	Touch func(digest.Digest)
	// RecentPulls knows the manifests that this node served last. By default, it has only those of the mirror.
	RecentPulls *pulls.Recent
	// RuntimePullDelay is how long a runtime has to pull an image itself before the mesh completes it. The default
	// is twice Pause.
	RuntimePullDelay time.Duration
	// ProvenanceDir is the directory that records for which repositories each blob was obtained. By
	// default, these records are kept in memory only.
	ProvenanceDir string
	// Pause is the first back-off after an upstream fails to respond. It doubles up to 5 minutes.
	// The default is 5 s.
	Pause time.Duration
	// Failover is how long a client's lookup may move on to other nodes while the upstream does not
	// respond. The default is 25 s.
	Failover time.Duration
	// Withdrawn is how long copies of a private repository are still served while the upstream refuses
	// the mesh's account. The default is one day.
	Withdrawn time.Duration
	// Loose is the most untagged manifests that the mesh stores for one upstream. The default is
	// 50,000.
	Loose int
	// Rate limits background downloads from upstreams, in bytes per second. The default is no limit.
	Rate int64
	Log  *slog.Logger

	// Network opens the connections to upstreams. The zero value is the machine's network.
	Network network.Network
}

// Mirror is this node's part of the pull-through cache. It implements api.Mirror and mesh.Outside.
type Mirror struct {
	Config
	blobs             Blobs
	addDemand         func(digest.Digest, *mesh.Interest) (remove func()) // see AttachDemands; may be nil
	unguarded         Catalog                                             // links blobs without the checks of provenance.go
	settings          settings.Store
	upstreams         *upstreams.Store
	syncs             *syncs.Store
	scheduler         *syncs.Scheduler
	clients           clientPool
	requestedFetches  jobGroup // downloads that this node has requested from a fetcher
	localFetches      jobGroup // downloads that this node runs as the fetcher
	replications      jobGroup // Hold requests that this node runs
	meshCopies        jobGroup // FromMesh requests that this node runs
	streamedBlobs     jobGroup // downloads that this node passes to a client without storing them
	copyLimits        limitsByUpstream
	placements        placements
	backgroundLimiter *rate.Limiter                // limits background downloads; nil for no limit
	centreLimiter     atomic.Pointer[rate.Limiter] // see limiterForCentre
	centre            centreMeters

	tagCache       work.Cache[reference, cachedTag] // the coordinator's last result for each tag
	blobSizes      work.Cache[reference, int64]     // sizes that the upstream reported for blobs that no stored manifest names
	noEgressNodes  work.Cache[string, struct{}]     // IDs of nodes that may not contact upstreams
	unhealthyNodes work.Cache[reference, struct{}]  // pairs of upstream folder and node ID; these nodes are tried last as coordinator
	plainUpstreams work.Cache[string, uint64]       // by folder, the revisions of the upstreams that are no mesh
	blockChecks    work.Cache[reference, struct{}]  // manifests, or whole upstream folders, that need no check for a block yet
	accessStates   work.Cache[string, accessState]  // by repository, for upstreams with an account

	privateRepos *markSet // repositories that only the upstream's account may read
	deletedTags  *markSet // tags that the mesh has and the upstream no longer supplies

	waiting         *waiting.Store
	confirmAttempts work.Cache[pendingMove, confirmAttempt] // see EndWaits

	reportedPulls              work.Cache[pullMessage, struct{}] // pulls that the coordinator was told of recently
	startedPulls               work.Cache[imagePull, struct{}]   // pulls that this node was told of as the coordinator
	announcements              work.Tasks[imagePull]
	pullReports                work.Tasks[blobPull]
	localTouches, runtimePulls work.Tasks[reference]
	unstoredManifests          work.Cache[reference, rawManifest] // see passthrough.go

	untaggedBlobs  work.Cache[digest.Digest, struct{}]     // downloaded blobs that no manifest names
	abandonedBlobs work.Cache[digest.Digest, struct{}]     // blobs on which every fetcher has given up
	lastFetches    work.Cache[digest.Digest, fetchRequest] // what clients of this node last had fetched; see fetchAgain

	provenance       *provenance.Guard
	clientProofs     jobGroup // verifications that this node's clients wait for
	backgroundProofs jobGroup // verifications that this node's pins and syncs wait for
	verifications    jobGroup // verifications that this node runs

	stats         statsByHost
	transferLists transferLists

	background *tasks.Group
}

// reference is a repository with a tag, a digest or another name within it. It serves as a cache
// key.
type reference struct{ repo, name string }

// New returns a Mirror, and starts no goroutine. Call Use before any other method.
func New(cfg Config) *Mirror {
	m := &Mirror{Config: cfg, background: new(tasks.Group), backgroundLimiter: newBackgroundLimiter(cfg.Rate)}
	m.Pause, m.Withdrawn = cmp.Or(m.Pause, defaultBackoff), cmp.Or(m.Withdrawn, defaultGracePeriod)
	m.Loose = cmp.Or(m.Loose, defaultMaxUntagged)
	m.untaggedBlobs.MaxEntries = maxUntaggedBlobs
	m.Failover = cmp.Or(m.Failover, defaultFailover)
	m.RecentPulls = cmp.Or(m.RecentPulls, pulls.NewRecent(cfg.Catalog))
	m.openSettings()
	m.privateRepos, m.deletedTags = newMarkSet("upstream-private/", "private repositories"), newMarkSet("upstream-deleted/", "deleted tags")
	m.Catalog = guardedCatalog{cfg.Catalog, m}
	m.unguarded = cfg.Catalog
	m.scheduler = newSyncScheduler(m)
	m.provenance = newProvenanceGuard(m)
	return m
}

// Use sets the blob storage. It is not part of Config because mesh.Blobs needs the Mirror for its
// own construction.
func (m *Mirror) Use(b Blobs) { m.blobs = b }

// Close stops all background work and waits for it.
func (m *Mirror) Close() {
	m.background.Close()
	m.clients.close()
}

// staleTimeout is how long a request waits for the upstream before it serves a cached copy.
const staleTimeout = 2 * time.Second

// Manifest implements api.Mirror.
func (m *Mirror) Manifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, string, error) {
	return m.resolveManifest(ctx, repo, ref, true)
}

// ManifestOfAge implements api.Mirror.
func (m *Mirror) ManifestOfAge(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, string, error) {
	return m.resolveManifest(ctx, repo, ref, false)
}

func (m *Mirror) resolveManifest(ctx context.Context, repo string, ref oci.Reference, isPull bool) (digest.Digest, string, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return "", "", err
	}
	f := lookupResult{Digest: ref.Digest}
	switch {
	case ref.Tag != "":
		f, err = m.resolveTag(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: ref.Tag, IsNoPull: !isPull})
		f.Digest = m.chooseImage(reference{repo, ref.Tag}, f.Digest) // a cached answer may be older than a recall
	case !u.IsOnline() || m.hasManifest(repo, ref.Digest): // the caller reads the manifest from the catalog
		q := lookupRequest{Repo: repo, Name: name, Reference: ref.String(), Have: ref.Digest}
		if err = m.checkNotRevoked(ctx, u, q); err == nil {
			m.learnUpstreamBlock(ctx, u, q)
		}
	default:
		q := lookupRequest{Repo: repo, Name: name, Reference: ref.String()}
		q.applyRecheck(ctx)
		f, err = m.askForManifest(ctx, u, q)
		if isUnavailable(err) && m.canServeManifest(repo, ref.Digest) {
			f = lookupResult{Digest: ref.Digest}
			err = nil
		}
	}
	if err != nil {
		return "", "", err
	}
	if f.Warning == "" && (f.Fetched || ref.Tag != "") {
		m.deferBlockCheck(u, reference{repo, f.Digest.String()}, f.Confirmed)
	}
	m.recordServed(u, repo, f)
	return f.Digest, f.Warning, nil
}

// recordServed notes that a client gets the manifest f.Digest.
func (m *Mirror) recordServed(u *upstreamConfig, repo string, f lookupResult) {
	m.RecentPulls.Note(repo, f.Digest)
	m.statsFor(u.Host).countServed(f.Fetched, f.Warning != "")
}

// cachedTag is the coordinator's last result for a tag, with its expiry.
type cachedTag struct {
	lookupResult
	expires time.Time
	stored  digest.Digest // what the tag named in the mesh before the lookup; "" if that is unknown
	// local is the image that this replica had under the tag at the lookup, or "". It is not Digest while the tag's move is pending.
	local digest.Digest
}

// isFresh reports whether last may be served without asking the coordinator again.
func (m *Mirror) isFresh(tag reference, last cachedTag) bool {
	if !time.Now().Before(last.expires) || (last.IsWaiting && m.hasWaitEnded(tag)) {
		return false
	}

	// A sync or a pull at another node may have moved or removed the tag since.
	current, err := m.Catalog.TaggedHere(tag.repo, tag.name)
	return err != nil || current == last.local || current == last.Digest
}

// resolveTag returns the digest of a tag, from this node's cache or from the coordinator. If no
// coordinator is available, it returns the mesh's copy with a warning.
func (m *Mirror) resolveTag(ctx context.Context, u *upstreamConfig, q lookupRequest) (lookupResult, error) {
	key := reference{q.Repo, q.Reference}
	q.applyRecheck(ctx)
	isListed := m.isListed(u, key)
	if !u.IsOnline() || isListed || q.IsRecheck {
		m.tagCache.Remove(key) // a client, a site list or the upstream may have set the tag since
	}
	last, _ := m.tagCache.Get(key)
	if q.IsNoPull && (last.IsUnset || (last.Warning != "" && last.stored == "")) {
		last = cachedTag{} // that answer is only for pulls
	}
	if m.isFresh(key, last) && m.canServeManifest(q.Repo, last.Digest) && !m.mayBeRecalled(u, q.Repo, last.Digest) {
		return last.lookupResult, nil
	}
	stored, err := m.Catalog.Manifest(ctx, q.Repo, oci.Reference{Tag: q.Reference})
	if err != nil && q.isPull() {
		q.Have = m.findFirstPulled(key) // it serves as the copy until the tag is set
	}
	if !u.IsOnline() && q.Have != "" {
		return lookupResult{Digest: q.Have}, nil
	}
	if !u.IsOnline() || (err == nil && (isListed || m.Immutable(q.Repo, q.Reference))) {
		return lookupResult{Digest: stored.Digest}, err
	}
	q.IsCutOff = stored.Degraded || isUnavailable(err)
	if err == nil {
		q.Have = stored.Digest
	}
	if last.Digest == q.Have {
		q.Confirmed = last.Confirmed
	}
	local, _ := m.Catalog.TaggedHere(q.Repo, q.Reference) // a failure only costs another lookup
	f, err := m.askForManifest(ctx, u, q)
	if err == nil && f.Warning == "" {
		m.restoreAccess(q.Repo)
	}
	if _, _, isUnstored := m.UnstoredManifest(q.Repo, last.Digest); isUnstored && q.Have == "" {
		q.Have, q.Confirmed = last.Digest, last.Confirmed // the tag was passed through
	}
	if q.Have != "" && errors.Is(err, oci.ErrUnavailable) {
		f = lookupResult{Digest: q.Have, Warning: staleWarning(u, err, q.Confirmed), Confirmed: q.Confirmed, Good: m.Pause}
		err = nil
	}
	if err != nil {
		return lookupResult{Digest: f.Digest}, err // a digest shows that the upstream has the tag
	}
	if f.IsUnset && !q.isPull() {
		return lookupResult{}, newWaitingRefusal(u, key)
	}
	if f.Warning != "" && len(oci.Passed(ctx)) > 0 {
		return f, nil // the request's own header may have caused the warning; see scopedKey
	}
	if isListed {
		return f, nil // the cached answer would outlive the tag's removal
	}

	// If the lookup has moved the tag, a move back must end the result too.
	if current, _ := m.Catalog.TaggedHere(q.Repo, q.Reference); current == f.Digest {
		local = current
	}

	cached := f
	cached.Fetched = false
	cached.Manifest = nil
	m.tagCache.Put(key, cachedTag{cached, time.Now().Add(f.Good), stored.Digest, local}, confirmationTTL)
	return f, nil
}

// hasManifest reports whether this replica has the manifest d, and retention is not about to delete
// it.
func (m *Mirror) hasManifest(repo string, d digest.Digest) bool {
	known, err := m.Catalog.ManifestHere(repo, d)
	return err == nil && !known.Stale
}

// blobSizeTTL is how long the upstream's HEAD response is cached for a blob that no stored manifest
// names.
const blobSizeTTL = time.Hour

// Blob implements api.Mirror. Knowing a digest must not give access to a blob, so the bytes being in
// the mesh is never enough. A manifest of the repository must name the blob, or the upstream must
// confirm it. A blob of a restricted repository needs more; see package provenance.
func (m *Mirror) Blob(ctx context.Context, repo string, d digest.Digest) (int64, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return 0, err
	}
	size, err := m.claimedBlobSize(ctx, u, repo, name, d)
	if err != nil {
		return 0, err
	}
	// With an offline upstream, any copy is an old one, and a push may link it without calling Open.
	isStored := m.Held(d) || !u.IsOnline()
	return size, m.authorizeBlob(ctx, u, fetchRequest{Repo: repo, Name: name, Digest: d, Size: size}, isStored)
}

// claimedBlobSize returns the size of d according to repo's manifests, or else its upstream.
func (m *Mirror) claimedBlobSize(ctx context.Context, u *upstreamConfig, repo, name string, d digest.Digest) (int64, error) {
	size, err := m.blobSizeFromMetadata(ctx, repo, d)
	if size < 0 && err == nil {
		if err = m.Catalog.Sync(ctx); err == nil { // this replica may not have the manifest yet
			size, err = m.blobSizeFromMetadata(ctx, repo, d)
		}
	}
	if size < 0 || err != nil {
		if cachedSize, ok := m.blobSizes.Get(reference{repo, d.String()}); ok {
			size, err = cachedSize, nil
		}
	}
	if size >= 0 && err == nil {
		return size, m.checkNotRevoked(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: d.String(), Have: d, Blob: true})
	}
	if !u.IsOnline() {
		if err == nil {
			err = oci.ErrBlobUnknown
		}
		return 0, err
	}
	f, err := m.askCoordinator(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: d.String(), Blob: true})
	if err != nil {
		return 0, err
	}
	m.blobSizes.Put(reference{repo, d.String()}, f.Size, blobSizeTTL)
	return f.Size, nil
}

// HasHere implements api.Mirror.
func (m *Mirror) HasHere(ctx context.Context, repo string, d digest.Digest) bool {
	if size, err := m.blobSizeFromMetadata(ctx, repo, d); err != nil || size < 0 {
		return false
	}
	u, _, err := m.upstreamFor(repo)
	return err == nil && m.provenance.IsAuthorized(ctx, u, repo, d)
}

// blobSizeFromMetadata returns the size of the blob d according to this node's metadata, or -1 if repo
// neither links d nor has a manifest that names it.
func (m *Mirror) blobSizeFromMetadata(ctx context.Context, repo string, d digest.Digest) (int64, error) {
	if link, err := m.Catalog.BlobHere(repo, d); err == nil {
		return link.Size, nil
	}
	manifests, err := m.Catalog.NamedBy(repo, d)
	if err != nil {
		return -1, err
	}
	for _, name := range manifests {
		if name == d {
			continue
		}
		parsed, _, err := m.readManifest(ctx, repo, name)
		if err != nil {
			m.Log.Debug("a mirrored manifest cannot be read", "repository", repo, "digest", name, "error", err, "request", oci.RequestID(ctx))
			continue
		}
		for _, b := range parsed.Blobs {
			if b.Digest == d {
				return b.Size, nil
			}
		}
	}
	return -1, nil
}

// readManifest reads and parses a manifest that this replica lists in repo. It never contacts the
// upstream.
func (m *Mirror) readManifest(ctx context.Context, repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	return m.localLoader(repo)(ctx, d)
}

// clientError converts an upstream failure into the error for a client, when there is no copy to
// serve. Only the upstream's own "not found", invalid manifests and narrow refusals pass through.
// Everything else becomes ErrUnavailable with the reason.
func clientError(u *upstreamConfig, err error) error {
	var ociErr *oci.Error
	switch {
	case errors.Is(err, oci.ErrBlobUnknown), errors.Is(err, oci.ErrManifestUnknown), errors.Is(err, oci.ErrNameUnknown),
		errors.Is(err, oci.ErrManifestInvalid), errors.Is(err, oci.ErrUnavailable), isNarrowRefusal(err):
		return err
	case errors.As(err, &ociErr):
		return oci.ErrUnavailable.Because("%s", ociErr.Message).After(ociErr.Wait).Wrap(err)
	}
	return oci.ErrUnavailable.Because("%s cannot be contacted", u.Host).Wrap(err)
}

// Mirrored implements mesh.Outside.
func (m *Mirror) Mirrored(ds []digest.Digest) (only, again []bool, err error) {
	all, err := m.upstreams.Load() // before Homes, which holds a lock that reading the settings needs
	if err != nil {
		return nil, nil, err
	}
	roles, err := m.findWaitRoles(ds)
	if err != nil {
		return nil, nil, err
	}
	only = make([]bool, len(ds))
	again = make([]bool, len(ds))
	err = m.Catalog.Homes(ds, func(i int, repo, _ string) metadata.Look {
		u := all.Lookup(repo)
		only[i] = u != nil
		if !only[i] {
			return metadata.Enough
		}
		again[i] = again[i] || (roles[i] != roleOld && u.IsOnline() && u.Allows(u.RemoteName(repo)))
		return metadata.Elsewhere
	})
	return only, again, err
}
