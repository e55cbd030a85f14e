package retention

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A client reads a long list of tags in many pages, and each needs the ranks among all tags. So the
// ranks of one repository with more than minCachedTags are kept for rankingTTL.
const (
	minCachedTags = 1000
	rankingTTL    = 10 * time.Second
)

type cachedRanking struct {
	of       *snapshot
	repo     string
	rankings map[*rule]ranking
	expires  time.Time
}

// ExplainTags implements api.Retention.
func (s *Service) ExplainTags(repo string, tags []metadata.TagDetails) (map[string]*admin.TagRetention, error) {
	current, err := s.currentSnapshot()
	if err != nil {
		return nil, err
	}
	j := current.newJudge(repo, s.cfg.Now())
	if len(j.rules) == 0 {
		return nil, nil
	}
	if j.rankings, err = s.loadRankings(current, j); err != nil {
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

func (s *Service) loadRankings(current *snapshot, j judge) (map[*rule]ranking, error) {
	if !slices.ContainsFunc(j.rules, func(r *rule) bool { return r.Newest > 0 }) {
		return nil, nil
	}
	if last := s.lastRanking.Load(); last != nil && last.of == current && last.repo == j.repo && time.Now().Before(last.expires) {
		return last.rankings, nil
	}
	tags, err := s.readTags(j.repo)
	if err != nil {
		return nil, err
	}
	rankings := rankImages(j.rules, tags)
	if len(tags) > minCachedTags {
		s.lastRanking.Store(&cachedRanking{current, j.repo, rankings, time.Now().Add(rankingTTL)})
	}
	return rankings, nil
}

func (v verdict) explain(tag metadata.TagDetails) string {
	text := ""
	switch v.reason {
	case hasNoRule:
		if oci.AttachedTo(tag.Name) != "" {
			return "goes with its image"
		}
		return "no rule matches"
	case isProtected:
		return string(v.protectedAs)
	case ruleKeepsAll:
		text = "always kept"
	case isMirrored:
		text = "mirrored"
	case isAmongNewest:
		text = fmt.Sprintf("%snewest of %d", formatOrdinal(v.rank), v.rule.Newest)
	case isRecent:
		text = "kept until " + tag.Set.Add(v.rule.keepFor).UTC().Format("2006-01-02 15:04 UTC")
	case isDue:
		text = "will be removed"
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
