package retention

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// ranking holds the newest images among the tags of one rule in one repository. Images that were
// tagged at the same moment share a rank, so all of them stay or none does. Tags from before the mesh
// recorded times are such a case, and no name tells which of them is newer.
type ranking struct {
	newest []metadata.TagDetails // the latest tag of each image that the rule keeps, newest first
	times  map[digest.Digest]time.Time
}

// ruleImages holds the latest tag of each image, newest first, for each rule that has Newest.
type ruleImages map[*rule][]*metadata.TagDetails

// groupImages returns the images of the rules, without the blocked ones. The tags of each image must be adjacent.
func (j judge) groupImages(tags []metadata.TagDetails) ruleImages {
	latest := ruleImages{}
	for i := range tags {
		tag := &tags[i]
		r := j.rules.forTag(tag.Name)
		if r == nil || r.Newest == 0 || j.isBlocked(*tag) {
			continue
		}
		if images, last := latest[r], len(latest[r])-1; last < 0 || images[last].Digest != tag.Digest {
			latest[r] = append(images, tag)
		} else if tag.Set.After(images[last].Set) {
			images[last] = tag
		}
	}
	for _, images := range latest {
		slices.SortFunc(images, func(a, b *metadata.TagDetails) int {
			if order := b.Set.Compare(a.Set); order != 0 {
				return order
			}
			return cmp.Compare(a.Name, b.Name)
		})
	}
	return latest
}

// extraIndexReads is how many images beyond a rule's Newest are searched for indexes. The platforms of an index
// may be tagged after it, and the guard ranks the images of a day ago.
const extraIndexReads = 64

// readPlatforms returns the manifests that the newest images list.
func (all ruleImages) readPlatforms(view *metadata.TagView, repo string) (map[digest.Digest][]digest.Digest, error) {
	platforms := map[digest.Digest][]digest.Digest{}
	for r, images := range all {
		isPlatform := map[digest.Digest]bool{}
		left := r.Newest + extraIndexReads
		for i := 0; i < len(images) && left > 0; i++ {
			m, err := view.Relations(repo, images[i].Digest)
			if err != nil {
				return nil, err
			}
			if !isPlatform[images[i].Digest] {
				left--
			}
			platforms[images[i].Digest] = m.Children
			for _, child := range m.Children {
				isPlatform[child] = true
			}
		}
	}
	return platforms, nil
}

// rank returns the ranking of each rule. platforms is a result of readPlatforms.
func (all ruleImages) rank(platforms map[digest.Digest][]digest.Digest) map[*rule]ranking {
	rankings := map[*rule]ranking{}
	for r, images := range all {
		rankings[r] = newRanking(images, r.Newest, platforms)
	}
	return rankings
}

// newRanking ranks the newest n of images, and those that tie with the last of them. A platform of one of the
// images takes no rank of its own, and is at least as new as its index.
func newRanking(images []*metadata.TagDetails, n int, platforms map[digest.Digest][]digest.Digest) ranking {
	indexTimes := map[digest.Digest]time.Time{}
	for _, tag := range images {
		for _, child := range platforms[tag.Digest] {
			indexTimes[child] = latest(indexTimes[child], tag.Set)
		}
	}
	r := ranking{times: map[digest.Digest]time.Time{}}
	for _, tag := range images {
		if indexTime, isPlatform := indexTimes[tag.Digest]; isPlatform {
			r.times[tag.Digest] = latest(indexTime, tag.Set)
		} else if len(r.newest) < n || tag.Set.Equal(r.newest[n-1].Set) {
			r.newest = append(r.newest, *tag)
			r.times[tag.Digest] = tag.Set
		}
	}
	return r
}

// rankOf returns the rank of the tag's image, where 1 is the newest. Ranks greater than the rule's Newest are
// not exact.
func (r ranking) rankOf(tag metadata.TagDetails) int {
	at := tag.Set
	if latest := r.times[tag.Digest]; latest.After(at) {
		at = latest
	}
	return 1 + sort.Search(len(r.newest), func(i int) bool { return !r.newest[i].Set.After(at) })
}

// reason is why a tag stays, or isDue.
type reason int

const (
	isDue reason = iota
	isRecent
	hasNoRule
	ruleKeepsAll
	isMirrored
	isBlockedAndNew // it takes no rank, and stays as long as it would have one if its block were lifted
	isAmongNewest
	isProtected
	isLastImage
)

