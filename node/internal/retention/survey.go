package retention

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// repoSurvey is the decision about all tags and untagged images of one repository, as of one log entry.
type repoSurvey struct {
	judge
	tags       []metadata.TagDetails // by image and name
	counted    int                   // tags that are not those of attachments
	decided    map[*rule]int         // number of tags
	due        map[*rule][]metadata.TagDetails
	keptByPins int
	survivor   metadata.TagDetails // a tag that stays and can be pulled; zero if none does

	untagged      []untaggedImage // empty if the repository keeps them forever
	untaggedUnder *rule           // the rule whose Ignore holds for them; may be nil
}

func (s *Service) surveyRepository(p policy, repo string, now time.Time) (r repoSurvey, err error) {
	r = repoSurvey{decided: map[*rule]int{}, due: map[*rule][]metadata.TagDetails{}}
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		if r.tags, err = view.TagsByImage(repo); err != nil {
			return err
		}
		if r.judge, err = p.newJudge(view, repo, r.tags, now); err != nil {
			return err
		}
		untagged, err := p.newUntaggedJudge(view, repo)
		if err == nil && untagged.keep > 0 {
			r.untaggedUnder = untagged.rule
			r.untagged, err = untagged.listImages()
		}
		return err
	})
	if err != nil {
		return r, err
	}
	for _, tag := range r.tags {
		if oci.AttachedTo(tag.Name) != "" {
			continue
		}
		v := r.decide(tag)
		r.counted++
		if v.rule != nil {
			r.decided[v.rule]++
		}
		if v.protectedAs.Reason == deletion.Pinned && !now.Before(v.until) {
			r.keptByPins++
		}
		if v.reason == isDue {
			r.due[v.rule] = append(r.due[v.rule], tag)
		} else if !tag.Set.Before(r.survivor.Set) && !r.isBlocked(tag) {
			r.survivor = tag
		}
	}
	return r, nil
}

// surveyMesh applies the policy to each repository without removing anything, and calls fn with the result.
// It holds the tags of only one repository in memory at a time.
func (s *Service) surveyMesh(ctx context.Context, p policy, now time.Time, fn func(repoSurvey) error) (err error) {
	if p.findShortestUntagged() > 0 {
		if p.protection.IsAtSite, err = s.cfg.SiteImages(ctx); err != nil {
			return err
		}
	}
	var repos []string
	if err := s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepository(func(repo string) error {
			repos = append(repos, repo)
			return ctx.Err()
		})
	}); err != nil {
		return err
	}
	for _, repo := range repos {
		progress.Begin(ctx, "applying the retention rules to "+repo)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		r, err := s.surveyRepository(p, repo, now)
		if err == nil {
			err = fn(r)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// listDue returns the due tags in the order of their rules.
func (r repoSurvey) listDue() (due []metadata.TagDetails) {
	for _, rule := range r.rules {
		due = append(due, r.due[rule]...)
	}
	return due
}

// countDueAt returns how many of the tags that are due now were already due at an earlier time (then), judged
// only against the tags that existed at that time.
func (r repoSurvey) countDueAt(then time.Time) (n int) {
	if len(r.due) == 0 {
		return 0
	}
	earlier := r.judge
	earlier.now = then
	existing := slices.DeleteFunc(slices.Clone(r.tags), func(tag metadata.TagDetails) bool { return tag.Set.After(then) })
	earlier.rankings = r.groupImages(existing).rank(r.platforms)
	for _, tag := range r.listDue() {
		if !tag.Set.After(then) && earlier.decide(tag).reason == isDue {
			n++
		}
	}
	return n
}
