package retention

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// A client reads a long list of tags in many pages, and each needs the ranks among all tags. So the
// judge of one repository with more than minCachedTags is kept for judgeTTL.
const (
	minCachedTags = 1000
	judgeTTL      = 10 * time.Second
)

type cachedJudge struct {
	judge
	revision uint64 // of the settings
	expires  time.Time
}

// ExplainTags implements api.Retention.
func (s *Service) ExplainTags(repo string, tags []metadata.TagDetails) (map[string]*admin.TagRetention, error) {
	j, err := s.loadJudge(repo)
	if err != nil || len(j.rules) == 0 {
		return nil, err
	}
	reasons := make(map[string]*admin.TagRetention, len(tags))
	for _, tag := range tags {
		v := j.decide(tag)
		one := &admin.TagRetention{Due: v.reason == isDue, Reason: v.explain(tag)}
		if v.rule != nil {
			one.Rule = v.rule.number
		}
		reasons[tag.Name] = one
	}
	return reasons, nil
}

// loadJudge returns a judge for explanations, which may be some seconds old.
func (s *Service) loadJudge(repo string) (j judge, _ error) {
	revision := s.cfg.Settings.Version()
	current, err := s.currentSnapshot()
	if err != nil || len(current.rules.forRepository(repo)) == 0 {
		return j, err
	}
	if last := s.lastJudge.Load(); last != nil && last.revision == revision && last.repo == repo && time.Now().Before(last.expires) {
		return last.judge, nil
	}
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		tags, err := view.TagsByImage(repo)
		if err == nil {
			j, err = current.newJudge(view, repo, tags, s.cfg.Now())
		}
		if err == nil && len(tags) > minCachedTags {
			s.lastJudge.Store(&cachedJudge{j, revision, time.Now().Add(judgeTTL)})
		}
		return err
	})
	return j, err
}

// loadPolicyForReads returns the current policy, with the images that sites had some seconds ago.
func (s *Service) loadPolicyForReads(ctx context.Context) (p policy, _ error) {
	current, err := s.currentSnapshot()
	if err != nil {
		return p, err
	}
	p = current.policy
	p.protection.IsAtSite, err = s.loadRecentSiteImages(ctx)
	return p, err
}

// LoadReasons returns what housekeeping respects now, with the pulls of the last week.
func (s *Service) LoadReasons(ctx context.Context) (deletion.Protection, deletion.Criteria, error) {
	p, err := s.loadPolicyForReads(ctx)
	return p.protection, deletion.Criteria{UsedAfter: s.cfg.Now().Add(-daysPerWeek * p.day), Day: p.day}, err
}

// ExplainImage implements api.ImageExplainer. It says why the manifest d of repo stays, or when it goes.
func (s *Service) ExplainImage(ctx context.Context, repo string, d digest.Digest) (e admin.ImageRetention, _ error) {
	p, err := s.loadPolicyForReads(ctx)
	if err != nil {
		return e, err
	}
	tagJudge, err := s.loadJudge(repo)
	if err != nil {
		return e, err
	}
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		j, err := p.newUntaggedJudge(view, repo)
		if err == nil {
			e, err = j.explainImage(d, tagJudge, j.findLastImages, s.cfg.Now())
		}
		return err
	})
	return e, err
}

// explainImage lists the reasons of d. It sets Goes only for an image of its own, whose reasons all end with time.
// findLast is findLastImages, or a cache of it.
func (j untaggedJudge) explainImage(
	d digest.Digest, tagJudge judge, findLast func() ([]digest.Digest, error), now time.Time,
) (e admin.ImageRetention, _ error) {
	m, err := j.view.Relations(j.repo, d)
	if err != nil {
		return e, err
	}
	use, err := j.view.Use(j.repo, d)
	if err != nil {
		return e, err
	}
	criteria := j.criteria()
	if len(m.Tags) > 0 || !j.rule.ignores(admin.IgnorePulls) {
		criteria.UsedAfter = now.Add(-max(j.keep, daysPerWeek*j.day))
	}
	findings, err := j.keeper.ExplainReasons(d, criteria)
	if err != nil {
		return e, err
	}
	e.LastPull = use.Pulled
	e.Reasons = []string{}
	var staying []string
	for _, tag := range m.Tags {
		if tagJudge.decide(tag).reason == isDue {
			e.DueTags = append(e.DueTags, tag.Name)
		} else {
			staying = append(staying, tag.Name)
		}
	}

	goes := j.keep > 0 && len(m.Parents) == 0 && m.Subject == ""
	for _, f := range findings {
		// A tag that is about to be deleted retains nothing.
		if f.Reason == deletion.Tagged && f.Of == "" && len(e.DueTags) > 0 {
			if len(staying) == 0 {
				continue
			}
			f.Detail = admin.AbbreviateNames(staying, maxNamedTags)
		}
		e.Reasons = append(e.Reasons, f.String())
		e.IsEarlierRelease = e.IsEarlierRelease || f.IsEarlierRelease()
		goes = goes && f.Of == "" && (f.Reason == deletion.Tagged || f.IsUse())
	}
	since := m.UntaggedSince
	for _, tag := range m.Tags {
		v := tagJudge.decide(tag)
		if v.reason == isLastImage && !slices.Contains(e.Reasons, lastImageReason) {
			e.Reasons = append(e.Reasons, lastImageReason)
		}
		goes, since = goes && v.goesWithTime(), latest(since, now, v.until)
	}
	if len(m.Tags) == 0 && goes {
		if last, err := findLast(); err != nil || slices.Contains(last, d) {
			e.Reasons = append(e.Reasons, lastImageReason)
			return e, err
		}
	}
	if goes {
		e.Goes = latest(now, j.findEnd(since, use)).UTC()
	}
	return e, nil
}

const lastImageReason = "last image of the repository"

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

func (v verdict) explain(tag metadata.TagDetails) string {
	text := ""
	switch v.reason {
	case hasNoRule:
		if oci.AttachedTo(tag.Name) != "" {
			return "deleted with its image"
		}
		return "no rule matches"
	case isProtected:
		return v.protectedAs.String()
	case ruleKeepsAll:
		text = "always kept"
	case isMirrored:
		text = "mirrored"
	case isBlockedAndNew:
		text = fmt.Sprintf("blocked, kept beside the newest %d", v.rule.Newest)
	case isAmongNewest:
		text = fmt.Sprintf("%snewest (the rule keeps %d)", formatOrdinal(v.rank), v.rule.Newest)
	case isRecent:
		text = "kept until " + v.until.UTC().Format("2006-01-02 15:04 UTC")
		if v.isPulled {
			text += " because it was pulled"
		}
	case isLastImage:
		text = lastImageReason
	case isDue:
		text = "eligible for deletion"
	}
	return fmt.Sprintf("%s, rule %d", text, v.rule.number)
}

// formatOrdinal returns "2nd " for 2, and nothing for 1.
func formatOrdinal(n int) string {
	suffix := "th"
	switch {
	case n == 1:
		return ""
	case n%100/10 != 1 && n%10 >= 1 && n%10 <= 3:
		suffix = []string{"st", "nd", "rd"}[n%10-1]
	}
	return fmt.Sprintf("%d%s ", n, suffix)
}
