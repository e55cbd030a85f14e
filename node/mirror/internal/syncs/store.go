package syncs

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// Store reads and changes the syncs in the mesh's settings. It is safe for concurrent use.
type Store struct {
	settings  settings.Store
	upstreams *upstreams.Store
	start     func(ctx context.Context, pattern string) error
	log       *slog.Logger
	plans     settings.Cache[[]*Plan]
}

// NewStore returns a Store. It calls start, which is usually Scheduler.StartNew, after it has committed a sync.
func NewStore(stored settings.Store, all *upstreams.Store, start func(ctx context.Context, pattern string) error, log *slog.Logger) *Store {
	return &Store{settings: stored, upstreams: all, start: start, log: log}
}

// syncTable stores the syncs, and outcomeTable the result of each sync's last run. Both use
// syncKey as the ID.
func (st *Store) syncTable() settings.Table[syncRecord] {
	return settings.Table[syncRecord]{Prefix: syncPrefix, Noun: "syncs", Max: maxSyncs, Log: st.log}
}

// outcomeTable has no log: a sync whose outcome cannot be read simply runs again. It has room for
// rows that older versions left behind.
func outcomeTable() settings.Table[outcome] {
	return settings.Table[outcome]{Prefix: syncedPrefix, Noun: "results of syncs", Max: 16 * maxSyncs}
}

// currentPlans returns the syncs in this node's replica, sorted by repository pattern. Callers share
// the result and must not modify it.
func (st *Store) currentPlans() ([]*Plan, error) {
	return st.plans.Get(st.settings.Version, func() ([]*Plan, error) { return st.loadPlans(st.settings) })
}

func (st *Store) loadPlans(from settings.Reader) ([]*Plan, error) {
	rows, err := outcomeTable().Rows(from)
	if err != nil {
		return nil, err
	}
	set, err := st.upstreams.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	outcomes := map[string]outcome{}
	for _, row := range rows {
		outcomes[row.ID] = row.Value
	}
	plans, err := settings.Compile(st.syncTable(), from, func(row settings.Row[syncRecord]) (*Plan, error) {
		p, err := compileSync(row.Value.Sync)
		if err == nil {
			p.revision, p.added, p.last = row.Revision, row.Value.Added, outcomes[p.key]
			u := p.upstreamIn(set)
			ran := p.last.UpstreamRevision
			p.isUpstreamChanged = u != nil && u.IsOnline() && ran != 0 && ran != u.Revision
		}
		return p, err
	})
	slices.SortFunc(plans, func(a, b *Plan) int { return cmp.Compare(a.Repo, b.Repo) })
	return plans, err
}

// List returns the syncs as of the latest commit.
func (st *Store) List(ctx context.Context) ([]admin.Sync, error) {
	if err := st.settings.Sync(ctx); err != nil {
		return nil, err
	}
	plans, err := st.currentPlans()
	var all []admin.Sync
	for _, p := range plans {
		all = append(all, p.Sync)
	}
	return all, err
}

// findSync returns the sync of a repository pattern, in any spelling.
func (st *Store) findSync(ctx context.Context, pattern string) (*Plan, error) {
	if err := st.settings.Sync(ctx); err != nil {
		return nil, err
	}
	return syncKind{st}.findPlan(st.settings, pattern)
}

// ListOfRepo returns the syncs that select repo.
func (st *Store) ListOfRepo(repo string) ([]*Plan, error) {
	plans, err := st.currentPlans()
	set := st.upstreams.Current()
	return slices.DeleteFunc(slices.Clone(plans), func(p *Plan) bool { return !p.CoversRepo(set, repo) }), err
}

// findUpstream returns the upstream of a sync, or nil.
func (st *Store) findUpstream(p *Plan) *upstreams.Upstream {
	return p.upstreamIn(st.upstreams.Current())
}

// HasCopied reports whether a sync has copied all repositories of a pattern.
func (st *Store) HasCopied(pattern string) bool {
	plans, _ := st.currentPlans() // after an error, no sync is found
	set := st.upstreams.Current()
	return slices.ContainsFunc(plans, func(p *Plan) bool { return p.coversRepoPattern(set, pattern) && !p.last.Succeeded.IsZero() })
}

// FindCovering returns the last run of a sync that selects the repositories, tags and platforms of a
// pin. No platforms stands for all. The run has no State if there has been none since the sync last changed.
func (st *Store) FindCovering(repoPattern, tagPattern string, platforms []v1.Platform) (last admin.SyncStatus, found bool) {
	plans, _ := st.currentPlans() // after an error, no sync is found
	set := st.upstreams.Current()
	for _, p := range plans {
		if p.coversRepoPattern(set, repoPattern) && p.coversTagPattern(tagPattern) && p.coversPlatforms(platforms) {
			if p.last.Of == p.revision {
				last = p.last.SyncStatus
			}
			last.Sync = p.Sync
			return last, true
		}
	}
	return last, false
}

// TagFilters returns functions that report, for the settings in from, whether a repository is mirrored,
// and whether a sync may copy a tag of such a repository.
func (st *Store) TagFilters(from settings.Reader) (isMirrored func(repo string) bool, isSynced func(repo, tag string) bool, err error) {
	set, err := st.upstreams.LoadFrom(from)
	if err != nil {
		return nil, nil, err
	}
	plans, err := st.loadPlans(from)
	return func(repo string) bool { return set.Lookup(repo) != nil }, func(repo, tag string) bool {
		name := oci.Components(repo)
		return slices.ContainsFunc(plans, func(p *Plan) bool { return p.repos.Match(name) && p.tags.matches(tag) })
	}, err
}

// DescribeTagFilters returns one line for each setting that the results of TagFilters rest on.
func (st *Store) DescribeTagFilters(from settings.Reader) (lines []string, err error) {
	set, err := st.upstreams.LoadFrom(from)
	if err != nil {
		return nil, err
	}
	for _, u := range set.All() {
		if !u.Adopted {
			lines = append(lines, "upstream "+u.Folder)
		}
	}
	plans, err := st.loadPlans(from)
	for _, p := range plans {
		lines = append(lines, "sync "+p.Repo+describeSelection(p.Sync))
	}
	return lines, err
}
