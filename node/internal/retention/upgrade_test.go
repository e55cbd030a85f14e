package retention

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// keptAtLevel7 is the decision about a tag of releases at feature level 7, which know no pulls, pins, platforms
// or last image.
func keptAtLevel7(rules []modelRule, repo string, tags []metadata.TagDetails, tag metadata.TagDetails, now time.Time) bool {
	ruleOf := func(name string) int {
		return slices.IndexFunc(rules, func(r modelRule) bool {
			matches, _ := path.Match(r.tag, name)
			return r.matchesRepo(repo) && (matches || r.tag == "") && !isSignatureTag(name)
		})
	}
	i := ruleOf(tag.Name)
	if i < 0 || slices.Contains([]string{"fixed", "listed", "synced"}, strings.TrimRight(tag.Name, "0123456789")) {
		return true
	}
	r, imageTimes, newer := rules[i], map[digest.Digest]time.Time{}, 0
	for _, other := range tags {
		if ruleOf(other.Name) == i && other.Set.After(imageTimes[other.Digest]) {
			imageTimes[other.Digest] = other.Set
		}
	}
	for _, at := range imageTimes {
		if at.After(imageTimes[tag.Digest]) {
			newer++
		}
	}
	return (r.newest == 0 && r.keepFor == 0) || (strings.HasPrefix(repo, "up.example/") && !r.mirrored) || newer < r.newest || now.Before(tag.Set.Add(r.keepFor))
}

// untaggedPeriodAtLevel7 returns how long those releases keep the untagged images of repo; 0 is forever.
func untaggedPeriodAtLevel7(rules []modelRule, repo string, setting time.Duration) time.Duration {
	i := slices.IndexFunc(rules, func(r modelRule) bool { return r.matchesRepo(repo) && r.tag == "" })
	if i < 0 || rules[i].untagged == 0 || (strings.HasPrefix(repo, "up.example/") && !rules[i].mirrored) {
		return setting
	}
	return rules[i].untagged
}

func (r modelRule) compile(number int) *rule {
	compiled := &rule{number: number, keepFor: r.keepFor, keepUntagged: r.untagged}
	compiled.Repositories, compiled.Newest, compiled.Mirrored = []string{r.repo}, r.newest, r.mirrored
	if r.tag != "" {
		compiled.Tags = []string{r.tag}
	}
	if r.untagged > 0 {
		compiled.Untagged = r.untagged.String()
	}
	compiled.selector, _ = oci.NewSelector(compiled.Repositories, compiled.Tags)
	return compiled
}

// TestUpgradeDeletesNothingThatWasKept compares both decisions for random rules and repositories without pulls.
// The repositories have ties, and tags that a sync has copied in the order of their names.
func TestUpgradeDeletesNothingThatWasKept(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newModel(t, 1, 7)
		for _, tag := range []string{"v1", "v10", "v11", "v2", "v9"} {
			m.advance(time.Second)
			m.store("b", m.newImage(), tag)
		}
		service, due := m.leader().service, 0
		for range 25 {
			for range 10 {
				m.pushSomething(pickKey(m, m.repos))
			}
			m.advance(pick(m, 0, time.Hour, day))
			for range 20 {
				rules, setting, now := newLevel7Rules(m.random), pick(m, 0, 2*day), m.now().Add(pick(m, 0, 3*time.Hour, 2*day, 100*day))
				var compiled ruleList
				for i, r := range rules {
					compiled = append(compiled, r.compile(i+1))
				}
				p, err := service.newPolicy(service.cfg.Settings, compiled, setting)
				m.must(err)
				m.must(service.surveyMesh(t.Context(), p, now, func(r repoSurvey) error {
					for _, tag := range r.listDue() {
						due++
						if keptAtLevel7(rules, r.repo, r.tags, tag, now) {
							return fmt.Errorf("%s:%s is due under the rules %+v", r.repo, tag.Name, rules)
						}
					}
					keep := untaggedPeriodAtLevel7(rules, r.repo, setting)
					for _, image := range r.untagged {
						if !image.goes.IsZero() && (keep == 0 || image.goes.Before(image.since.Add(keep)) || m.atSite[image.digest]) {
							return fmt.Errorf("%s@%s goes too early under the rules %+v", r.repo, image.digest, rules)
						}
					}
					return nil
				}))
			}
		}
		if due < 1000 {
			t.Errorf("only %d tags were due", due)
		}
	})
}

func newLevel7Rules(random *rand.Rand) (rules []modelRule) {
	m := &model{random: random}
	for range 1 + random.IntN(3) {
		r := modelRule{
			repo: pick(m, "**", "**", "team/*", "b"), tag: pick(m, "", "", "pr-*", "v*", "*1"), mirrored: pick(m, true, false),
			newest: pick(m, 0, 1, 2, 5), keepFor: pick(m, 0, 0, 2*time.Hour, 3*day),
		}
		if r.tag == "" {
			r.untagged = pick(m, 0, day, 4*day)
		}
		rules = append(rules, r)
	}
	return rules
}
