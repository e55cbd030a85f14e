package mirror

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// Key prefixes, limits and defaults of syncs.
const (
	syncPrefix   = "sync/"
	syncedPrefix = "synced/"

	maxSyncs            = 256
	maxPlatforms        = 20
	defaultSyncInterval = 6 * time.Hour
	minSyncInterval     = 5 * time.Minute
	maxSyncInterval     = 366 * 24 * time.Hour
)

// syncPlan is a validated sync with its compiled patterns and the outcome of its last run.
type syncPlan struct {
	api.Sync
	key       string // ID in syncTable and outcomeTable
	folder    string // first component of the repository pattern
	revision  uint64
	repos     oci.Pattern
	platforms []v1.Platform
	tags      tagFilter
	hours     dailyWindow
	added     time.Time // see syncRecord
	last      syncOutcome
	// isUpstreamChanged means that the upstream is online, with other settings than in the last run.
	isUpstreamChanged bool
}

// syncRecord is the stored form of a sync.
type syncRecord struct {
	api.Sync
	Added time.Time `json:"added,omitzero"` // when it was added or last changed; zero if an older version stored it
}

// syncOutcome is the stored result of a sync's last run.
type syncOutcome struct {
	Of uint64 `json:"of"` // revision of the sync that ran
	api.SyncStatus
	Early bool `json:"early,omitempty"` // the run was aborted, and is retried soon
	// UpstreamRevision is the revision of the upstream in the run; zero if an older version ran it.
	UpstreamRevision uint64 `json:"upstreamRevision,omitempty"`
	// Losses counts the calls of Mirror.OnLoss. A run that began before the last one proves nothing.
	Losses uint64 `json:"losses,omitempty"`
	// IsProven means that a run has found a live copy of each linked blob, and nothing has been lost since.
	IsProven bool `json:"proven,omitempty"`
	// IsOvertaken means that a loss was reported during the run, which may have repaired it. The next run tells.
	IsOvertaken bool `json:"overtaken,omitempty"`
}

// markLoss withdraws what o says about the sync's images.
func (o *syncOutcome) markLoss() {
	if o.State == api.SyncCurrent {
		o.State = api.SyncBehind
		o.Why = "something in its repositories has been lost or deleted since its last run"
	}
	o.Early = true
	o.IsProven = false
}

func syncKey(repo string) string {
	sum := sha256.Sum256([]byte(repo))
	return hex.EncodeToString(sum[:16])
}

// syncTable stores the syncs, and outcomeTable the result of each sync's last run. Both use
// syncKey as the ID.
func (m *Mirror) syncTable() settings.Table[syncRecord] {
	return settings.Table[syncRecord]{Prefix: syncPrefix, Noun: "syncs", Max: maxSyncs, Log: m.Log}
}

// outcomeTable has no log: a sync whose outcome cannot be read simply runs again. It has room for
// rows that older versions left behind.
func outcomeTable() settings.Table[syncOutcome] {
	return settings.Table[syncOutcome]{Prefix: syncedPrefix, Noun: "results of syncs", Max: 16 * maxSyncs}
}

// syncPlans returns the syncs in this node's replica, sorted by repository pattern. Callers share
// the result and must not modify it.
func (m *Mirror) syncPlans() ([]*syncPlan, error) {
	return m.syncCache.Get(m.settings.Version, func() ([]*syncPlan, error) { return m.loadSyncPlans(m.settings) })
}

// TagFilters returns functions that report, for the settings in from, whether a repository is mirrored,
// and whether a sync may copy a tag of such a repository.
func (m *Mirror) TagFilters(from settings.Reader) (isMirrored func(repo string) bool, isSynced func(repo, tag string) bool, err error) {
	set, err := m.upstreams.LoadFrom(from)
	if err != nil {
		return nil, nil, err
	}
	plans, err := m.loadSyncPlans(from)
	return func(repo string) bool { return set.Lookup(repo) != nil }, func(repo, tag string) bool {
		name := oci.Components(repo)
		return slices.ContainsFunc(plans, func(p *syncPlan) bool { return p.repos.Match(name) && p.tags.matches(tag) })
	}, err
}

// DescribeTagFilters returns one line for each setting that the results of TagFilters rest on.
func (m *Mirror) DescribeTagFilters(from settings.Reader) (lines []string, err error) {
	set, err := m.upstreams.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	for _, u := range set.All() {
		if !u.Adopted {
			lines = append(lines, "upstream "+u.Folder)
		}
	}
	plans, err := m.loadSyncPlans(from)
	for _, p := range plans {
		lines = append(lines, "sync "+p.Repo+describeSelection(p.Sync))
	}
	return lines, err
}

