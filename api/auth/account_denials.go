package auth

import (
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The functions in this file decide about all repositories at once, from the patterns of the rules. When
// in doubt, they assume that a rule restricts.

// mayManage reports whether an account may manage the robots and rules of a team. An account that the access
// policy denies a part of the folder does not, because a robot would get round that rule.
func (s *snapshot) mayManage(t *team, who ruleSubject) bool {
	return t.isAdministeredBy(who) && !s.policy.isBroken && s.findDenialInFolder(t, who) < 0
}

// findDenialInFolder returns the index of a rule of the access policy that allows who nothing in a part
// of the team's folder, or -1. A rule that closes only a part, and does so for the team's robots too,
// whatever their names, does not count.
func (s *snapshot) findDenialInFolder(t *team, who ruleSubject) int {
	folder := []string{t.record.Folder + "/**"}
	var decided, openToRobots []string // the patterns of earlier rules
	for i := range s.policy.rules {
		r, patterns := &s.policy.rules[i], s.document.Rules[i].Repositories
		if r.allow != 0 && s.policy.addsUp { // no rule then hides one that allows nothing
			continue
		}
		if r.allow != 0 && r.who.matchesTeam(ruleSubject{team: t.name}) {
			openToRobots = append(openToRobots, patterns...)
		}
		if !r.matchesAccount(who) {
			continue
		}
		if r.allow == 0 {
			denied := oci.UncoveredPatterns(patterns, decided)
			isWholeFolder := len(oci.UncoveredPatterns(folder, patterns)) == 0
			bindsRobots := r.who.matchesAnyAccount && !anyPatternsOverlap(denied, openToRobots)
			if anyPatternsOverlap(denied, folder) && (isWholeFolder || !bindsRobots) {
				return i
			}
		} else if r.allow&repositoryActions != 0 {
			decided = append(decided, patterns...)
			if len(oci.UncoveredPatterns(folder, decided)) == 0 {
				break
			}
		}
	}
	return -1
}

// warnOfDenialOfEverything warns of a rule that denies all repositories to all accounts. Other registries
// need such a last rule, but here it only overrides the teams.
func warnOfDenialOfEverything(p *settings.Plan, s *snapshot) {
	i := slices.IndexFunc(s.policy.rules, func(r compiledRule) bool { return r.allow == 0 && r.who.matchesAnyAccount && r.coversAllRepos })
	if i >= 0 {
		p.Warnf("rules[%d] of the access policy denies everything to everyone, which overrides the rules and administrators of teams; "+
			"remove it, because what no rule allows is denied anyway", i)
	}
}

// warnOfSecretsKnownToDenied warns of each team's robot whose secret was set by an account that a plan
// newly denies a part of the team's folder.
func warnOfSecretsKnownToDenied(p *settings.Plan, before, after *snapshot) error {
	authors, err := authorsTable().load(p)
	for _, robot := range slices.Sorted(maps.Keys(authors)) {
		acc := after.accounts[robot]
		if acc == nil || after.teams[acc.team] == nil {
			continue
		}
		for _, fingerprint := range acc.record.listFingerprints() {
			t, author := after.teams[acc.team], authors[robot].Secrets[fingerprint]
			if who := after.policy.subjectOf(author); t.isAdministeredBy(who) && !after.mayManage(t, who) && before.mayManage(t, before.policy.subjectOf(author)) {
				p.Warnf("%s can no longer manage the team %s, but may know a secret of its robot %s; rotate that", author, t.name, robot)
			}
		}
	}
	return err
}

// findLiftedRestriction returns a rule that restricts the named account through a group which it would
// lose with groups, so that another rule or a team would allow it more.
func (s *snapshot) findLiftedRestriction(name string, groups []string) (rule Rule, ok bool) {
	before := s.policy.subjectOf(name)
	after := before // groups that are added are meant to allow more
	after.groups = slices.DeleteFunc(slices.Clone(before.groups), func(group string) bool { return !slices.Contains(groups, group) })
	if len(after.groups) == len(before.groups) {
		return Rule{}, false
	}
	var fromTeams []string // the patterns in which teams allow something afterwards
	for _, t := range s.teams {
		if t.isAdministeredBy(after) {
			fromTeams = append(fromTeams, t.record.Folder+"/**")
			continue
		}
		for i := range t.rules {
			if t.rules[i].allow != 0 && t.rules[i].matchesAccount(after) {
				fromTeams = append(fromTeams, t.record.Rules[i].Repositories...)
			}
		}
		if rule, ok = findLiftedRule(t.rules, t.record.Rules, false, before, after, nil); ok {
			return rule, true
		}
	}
	return findLiftedRule(s.policy.rules, s.document.Rules, s.policy.addsUp, before, after, fromTeams)
}

// findLiftedRule is findLiftedRestriction for one list of rules, in its compiled and its written form.
func findLiftedRule(compiled []compiledRule, rules []Rule, addsUp bool, before, after ruleSubject, fromTeams []string) (rule Rule, ok bool) {
	for i := range compiled {
		lost := &compiled[i]
		if !lost.matchesAccount(before) || lost.matchesAccount(after) || (addsUp && lost.allow != 0) {
			continue
		}
		if lost.allow == 0 && anyPatternsOverlap(rules[i].Repositories, fromTeams) {
			return rules[i], true
		}
		for j := range compiled {
			if other := &compiled[j]; (j > i || addsUp) && other.allow&^lost.allow != 0 && other.matchesAccount(after) && anyPatternsOverlap(rules[i].Repositories, rules[j].Repositories) {
				return rules[i], true
			}
		}
	}
	return Rule{}, false
}

func anyPatternsOverlap(some, others []string) bool {
	return slices.ContainsFunc(some, func(x string) bool {
		return slices.ContainsFunc(others, func(y string) bool { return patternsOverlap(x, y) })
	})
}

// patternsOverlap reports whether some name matches both repository patterns.
func patternsOverlap(x, y string) bool {
	return globsOverlap(strings.Split(x, "/"), strings.Split(y, "/"), "**", func(x, y string) bool {
		return globsOverlap([]byte(x), []byte(y), '*', func(x, y byte) bool { return x == y })
	})
}

// globsOverlap reports whether some text matches both x and y, in which wildcard stands for any number
// of symbols.
func globsOverlap[T comparable](x, y []T, wildcard T, symbolsOverlap func(x, y T) bool) bool {
	// row[j] tells whether x[i:] and y[j:] overlap, and below[j] does so for x[i+1:].
	row := make([]bool, len(y)+2)
	below := make([]bool, len(y)+2)
	for i := len(x); i >= 0; i-- {
		row, below = below, row
		for j := len(y); j >= 0; j-- {
			switch {
			case i < len(x) && x[i] == wildcard, j < len(y) && y[j] == wildcard:
				row[j] = below[j] || row[j+1]
			case i < len(x) && j < len(y):
				row[j] = below[j+1] && symbolsOverlap(x[i], y[j])
			default:
				row[j] = i == len(x) && j == len(y)
			}
		}
	}
	return row[0]
}
