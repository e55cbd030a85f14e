package retention

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// maxNamedTags limits the tags in one warning.
const maxNamedTags = 10

// Section returns the rules as a section of the configuration document. It must follow the sections
// that Config.Protection reads.
func (s *Service) Section() settings.Section { return section{s} }

// section is not a settings.ListSection, because the order of rules matters.
type section struct{ s *Service }

// Export implements settings.Section.
func (c section) Export(p *settings.Plan) (settings.Content, error) {
	stored, rules, err := c.s.loadRules(p)
	if err != nil || len(rules) == 0 {
		return settings.Content{}, err
	}
	lines := rules.describe()
	return settings.Content{Value: map[string][]admin.RetentionRule{field: stored.Value.Rules}, Lines: lines, Revision: settings.RevisionOf(lines)}, nil
}

// NewDraft implements settings.Section.
func (c section) NewDraft() settings.Draft {
	var given []admin.RetentionRule
	return settings.Draft{
		Fields: map[string]any{field: &given},
		Stage: func(ctx context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			return c.s.stageRules(ctx, p, src, given)
		},
		Review: c.s.reviewLiftedProtections,
	}
}

// CheckRules returns the mistakes in the rules of a document. linkAge is Config.LinkAge.
func CheckRules(given []admin.RetentionRule, src *settings.Source, linkAge time.Duration) error {
	_, err := checkRules(given, src, cmp.Or(linkAge, metadata.DefaultLinkAge))
	return err
}

func checkRules(given []admin.RetentionRule, src *settings.Source, linkAge time.Duration) (ruleList, error) {
	rules, problems := compileRules(given, linkAge)
	return rules, src.Reject(append(problems, findEmptyFields(given, src)...)...)
}

// normalizeRules returns the given rules in the form in which they are stored.
func normalizeRules(p *settings.Plan, given []admin.RetentionRule, stored ruleList) ([]admin.RetentionRule, error) {
	resolve, err := upstreams.PatternResolver(p)
	if err != nil {
		return nil, err
	}
	rules := slices.Clone(given)
	storedLines := stored.describe()
	for i := range rules {
		r := &rules[i]
		r.For, r.Untagged = normalizeDuration(r.For), normalizeDuration(r.Untagged)
		r.Ignore = slices.Compact(slices.Sorted(slices.Values(r.Ignore)))
		r.Repositories = resolve.ResolveRule(p, r.Repositories, slices.Contains(storedLines, describeRule(*r)))
	}
	return rules, nil
}

// normalizeDuration rewrites a duration such as 1d12h in hours. Stored rules have that form, so
// a document that is applied again changes nothing.
func normalizeDuration(text string) string {
	_, wholeDaysErr := strconv.ParseUint(strings.TrimSuffix(text, "d"), 10, 16)
	if d, err := settings.ParseDuration(text); err == nil && strings.Contains(text, "d") && wholeDaysErr != nil {
		return strings.Replace(d.String(), "h0m0s", "h", 1)
	}
	return text
}

// stageRules replaces the rules. Rules that are unchanged keep their progress.
func (s *Service) stageRules(ctx context.Context, p *settings.Plan, src *settings.Source, given []admin.RetentionRule) (lines []string, err error) {
	_, stored, err := s.loadRules(p)
	if err != nil {
		return nil, err
	}
	if given, err = normalizeRules(p, given, stored); err != nil {
		return nil, err
	}
	rules, err := checkRules(given, src, s.cfg.LinkAge)
	if err != nil {
		return nil, err
	}
	lines = rules.describe()
	if slices.Equal(lines, stored.describe()) {
		return lines, nil
	}
	record := rulesRecord{Rules: given}
	// Nobody could answer for an unattended change, so the guard of the pass asks instead.
	if s.cfg.Catalog != nil && len(rules) > 0 && !p.Options().IsUnattended {
		if record.Confirmed, err = s.reviewChange(ctx, p, rules); err != nil {
			return nil, err
		}
	}
	p.Stage(settings.Change{Key: progressTable().Prefix + rowID})
	return lines, rulesTable().Put(p, rowID, record)
}

// reviewChange tells the operator what new rules would remove, and returns the number of confirmed
// deletions. It refuses a mass deletion that is not confirmed.
func (s *Service) reviewChange(ctx context.Context, p *settings.Plan, rules ruleList) (confirmed int, err error) {
	planned, err := s.newPolicy(p, rules, s.cfg.PlannedKeepUntagged(p))
	if err != nil {
		return 0, err
	}
	status, err := s.preview(ctx, planned, s.cfg.Now())
	if err != nil {
		return 0, err
	}
	if err := s.warnOfPatterns(p, planned, status); err != nil {
		return 0, err
	}
	s.warnOfEffects(p, status)
	if !exceedsTenth(status.Due, status.Tags) {
		return 0, nil
	}
	const advice = "this is more than a tenth of all tags: check the rules with --dry-run, and confirm with --confirm-deletions %d"
	switch options := p.Options(); {
	case confirms(options.ConfirmedDeletions, status.Due):
		return status.Due, nil
	case options.DryRun:
		p.Warnf("this is more than a tenth of all tags, and needs --confirm-deletions %d", status.Due)
		return 0, nil
	}
	return 0, oci.ErrDenied.Because("nothing was applied: %s; "+advice, s.summarize(status), status.Due)
}

