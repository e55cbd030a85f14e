package recall

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// drawReleases returns a timeline of three repositories and its releases, oldest first. Some tags are blocked, and some of the
// replaced ones are deleted.
func drawReleases(random *rand.Rand) (Timeline, [][3]*Version) {
	t := Timeline{}
	now := time.Unix(0, 0)
	sharesNames := random.IntN(2) == 0
	var releases [][3]*Version
	var next [3]*Version
	for n := range 8 {
		changed := random.Perm(len(next))
		if n > 0 {
			changed = changed[random.IntN(len(changed)):]
		}
		now = now.Add([]time.Duration{time.Minute, 2 * ReleaseTimeout}[random.IntN(2)])
		pause := time.Duration(random.IntN(2)) * time.Second // a batch has none
		for _, i := range changed {
			now = now.Add(pause)
			name := fmt.Sprint(n)
			if !sharesNames {
				name = fmt.Sprint(n, "-", i)
			}
			if next[i] != nil && random.IntN(8) == 0 {
				next[i].Deleted = now.Add(time.Duration(1+random.IntN(300)) * time.Minute)
			}
			next[i] = &Version{
				TagDetails: metadata.TagDetails{Name: name, Set: now},
				IsBlocked:  random.IntN(8) == 0, previous: next[i], Recalls: unreachable,
			}
			repo := fmt.Sprint(i)
			t[repo] = slices.Insert(t[repo], 0, next[i])
		}
		releases = append(releases, next)
	}
	return t, releases
}

func TestNewestReachesEachReleaseThatRecallsNeed(t *testing.T) {
	t.Parallel()
	isBad := func(tag *Version) bool { return tag.IsBlocked || tag.IsDeleted() }
	for seed := range uint64(5000) {
		random := rand.New(rand.NewPCG(seed, 0))
		line, releases := drawReleases(random)
		line.CountRecalls()
		recalls := 0
		for n, release := range slices.Backward(releases) {
			if slices.ContainsFunc(release[:], isBad) {
				continue
			}
			if slices.ContainsFunc(release[:], func(tag *Version) bool { return tag.Recalls > recalls }) {
				t.Fatalf("seed %d: %d recalls lead to release %d, but not to all its tags", seed, recalls, n)
			}
			release[random.IntN(len(release))].IsBlocked = true
			recalls++
		}
	}
}

func TestNoRecallLeadsToAVersionThatWasJustAdded(t *testing.T) {
	t.Parallel()
	version := &Version{}

	Timeline{}.Add("app", []*Version{version})

	if version.Recalls != unreachable {
		t.Errorf("%d recalls lead to a version before they are counted, want %d", version.Recalls, unreachable)
	}
}
