package retention

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// ranking holds the newest images among the tags of one rule in one repository. Images that were
// tagged at the same moment share a rank, so all of them stay or none does. Tags from before the mesh
// recorded times are such a case, and no name tells which of them is newer.
type ranking struct {
	newest []metadata.TagDetails // the latest tag of each image that the rule keeps, newest first
	times  map[digest.Digest]time.Time
}

// rankImages returns the rankings of the rules that have Newest. The tags of each image must be adjacent.
func rankImages(rules ruleList, tags []metadata.TagDetails) map[*rule]ranking {
	latest := map[*rule][]*metadata.TagDetails{} // the latest tag of each image
	for i := range tags {
		tag, r := &tags[i], rules.forTag(tags[i].Name)
		if r == nil || r.Newest == 0 {
			continue
		}
		if images, last := latest[r], len(latest[r])-1; last < 0 || images[last].Digest != tag.Digest {
			latest[r] = append(images, tag)
		} else if tag.Set.After(images[last].Set) {
			images[last] = tag
		}
	}
	rankings := map[*rule]ranking{}
	for r, images := range latest {
		rankings[r] = newRanking(images, r.Newest)
	}
	return rankings
}

// newRanking ranks the newest n of images, and those that tie with the last of them.
func newRanking(images []*metadata.TagDetails, n int) ranking {
	times := make([]int64, len(images))
	for i, tag := range images {
		times[i] = tag.Set.UnixNano()
	}
	slices.Sort(times)
	oldestKept, r := times[max(0, len(times)-n)], ranking{times: map[digest.Digest]time.Time{}}
	for _, tag := range images {
		if tag.Set.UnixNano() >= oldestKept {
			r.newest, r.times[tag.Digest] = append(r.newest, *tag), tag.Set
		}
	}
	slices.SortFunc(r.newest, func(a, b metadata.TagDetails) int { return cmp.Or(b.Set.Compare(a.Set), cmp.Compare(a.Name, b.Name)) })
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
	hasNoRule
	ruleKeepsAll
	isMirrored
	isAmongNewest
	isRecent
	isProtected
)

// verdict is the decision about one tag.
type verdict struct {
	reason reason
	rule   *rule // nil for hasNoRule
	rank   int   // for isAmongNewest

	protectedAs deletion.Reason // for isProtected
}

// judge decides about the tags of one repository.
type judge struct {
	repo       string
	rules      ruleList // those that match repo
	rankings   map[*rule]ranking
	protection deletion.Protection
	isMirrored bool
	now        time.Time
}

// newJudge returns a judge without rankings.
func (p policy) newJudge(repo string, now time.Time) judge {
	j := judge{repo: repo, rules: p.rules.forRepository(repo), protection: p.protection, now: now}
	j.isMirrored = len(j.rules) > 0 && p.protection.IsMirrored(repo)
	return j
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
	case v.rank <= v.rule.Newest:
		v.reason = isAmongNewest
	case v.rule.keepFor > 0 && j.now.Before(tag.Set.Add(v.rule.keepFor)):
		v.reason = isRecent
	default:
		if v.protectedAs = j.protection.FindTagReason(j.repo, tag.Name); v.protectedAs != "" {
			v.reason = isProtected
		}
	}
	return v
}