func (m *Mirror) loadSyncPlans(from settings.Reader) ([]*syncPlan, error) {
	rows, err := outcomeTable().Rows(from)
	if err != nil {
		return nil, err
	}
	set, err := m.upstreams.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	outcomes := map[string]syncOutcome{}
	for _, row := range rows {
		outcomes[row.ID] = row.Value
	}
	plans, err := settings.Compile(m.syncTable(), from, func(row settings.Row[syncRecord]) (*syncPlan, error) {
		p, err := compileSync(row.Value.Sync)
		if err == nil {
			p.revision, p.added, p.last = row.Revision, row.Value.Added, outcomes[p.key]
			u := p.upstreamIn(set)
			ran := p.last.UpstreamRevision
			p.isUpstreamChanged = u != nil && u.IsOnline() && ran != 0 && ran != u.Revision
		}
		return p, err
	})
	slices.SortFunc(plans, func(a, b *syncPlan) int { return cmp.Compare(a.Repo, b.Repo) })
	return plans, err
}

// compileSync validates a sync whose pattern is already resolved to the mesh's names.
func compileSync(s api.Sync) (*syncPlan, error) {
	bad := func(format string, args ...any) error { return oci.ErrUnsupported.Because(format, args...) }
	s.Every = cmp.Or(s.Every, defaultSyncInterval)
	if s.Every < minSyncInterval || s.Every > maxSyncInterval {
		return nil, bad("a sync runs every %s at most, and once a year at least; clients get new images at once all the same", minSyncInterval)
	}
	p := &syncPlan{Sync: s, key: syncKey(s.Repo)}
	p.folder, _, _ = strings.Cut(s.Repo, "/")
	var err error
	if p.repos, err = oci.ParsePattern(s.Repo); err != nil {
		return nil, bad("repositories %.80q: %v", s.Repo, err)
	}
	if p.tags, err = compileTagFilter(s); err != nil {
		return nil, err
	}
	if p.hours, err = parseDailyWindow(s.Hours); err != nil {
		return nil, err
	}
	if len(s.Platforms) > maxPlatforms {
		return nil, bad("more than %d platforms", maxPlatforms)
	}
	for _, text := range s.Platforms {
		platform, ok := oci.ParsePlatform(text)
		if !ok {
			return nil, bad("%.80q is no platform, such as linux/arm64 or linux/arm/v7", text)
		}
		p.platforms = append(p.platforms, platform)
	}
	return p, nil
}

// isSingleRepo reports whether the sync's pattern has no wildcard.
func (p *syncPlan) isSingleRepo() bool { return !strings.Contains(p.Repo, "*") }

// syncUpstream returns the upstream of a sync, or nil.
func (m *Mirror) syncUpstream(p *syncPlan) *upstreamConfig {
	return p.upstreamIn(m.upstreams.Current())
}

func (p *syncPlan) upstreamIn(set upstreams.Set) *upstreamConfig {
	return upstreamOfPattern(set, p.Repo)
}

// upstreamOfPattern returns the upstream of the repositories that a pattern selects, or nil.
func upstreamOfPattern(set upstreams.Set, pattern string) *upstreamConfig {
	if !strings.Contains(pattern, "*") {
		return set.Lookup(pattern)
	}
	folder, _, _ := strings.Cut(pattern, "/")
	return cmp.Or(set.ByFolder(folder), set.ByFolder(upstreams.Wildcard))
}

// coversRepo reports whether the sync selects a repository of the mesh. A pattern for the wildcard
// upstream may also match repositories of other upstreams and of the mesh itself.
func (p *syncPlan) coversRepo(set upstreams.Set, repo string) bool {
	u := set.Lookup(repo)
	return u != nil && u == p.upstreamIn(set) && p.repos.Match(oci.Components(repo))
}

// matchesTag reports whether the sync may select tag. Signatures are copied with their images,
// whatever their tags.
func (p *syncPlan) matchesTag(tag string) bool { return p.tags.matches(tag) }

// Syncs implements api.Syncer.
func (m *Mirror) Syncs(ctx context.Context) ([]api.Sync, error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	plans, err := m.syncPlans()
	var all []api.Sync
	for _, p := range plans {
		all = append(all, p.Sync)
	}
	return all, err
}

// findSync returns the sync of a repository pattern, in any spelling.
func (m *Mirror) findSync(ctx context.Context, pattern string) (*syncPlan, error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	return syncKind{m}.findPlan(m.settings, pattern)
}
