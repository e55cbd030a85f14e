package auth

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// FindUnsafe is the settings.UnsafeFinder for the rules of the access policy and of teams, and for the section "login".
func (a *Authority) FindUnsafe(from settings.Reader) ([]settings.UnsafeEntry, error) {
	records, err := from.List(settingsPrefix)
	if err != nil {
		return nil, err
	}
	s := a.parseSettings(records)

	entries := ruleList{
		rules:    s.document.Rules,
		compiled: s.policy.rules,
		addsUp:   s.document.AddUpRules,
		groupsOf: func(name string) []string { return s.policy.subjectOf(name).groups },
	}.findUnreachable()

	for _, name := range slices.Sorted(maps.Keys(s.teams)) {
		entries = append(entries, ruleList{
			team:     name,
			rules:    s.teams[name].record.Rules,
			compiled: s.teams[name].rules,
			// A refusal must not tell a team's administrators the groups of an account.
			groupsOf: func(string) []string { return nil },
		}.findUnreachable()...)
	}
	return append(entries, s.findUnrestrictedLogin()...), nil
}

// refuseNewUnsafe makes a plan fail if its changes bring about an entry that FindUnsafe lists.
func (a *Authority) refuseNewUnsafe(p *settings.Plan) {
	p.AfterStaging(func() error { return p.RefuseNewUnsafe(a.FindUnsafe) })
}

// ruleList has the rules of the access policy or of one team.
type ruleList struct {
	team     string // empty for the access policy
	rules    []Rule
	compiled []compiledRule
	addsUp   bool // see Document.AddUpRules
	groupsOf func(account string) []string
}

// findUnreachable returns the rules that can never apply, and the denials that cannot apply to an account or
// a repository that they list.
func (l ruleList) findUnreachable() (entries []settings.UnsafeEntry) {
	owner := "the access policy"
	if l.team != "" {
		owner = "the team " + l.team
	}

	for i, r := range l.rules {
		problem := cmp.Or(l.explainOverriddenRule(i), l.explainLostDenial(i))
		if problem == "" {
			continue
		}
		path := fmt.Sprintf("rules[%d]", i)
		entries = append(entries, settings.UnsafeEntry{
			Identity: owner + ": " + r.String(),
			Path:     path,
			Message:  path + " of " + owner + " " + problem,
		})
	}
	return entries
}

// explainOverriddenRule says which rules decide all that rule i matches, or returns "" if it can apply.
func (l ruleList) explainOverriddenRule(i int) string {
	deciding := map[int]bool{}
	for _, pattern := range l.rules[i].Repositories {
		overriding := l.listOverridingRules(i, pattern)
		for _, entry := range l.rules[i].Who {
			j := l.findFirstMatch(overriding, subjectOfEntry(entry))
			if j < 0 {
				return ""
			}
			deciding[j] = true
		}
	}

	var names []string
	indexes := slices.Sorted(maps.Keys(deciding))
	for _, j := range indexes {
		names = append(names, fmt.Sprintf("rules[%d]", j))
	}
	if l.addsUp {
		return fmt.Sprintf("never applies, because all that it matches is denied by %s, and with addUpRules "+
			"the order does not count: narrow the denial, or remove the rule", strings.Join(names, " and "))
	}
	return fmt.Sprintf("never applies, because all that it matches is decided first by %s: "+
		"move it above %s, or remove it", strings.Join(names, " and "), names[0])
}

// explainLostDenial says which earlier rule grants an account repositories that rule i denies it. It returns "" if
// there is none, or if rule i is no denial.
func (l ruleList) explainLostDenial(i int) string {
	if l.compiled[i].allow != 0 {
		return ""
	}

	for k, pattern := range l.rules[i].Repositories {
		overriding := slices.Concat(l.listOverridingRules(i, pattern), l.listCrossingGrants(i, pattern))
		slices.Sort(overriding)

		for n, entry := range l.rules[i].Who {
			who := subjectOfEntry(entry)
			who.groups = append(who.groups, l.groupsOf(entry)...)
			if j := l.findFirstMatch(overriding, who); j >= 0 && l.compiled[j].allow != 0 {
				return fmt.Sprintf("does not deny repositories[%d] to who[%d], because rules[%d] allows that first: "+
					"move it above rules[%[3]d]", k, n, j)
			}
		}
	}
	return ""
}

// listOverridingRules returns the indexes of the rules that take precedence over rule i, and match every
// repository that pattern matches.
func (l ruleList) listOverridingRules(i int, pattern string) (indexes []int) {
	for j, other := range l.compiled {
		takesPrecedence := j < i
		if l.addsUp {
			takesPrecedence = other.allow == 0 && l.compiled[i].allow != 0
		}
		// Only the rules for "**" decide who is an administrator or an auditor.
		if !takesPrecedence || (pattern == "**" && !other.coversAllRepos) {
			continue
		}
		if len(oci.UncoveredPatterns([]string{pattern}, l.rules[j].Repositories)) == 0 {
			indexes = append(indexes, j)
		}
	}
	return indexes
}

// listCrossingGrants returns the indexes of the earlier rules that grant a part of pattern, which rule i denies. A grant
// of nothing but denied repositories is a deliberate exception, and does not count.
func (l ruleList) listCrossingGrants(i int, pattern string) (indexes []int) {
	if l.addsUp {
		return nil
	}

	overlaps := func(granted string) bool { return oci.PatternsOverlap(granted, pattern) }
	for j, earlier := range l.rules[:i] {
		wider := oci.UncoveredPatterns(earlier.Repositories, l.rules[i].Repositories)
		if l.compiled[j].allow != 0 && slices.ContainsFunc(wider, overlaps) {
			indexes = append(indexes, j)
		}
	}
	return indexes
}

// findFirstMatch returns the first of indexes whose rule matches who, or -1.
func (l ruleList) findFirstMatch(indexes []int, who ruleSubject) int {
	for _, j := range indexes {
		if l.compiled[j].matchesAccount(who) {
			return j
		}
	}
	return -1
}

// subjectOfEntry returns a subject that a rule matches only if it matches every account of an entry of Rule.Who.
// The entry's wildcards stay in it as text, which only another wildcard matches.
func subjectOfEntry(entry string) ruleSubject {
	if group, ok := strings.CutPrefix(entry, groupPrefix); ok {
		return ruleSubject{name: anyAccount, groups: []string{group}}
	}
	if team, ok := strings.CutPrefix(entry, teamPrefix); ok {
		return ruleSubject{name: anyAccount, team: team}
	}

	who := ruleSubject{name: entry}
	if TeamOfRobot(strings.ReplaceAll(entry, "*", "x")) != "" {
		who.team, _, _ = strings.Cut(entry, teamSeparator)
	}
	return who
}
