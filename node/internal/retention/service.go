package retention

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// Catalog is the part of metadata.Catalog that a Service uses.
type Catalog interface {
	Cluster() metadata.Cluster
	LogTime() time.Time
	SetTags(ctx context.Context, targets []metadata.TagTarget) error
	EachSpace(ctx context.Context, scope metadata.Scope, match func(repo string) bool, fn func(repo string, space metadata.Space)) error
	ViewTags(fn func(*metadata.TagView) error) error
	ConfirmedTime(ctx context.Context) (time.Time, error)
	MarkSettings(ctx context.Context) (metadata.SettingsMark, error)
	DeleteAll(ctx context.Context, mark metadata.SettingsMark, deletions ...metadata.Deletion) (everywhere bool, err error)
}

type siteFilter = func(repo string, d digest.Digest, untaggedSince time.Time) bool

// Config connects a Service. All fields but LinkAge and Now are required.
type Config struct {
	Catalog  Catalog // nil in the dry run for a mesh that does not exist yet
	Settings settings.Store
	// Protection returns the protection under the given settings, which may be those of a plan.
	Protection func(from settings.Reader) (deletion.Protection, error)
	// CollectPulls has every member store the pulls that it has seen, and returns the names of those that did not.
	CollectPulls func(ctx context.Context) (unreachable []string, err error)
	// SiteImages returns a filter for the untagged images that a site may still have as current.
	SiteImages func(ctx context.Context) (siteFilter, error)
	// BuildTime returns when an image says that it was built, or the zero time.
	BuildTime func(ctx context.Context, repo string, d digest.Digest) (time.Time, error)
	// PlannedKeepUntagged returns the setting keepUntagged as it will be after the plan.
	PlannedKeepUntagged func(*settings.Plan) time.Duration
	FormatSize          func(bytes int64) string
	// LinkAge is metadata.Timing.LinkAge, a day if it is 0. The periods of this package are in proportion.
	LinkAge time.Duration
	Now     func() time.Time // the clock of the Catalog; nil means time.Now
	Log     *slog.Logger
}

// startDelay returns the time from a change of the rules to their first deletion: an hour.
func (c Config) startDelay() time.Duration { return c.LinkAge / 24 }

// passInterval returns the time between two passes: ten minutes.
func (c Config) passInterval() time.Duration { return c.startDelay() / 6 }

// overdueAge returns how long a tag must have been due to count for the guard: a day.
func (c Config) overdueAge() time.Duration { return c.LinkAge }

// Service applies the retention rules. It is safe for concurrent use after Connect.
type Service struct {
	cfg      Config
	snapshot settings.Cache[*snapshot]

	previewSlot chan struct{} // lets one preview at a time read all tags

	lastUntagged atomic.Pointer[cachedLastImages] // valid for one index of the log, so it is never stale

	// These caches serve reads, and never a decision to delete.
	lastJudge       atomic.Pointer[cachedJudge]
	lastSiteImages  atomic.Pointer[cachedSiteImages]
	earlierReleases *lru.Cache[repositoryState, admin.EarlierReleases]

	schedule struct {
		lock.Mutex
		next     time.Time
		revision uint64 // snapshot.latestRevision before the last pass
		basis    basis  // of the policy in the last pass
	}

	removed, failures atomic.Uint64
	lastPass          atomic.Int64
}

// New returns a Service that the Catalog can be configured with. Call Connect before any other method.
func New() *Service {
	earlierReleases, _ := lru.New[repositoryState, admin.EarlierReleases](maxCachedRepositories)
	return &Service{previewSlot: make(chan struct{}, 1), earlierReleases: earlierReleases}
}

// Connect sets the configuration.
func (s *Service) Connect(cfg Config) {
	cfg.LinkAge = cmp.Or(cfg.LinkAge, metadata.DefaultLinkAge)
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	s.cfg = cfg
}

// Stats holds the figures for metrics.
type Stats struct {
	Removed  uint64 // tags that this node has removed as the leader
	Failures uint64 // passes that ended with an error
	LastPass int64  // Unix time of this node's last pass that left nothing due; 0 if there was none
	Held     int    // tags and untagged images that wait for a confirmation
}

// Stats returns the current figures, and false if the mesh deletes nothing by itself.
func (s *Service) Stats() (stats Stats, hasRules bool) {
	current, err := s.currentSnapshot()
	if err != nil || current.isIdle() {
		return stats, false
	}
	return Stats{Removed: s.removed.Load(), Failures: s.failures.Load(), LastPass: s.lastPass.Load(), Held: current.progress.Held}, true
}

// HasRules reports whether the mesh has retention rules.
func (s *Service) HasRules() bool {
	current, err := s.currentSnapshot()
	return err == nil && len(current.rules) > 0
}