// reviewLiftedProtections tells the operator what a document makes due by ending a protection, by removing the last
// rule, or by a shorter keepUntagged. The pass makes such deletions wait, and its guard judges them.
func (s *Service) reviewLiftedProtections(ctx context.Context, p *settings.Plan) error {
	if s.cfg.Catalog == nil || p.Options().IsUnattended {
		return nil
	}
	current, err := s.currentSnapshot()
	if err != nil {
		return nil // a document must be able to repair the rules
	}

	_, rules, err := s.loadRules(p)
	if err != nil {
		return err
	}
	haveRulesChanged := !slices.Equal(rules.describe(), current.rules.describe())
	if haveRulesChanged && len(rules) > 0 {
		return nil // reviewChange has covered it
	}

	planned, err := s.newPolicy(p, rules, s.cfg.PlannedKeepUntagged(p))
	if err != nil {
		return err
	}
	deletesNothing := len(rules) == 0 && planned.basis.KeepUntagged == 0
	mayKeepLess := haveRulesChanged || planned.basis.lifts(current.basis) || planned.basis.shortens(current.basis)
	if deletesNothing || !mayKeepLess {
		return nil
	}

	status, err := s.preview(ctx, planned, s.cfg.Now())
	if err == nil && (status.Due > 0 || status.DueImages > 0 || status.Large != nil) {
		s.warnOfEffects(p, status)
	}
	return err
}

func (s *Service) summarize(status admin.RetentionStatus) string {
	if status.Due == 0 {
		return "the retention rules would remove none of the " + admin.Pluralize(status.Tags, "tag", "tags") + " now"
	}
	text := fmt.Sprintf("the retention rules would remove %d of %s in %s, whose images hold up to %s", status.Due,
		admin.Pluralize(status.Tags, "tag", "tags"), admin.Pluralize(status.Repositories, "repository", "repositories"), s.cfg.FormatSize(status.Bytes))
	if kept := status.DueEarlierReleases.Describe(); kept != "" {
		text += "; of these, " + kept
	}
	return text
}

// warnOfPatterns warns of rules and patterns that decide about nothing, and of rules that delete images.
func (s *Service) warnOfPatterns(p *settings.Plan, planned policy, status admin.RetentionStatus) error {
	for i, r := range status.Rules {
		if r.Tags == 0 && r.Rule.Untagged == "" {
			p.Warnf("retention rule %d applies to no tag now; check its patterns, and the rules before it", i+1)
		} else if err := s.warnOfUnmatchedPatterns(p, planned.rules[i]); err != nil {
			return err
		}
		if r.Rule.Untagged != "" && r.Rule.Untagged != forever {
			p.Warnf("retention rule %d deletes images that have had no tag for %s%s", i+1, r.Rule.Untagged, s.describeRoleOfPulls(planned.rules[i]))
		}
	}
	return nil
}

func (s *Service) describeRoleOfPulls(r *rule) string {
	if r.ignores(admin.IgnorePulls) {
		return ", also those that clients pull by digest"
	}
	return ", and no pull"
}

// warnOfUnmatchedPatterns names the patterns of r that match no repository, or no tag in its repositories.
func (s *Service) warnOfUnmatchedPatterns(p *settings.Plan, r *rule) error {
	resolve, err := upstreams.PatternResolver(p)
	if err != nil {
		return err
	}
	resolve.WarnIfUnmatched(p, r.Repositories...)
	tags := slices.Clone(r.Tags)
	if err := s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepositoryIn(metadata.NewScope(r.Repositories...), func(repo string) error {
			if !r.selector.SelectsRepository(oci.Components(repo)) {
				return nil
			}
			_, err := view.HasTag(repo, func(tag string) bool {
				tags = slices.DeleteFunc(tags, func(pattern string) bool { return oci.MatchTag(pattern, tag) })
				return len(tags) == 0
			})
			return err
		})
	}); err != nil {
		return err
	}
	if len(tags) > 0 {
		p.Warnf("in retention rule %d, no tag matches %s now; patterns are not regular expressions, and only * is special", r.number, strings.Join(tags, " or "))
	}
	return nil
}

// warnOfEffects says what goes, and what only pins keep.
func (s *Service) warnOfEffects(p *settings.Plan, status admin.RetentionStatus) {
	if len(status.Rules) > 0 {
		p.Warnf("%s; deletions begin an hour after the change", s.summarize(status))
	}
	if status.DueImages > 0 {
		p.Warnf("%s would be deleted, beginning an hour after the change; flotilla space --untagged lists them", admin.Pluralize(status.DueImages, "untagged image", "untagged images"))
	}
	if status.Large != nil && status.NumberToConfirm() > status.Due {
		p.Warnf("%s would be deleted within a week, more than a tenth of all; deleting so many in one day needs flotilla retention confirm %d", status.Large, status.NumberToConfirm())
	}
	if status.KeptByPins > 0 {
		p.Warnf("pins keep %s that the rules would remove; a rule with ignore: [%s] disregards the pins that name no tag", admin.Pluralize(status.KeptByPins, "tag", "tags"), admin.IgnoreRepositoryPins)
	}
	listed := min(status.Pinned, len(status.DueTags))
	if status.Pinned > 0 {
		p.Warnf("pinned tags would be deleted: %s", formatTagList(status.DueTags[:listed], status.Pinned))
	}
	if others := status.DueTags[listed:]; len(others) > 0 {
		p.Warnf("tags that would be deleted: %s", formatTagList(others, status.Due-status.Pinned))
	}
}

// formatTagList returns the names of the first few tags, followed by how many of total are not shown.
func formatTagList(tags []admin.DueTag, total int) string {
	var names []string
	for _, t := range tags[:min(len(tags), maxNamedTags)] {
		names = append(names, t.Repository+":"+t.Tag)
	}
	if more := total - len(names); more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), more)
	}
	return strings.Join(names, ", ")
}
