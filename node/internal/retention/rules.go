package retention

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxRules    = 200
	maxPatterns = 50 // of repositories, and of tags, in one rule
	// maxNewest bounds the tags that a log entry names as kept.
	maxNewest = 1000

	field   = "retention"
	forever = "forever"
)

// daysPerWeek scales the periods that are a week long to Config.LinkAge.
const daysPerWeek = 7

var ignorable = []string{admin.IgnorePulls, admin.IgnoreLastImage, admin.IgnoreRepositoryPins}

// rule is a validated admin.RetentionRule.
type rule struct {
	admin.RetentionRule
	number       int // counted from 1
	selector     oci.Selector
	keepFor      time.Duration
	keepUntagged time.Duration // 0 for forever, and if Untagged is empty
}

type ruleList []*rule

// compileRules validates and compiles the given rules. linkAge is the longest that a push may take, and
// determines the minimum durations (see metadata.CheckRetention).
func compileRules(given []admin.RetentionRule, linkAge time.Duration) (rules ruleList, problems []settings.Problem) {
	if len(given) > maxRules {
		return nil, []settings.Problem{{Path: field, Text: fmt.Sprintf("%d rules, but at most %d are allowed", len(given), maxRules)}}
	}
	for i, one := range given {
		r := &rule{RetentionRule: one, number: i + 1}
		report := func(name, format string, args ...any) {
			problems = append(problems, settings.Problem{Path: fmt.Sprintf("%s[%d].%s", field, i, name), Text: fmt.Sprintf(format, args...)})
		}
		r.compilePatterns(report)
		r.compileLimits(linkAge, report)
		for _, reason := range r.Ignore {
			if !slices.Contains(ignorable, reason) {
				report("ignore", "%.40q is none of %s", reason, strings.Join(ignorable, ", "))
			}
		}
		rules = append(rules, r)
	}
	return rules, problems
}

type problemReporter func(field, format string, args ...any)

func (r *rule) compilePatterns(report problemReporter) {
	if len(r.Repositories) == 0 || len(r.Repositories) > maxPatterns {
		report("repositories", `must have 1 to %d patterns; "**" matches all repositories`, maxPatterns)
		return
	}
	for _, text := range r.Repositories {
		if _, err := oci.ParsePattern(text); err != nil {
			report("repositories", "%.80q is not a pattern of repositories: %v", text, err)
		}
	}
	if len(r.Tags) > maxPatterns {
		report("tags", "must have at most %d patterns", maxPatterns)
		return
	}
	for _, text := range r.Tags {
		if err := oci.CheckTagPattern(text); err != nil {
			report("tags", "%.80q is not a pattern of tags: %v", text, err)
		} else if strings.Contains(text, ".*") && strings.Trim(text, ".*") == "" {
			report("tags", `%.80q matches no tag: patterns are not regular expressions, and "*" matches all tags`, text)
		}
	}
	r.selector, _ = oci.NewSelector(r.Repositories, r.Tags) // each mistake is reported above, with its field
}

func (r *rule) compileLimits(linkAge time.Duration, report problemReporter) {
	var err error
	if r.Newest < 0 || r.Newest > maxNewest {
		report("newest", "must be from 1 to %d", maxNewest)
	}
	if r.For != "" {
		if r.keepFor, err = settings.ParseDuration(r.For); err != nil || r.keepFor <= 0 {
			report("for", "must be a positive duration such as 12h or 14d")
		} else if r.keepFor < linkAge/24 {
			report("for", "must be at least %v; m stands for minutes, and d for days", linkAge/24)
		}
	}
	if r.Untagged != "" && len(r.Tags) > 0 {
		report("untagged", "is only for a rule without tags")
	}
	if r.Untagged != "" && r.Untagged != forever {
		if r.keepUntagged, err = settings.ParseDuration(r.Untagged); err != nil || r.keepUntagged <= 0 {
			report("untagged", "must be forever, or a duration such as 7d")
		} else if metadata.CheckRetention(r.keepUntagged, linkAge) != nil {
			report("untagged", "must be at least %v, because a push may take that long", linkAge)
		}
	}
}

// findEmptyFields reports fields that a document gives without a value. They would count as omitted,
// which is the opposite of what "tags: []" or "newest: 0" says.
func findEmptyFields(given []admin.RetentionRule, src *settings.Source) (problems []settings.Problem) {
	for i, r := range given {
		for _, f := range []struct {
			name    string
			isEmpty bool
		}{{"tags", len(r.Tags) == 0}, {"newest", r.Newest == 0}, {"for", r.For == ""}, {"untagged", r.Untagged == ""}} {
			if path := fmt.Sprintf("%s[%d].%s", field, i, f.name); f.isEmpty && src.Mentions(path) {
				problems = append(problems, settings.Problem{Path: path, Text: "must not be empty or 0; give a value, or omit the field"})
			}
		}
	}
	return problems
}

// forRepository returns the rules that match repo, in their order.
func (rules ruleList) forRepository(repo string) (matching ruleList) {
	name := oci.Components(repo)
	for _, r := range rules {
		if r.selector.SelectsRepository(name) {
			matching = append(matching, r)
		}
	}
	return matching
}

// forTag returns the first of a repository's rules that matches tag, or nil. A tag that is named after
// a digest matches none, whatever the patterns: no schedule may take the signature of an image that stays.
func (rules ruleList) forTag(tag string) *rule {
	if oci.AttachedTo(tag) != "" {
		return nil
	}
	for _, r := range rules {
		if r.selector.MatchesTag(tag) {
			return r
		}
	}
	return nil
}

func (r *rule) keepsAllTags() bool { return r.Newest == 0 && r.keepFor == 0 }

// ignores reports whether the rule lists a reason in Ignore. A nil rule lists none.
func (r *rule) ignores(reason string) bool { return r != nil && slices.Contains(r.Ignore, reason) }

// keepAfterPull returns how long a pull keeps the tags of an image.
func (r *rule) keepAfterPull(day time.Duration) time.Duration {
	if r.Newest > 0 {
		return max(r.keepFor, daysPerWeek*day)
	}
	return r.keepFor
}

// describe returns one line for each rule. The lines have no numbers, so that the difference between
// two lists shows only the rules that have changed.
func (rules ruleList) describe() (lines []string) {
	for _, r := range rules {
		lines = append(lines, describeRule(r.RetentionRule))
	}
	return lines
}

func describeRule(r admin.RetentionRule) string {
	return fmt.Sprintf("retention: %s: keep %s", r.Scope(), r.Effect())
}
