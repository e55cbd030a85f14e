package recall

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Timeline has the tags that match a pin with --newest, by repository and newest first. It goes by time, because the
// repositories may number their versions differently.
//
// This is a case of its own beside findEnds. No tag moves under --newest, so sites can get every release that may be
// the last good one, and the search need not choose among them.
type Timeline map[string][]*Version

// Version is a tag of a Timeline. A deleted one is there too, because its release is no longer whole.
type Version struct {
	metadata.TagDetails
	Deleted   time.Time // zero if the tag exists
	IsBlocked bool
	Recalls   int // the least number of recalls that leads to a release with this tag; see Timeline.CountRecalls

	previous *Version // the tag before it in its repository, or nil
	column   int      // numbers its repository
}

// Add sorts the versions of a repository, and adds them.
func (t Timeline) Add(repo string, versions []*Version) {
	slices.SortFunc(versions, compareVersions)
	for i, version := range versions {
		version.Recalls = unreachable
		if i > 0 {
			versions[i-1].previous = version
		}
	}
	t[repo] = versions
}

// unreachable is the number of recalls for a tag to which none leads.
const unreachable = math.MaxInt

// IsDeleted reports whether the tag no longer exists.
func (v *Version) IsDeleted() bool { return !v.Deleted.IsZero() }

func compareVersions(a, b *Version) int { return CompareNewestFirst(a.TagDetails, b.TagDetails) }

// ReturnToReleaseOf selects the tags that may have been released with version, whose blocked successor has been deleted: those
// before and after it, unless the names or the times decide.
func (t Timeline) ReturnToReleaseOf(version *Version) {
	for _, tags := range t {
		tags = slices.DeleteFunc(slices.Clone(tags), (*Version).IsDeleted)
		before := sort.Search(len(tags), func(i int) bool { return !tags[i].Set.After(version.Set) })
		around := tags[max(before-1, 0):min(before+1, len(tags))]
		if i := slices.IndexFunc(around, func(tag *Version) bool { return tag.Name == version.Name || tag.Set.Equal(version.Set) }); i >= 0 {
			around = around[i : i+1]
		}
		for _, tag := range around {
			tag.Recalls = 0
		}
	}
}

// releaseSearch looks back in time for the last good release before a blocked tag. The pushes just before that tag may belong
// to its own release or to the one before, so the search takes each good state until it has surely passed the end of a release.
type releaseSearch struct {
	recalls  int
	replaced *Version // the newest of the tags that the passed pushes have replaced, or nil
}

// mayPass reports whether push may belong to the same release as the pushes that the search has passed.
func (s releaseSearch) mayPass(push *Version) bool {
	return s.replaced == nil || (push.Set.After(s.replaced.Set) && push.Name != s.replaced.Name)
}

func (s *releaseSearch) recordPassedPush(push *Version) {
	if s.replaced == nil || (push.previous != nil && push.previous.Set.After(s.replaced.Set)) {
		s.replaced = push.previous
	}
}

// CountRecalls sets Version.Recalls. It undoes one transaction after the other, and each tag that a recall can reach
// starts the search of the next recall.
func (t Timeline) CountRecalls() {
	var state, all []*Version // state has the newest tag of each repository that is not undone yet
	for _, tags := range t {
		for _, tag := range tags {
			tag.column = len(state)
		}
		if len(tags) > 0 {
			state = append(state, tags[0])
		}
		all = append(all, tags...)
	}
	slices.SortFunc(all, compareVersions)

	var searches []releaseSearch
	if !markIfGood(state, time.Time{}, 0) {
		searches = []releaseSearch{{}}
	}
	var later []*Version // the transaction that was undone last
	for len(all) > 0 {
		push := all[0]
		size := sort.Search(len(all), func(i int) bool { return all[i].Set.Before(push.Set) })
		transaction := all[:size]
		all = all[size:]

		if len(searches) > 0 {
			recalls := slices.MinFunc(searches, func(a, b releaseSearch) int { return cmp.Compare(a.recalls, b.recalls) }).recalls
			endsRelease := len(transaction) > 1 || len(later) != 1 || later[0].Set.Sub(push.Set) > ReleaseTimeout
			if markIfGood(state, push.Set, recalls) {
				searches = slices.DeleteFunc(searches, func(s releaseSearch) bool { return endsRelease || !s.mayPass(push) })
			} else {
				searches = []releaseSearch{{recalls: recalls}}
			}
		}
		for i := range searches {
			searches[i].recordPassedPush(push)
		}
		for _, tag := range transaction {
			state[tag.column] = tag.previous
			if tag.Recalls == unreachable {
				continue
			}
			next := releaseSearch{recalls: tag.Recalls + 1, replaced: tag.previous}
			if tag.IsBlocked {
				next.recalls = tag.Recalls
			}
			searches = append(searches, next)
		}
		later = transaction
	}
}

// markIfGood lowers Version.Recalls for the tags that were the newest at a time, unless one of them is blocked or has been
// deleted since. The zero time stands for now. Deleting a blocked tag does not end its recall.
func markIfGood(state []*Version, at time.Time, recalls int) (isGood bool) {
	findSelected := func(tag *Version) *Version {
		for tag != nil && tag.IsDeleted() && !tag.IsBlocked && (at.IsZero() || tag.Deleted.Before(at)) {
			tag = tag.previous
		}
		return tag
	}
	for _, newest := range state {
		if tag := findSelected(newest); tag != nil && (tag.IsBlocked || tag.IsDeleted()) {
			return false
		}
	}
	for _, newest := range state {
		if tag := findSelected(newest); tag != nil {
			tag.Recalls = min(tag.Recalls, recalls)
		}
	}
	return true
}

// CompareNewestFirst is the order in which --newest ranks tags.
func CompareNewestFirst(a, b metadata.TagDetails) int {
	return cmp.Or(b.Set.Compare(a.Set), strings.Compare(b.Name, a.Name))
}