// verdict is the decision about one tag.
type verdict struct {
	reason reason
	rule   *rule // nil for hasNoRule
	rank   int   // for isAmongNewest
	// until is when the rule's periods end, unless the tag is pushed or pulled again. It is zero for a tag that only
	// newer images have displaced, and for the reasons from hasNoRule to isAmongNewest.
	until    time.Time
	isPulled bool // until counts from a pull

	protectedAs deletion.Finding // for isProtected
}

// goesWithTime reports whether the tag is due, or will be at v.until.
func (v verdict) goesWithTime() bool { return v.reason == isDue || v.reason == isRecent }

// judge decides about the tags of one repository.
type judge struct {
	repo       string
	rules      ruleList // those that match repo
	rankings   map[*rule]ranking
	platforms  map[digest.Digest][]digest.Digest // of the indexes among the newest images
	keeper     *deletion.Keeper
	blocked    block.Images
	uses       metadata.Uses
	lastImage  digest.Digest // stays because age would take all other tags; may be empty
	isMirrored bool
	day        time.Duration
	now        time.Time
}

// newJudge returns the judge of repo, which has these tags. The judge outlasts the view.
func (p policy) newJudge(view *metadata.TagView, repo string, tags []metadata.TagDetails, now time.Time) (j judge, err error) {
	j = judge{repo: repo, rules: p.rules.forRepository(repo), day: p.day, now: now}
	if len(j.rules) == 0 {
		return j, nil
	}
	if j.keeper, err = p.protection.NewKeeper(view, repo); err != nil {
		return j, err
	}
	if j.blocked, err = p.protection.Blocks.FindImages(view); err != nil {
		return j, err
	}
	images := j.groupImages(tags)
	if j.platforms, err = images.readPlatforms(view, repo); err != nil {
		return j, err
	}
	j.isMirrored, j.rankings = p.protection.IsMirrored(repo), images.rank(j.platforms)
	j.uses, err = view.Uses(repo)
	j.lastImage = j.findLastImage(tags)
	return j, err
}

func (j judge) isBlocked(tag metadata.TagDetails) bool { return j.blocked.Has(j.repo, tag.Digest) }

// findLastImage returns the image whose tags would go last, or "" if some tag stays whatever its age. It
// passes over blocked images, and the tags of rules that ignore the last image, because neither can replace the others.
func (j judge) findLastImage(tags []metadata.TagDetails) digest.Digest {
	var last metadata.TagDetails
	var lastUntil time.Time
	for _, tag := range tags {
		if oci.AttachedTo(tag.Name) != "" || j.isBlocked(tag) {
			continue
		}
		v := j.decide(tag)
		if !v.goesWithTime() {
			return ""
		} else if v.rule.ignores(admin.IgnoreLastImage) {
			continue
		}
		if last.Name == "" || cmp.Or(v.until.Compare(lastUntil), tag.Set.Compare(last.Set), oci.CompareTags(tag.Name, last.Name)) > 0 {
			last, lastUntil = tag, v.until
		}
	}
	return last.Digest
}

func (j judge) decide(tag metadata.TagDetails) verdict {
	v := verdict{rule: j.rules.forTag(tag.Name)}
	if v.rule != nil {
		v.rank = j.rankings[v.rule].rankOf(tag)
	}
	switch {
	case v.rule == nil:
		v.reason = hasNoRule
	case v.rule.keepsAllTags():
		v.reason = ruleKeepsAll
	case j.isMirrored && !v.rule.Mirrored:
		v.reason = isMirrored
	case v.rank <= v.rule.Newest && j.isBlocked(tag):
		v.reason = isBlockedAndNew
	case v.rank <= v.rule.Newest:
		v.reason = isAmongNewest
	default:
		j.decideByAge(tag, &v)
	}
	return v
}

// decideByAge completes the verdict about a tag that its rule does not keep for its rank.
func (j judge) decideByAge(tag metadata.TagDetails, v *verdict) {
	r := v.rule
	if r.keepFor > 0 {
		v.until = tag.Set.Add(r.keepFor)
	}
	if used := deletion.LastUse(j.uses.Of(tag.Digest), tag.Set, j.day); !used.IsZero() && !r.ignores(admin.IgnorePulls) {
		if until := used.Add(r.keepAfterPull(j.day)); until.After(v.until) {
			v.until = until
			v.isPulled = true
		}
	}
	v.protectedAs = j.keeper.FindTagReason(tag.Name, deletion.Criteria{IgnoresRepositoryPins: r.ignores(admin.IgnoreRepositoryPins)})
	switch {
	case v.protectedAs.Reason != "":
		v.reason = isProtected
	case tag.Digest == j.lastImage && !r.ignores(admin.IgnoreLastImage):
		v.reason = isLastImage
	case j.now.Before(v.until):
		v.reason = isRecent
	}
}
