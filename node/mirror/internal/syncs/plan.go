package syncs

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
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

// Plan is a validated sync with its compiled patterns and the outcome of its last run. It is shared, and must not
// be modified.
type Plan struct {
	admin.Sync
	key       string // ID in syncTable and outcomeTable
	folder    string // first component of the repository pattern
	revision  uint64
	repos     oci.Pattern
	platforms []v1.Platform
	tags      tagFilter
	hours     dailyWindow
	added     time.Time // see syncRecord
	last      outcome
	// isUpstreamChanged means that the upstream is online, with other settings than in the last run.
	isUpstreamChanged bool
}

// syncRecord is the stored form of a sync.
type syncRecord struct {
	admin.Sync
	Added time.Time `json:"added,omitzero"` // when it was added or last changed; zero if an older version stored it
}

func syncKey(repo string) string {
	sum := sha256.Sum256([]byte(repo))
	return hex.EncodeToString(sum[:16])
}

// compileSync validates a sync whose pattern is already resolved to the mesh's names.
func compileSync(s admin.Sync) (*Plan, error) {
	bad := func(format string, args ...any) error { return oci.ErrUnsupported.Because(format, args...) }
	s.Every = cmp.Or(s.Every, defaultSyncInterval)
	if s.Every < minSyncInterval || s.Every > maxSyncInterval {
		return nil, bad("the interval of a sync must be from %s to a year; clients can pull new images before the next run", minSyncInterval)
	}
	p := &Plan{Sync: s, key: syncKey(s.Repo)}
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

// IsSingleRepo reports whether the sync's pattern has no wildcard.
func (p *Plan) IsSingleRepo() bool { return !strings.Contains(p.Repo, "*") }

func (p *Plan) upstreamIn(set upstreams.Set) *upstreams.Upstream {
	return upstreamOfPattern(set, p.Repo)
}

// upstreamOfPattern returns the upstream of the repositories that a pattern selects, or nil.
func upstreamOfPattern(set upstreams.Set, pattern string) *upstreams.Upstream {
	if !strings.Contains(pattern, "*") {
		return set.Lookup(pattern)
	}
	folder, _, _ := strings.Cut(pattern, "/")
	return cmp.Or(set.ByFolder(folder), set.ByFolder(upstreams.Wildcard))
}

// CoversRepo reports whether the sync selects a repository of the mesh. A pattern for the wildcard
// upstream may also match repositories of other upstreams and of the mesh itself.
func (p *Plan) CoversRepo(set upstreams.Set, repo string) bool {
	u := set.Lookup(repo)
	return u != nil && u == p.upstreamIn(set) && p.repos.Match(oci.Components(repo))
}

// MatchesTag reports whether the sync may select tag. Signatures are copied with their images,
// whatever their tags.
func (p *Plan) MatchesTag(tag string) bool { return p.tags.matches(tag) }

// CopiesTag reports whether the sync may copy a tag: for its own sake, or as an attachment.
func (p *Plan) CopiesTag(tag string) bool { return p.MatchesTag(tag) || oci.AttachedTo(tag) != "" }

// SelectTags returns those of a repository's tags that the sync copies, in their order. The blocked ones take no rank.
func (p *Plan) SelectTags(tags, blocked []string) []string {
	return p.tags.selectTags(tags, blocked...)
}

// RanksTag reports whether the sync selects tag only while it is among the newest versions.
func (p *Plan) RanksTag(tag string) bool { return p.Newest > 0 && p.tags.mustBeVersion(tag) }

// MatchesName reports whether the sync's pattern matches repo, whoever that belongs to.
func (p *Plan) MatchesName(repo string) bool { return p.repos.Match(oci.Components(repo)) }

// ParsedPlatforms returns the platforms that the sync copies, or none for all.
func (p *Plan) ParsedPlatforms() []v1.Platform { return p.platforms }

// HasRun reports whether a run of any revision of the sync has ended.
func (p *Plan) HasRun() bool { return p.last.Of != 0 }

// IsProven reports whether a run of this revision has found a live copy of each linked blob, with no loss since.
func (p *Plan) IsProven() bool { return p.last.Of == p.revision && p.last.IsProven }

// coversRepoPattern reports whether the sync is certain to select every repository that matches pattern.
func (p *Plan) coversRepoPattern(set upstreams.Set, pattern string) bool {
	// A wildcard of pattern is matched as text, which only a wildcard of the sync can do.
	// oci.Components would refuse it.
	hasRepos := p.repos.Match(strings.Split(pattern, "/")) && (!strings.Contains(pattern, "**") || strings.Contains(p.Repo, "**"))
	return hasRepos && p.upstreamIn(set) == upstreamOfPattern(set, pattern)
}

// coversTagPattern reports whether the sync is certain to select every tag that matches pattern.
func (p *Plan) coversTagPattern(pattern string) bool {
	if len(p.ExcludeTags) > 0 || p.tags.versions != nil {
		return false
	}
	return len(p.Tags) == 0 || slices.ContainsFunc(p.Tags, func(tags string) bool { return oci.MatchTag(tags, cmp.Or(pattern, "*")) })
}

// coversPlatforms reports whether the sync copies every platform in platforms. An empty list means all
// platforms.
func (p *Plan) coversPlatforms(platforms []v1.Platform) bool {
	isLeftOut := func(needed v1.Platform) bool {
		return !slices.ContainsFunc(p.platforms, func(copied v1.Platform) bool { return oci.PlatformFits(copied, &needed) })
	}
	return len(p.platforms) == 0 || (len(platforms) > 0 && !slices.ContainsFunc(platforms, isLeftOut))
}
