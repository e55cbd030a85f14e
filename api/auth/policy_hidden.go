package auth

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxHiddenRuleWarnings limits the warnings about one list of rules, in which every pair can have one.
const maxHiddenRuleWarnings = 10

// hiddenRule is a rule whose grant some accounts lose to an earlier rule that allows less.
type hiddenRule struct {
	earlier, later int
	lost           Action
}

// findHiddenRules yields the rules that an earlier one hides, probably by mistake. An earlier rule is taken for a
// deliberate exception if it allows nothing, names only a part of the later rule's accounts, or names the same
// accounts and only a part of the repositories. Patterns overlap only if one covers the other.
//
// team is that of the rules, or "". subjectOf describes the accounts that the rules name.
func findHiddenRules(rules []Rule, team string, subjectOf func(name string) ruleSubject) iter.Seq[hiddenRule] {
	return func(yield func(hiddenRule) bool) {
		compiled := compileRules(team, rules)
		for i, later := range rules {
			for j, earlier := range rules[:i] {
				lost := compiled[i].allow &^ compiled[j].allow
				if compiled[j].allow&(Admin|Audit) != 0 {
					lost &^= Audit | List // an auditor lists everything, and Admin includes Audit
				}
				if !compiled[j].coversAllRepos {
					lost &= repositoryActions // only the rules for "**" decide the others
				}
				if lost == 0 || compiled[j].allow == 0 {
					continue
				}
				isWider, isSame := compareWho(&compiled[j], earlier.Who, later.Who, subjectOf)
				isHidden := ((isWider || isSame) && coversAnyPattern(earlier.Repositories, later.Repositories)) ||
					(isWider && coversAnyPattern(later.Repositories, earlier.Repositories))
				if isHidden && !yield(hiddenRule{j, i, lost}) {
					return
				}
			}
		}
	}
}

func coversAnyPattern(outer, inner []string) bool {
	return len(oci.UncoveredPatterns(inner, outer)) < len(inner)
}

// compareWho reports whether the rule earlier, whose Who is earlierWho, can match accounts of laterWho by an
// entry that is no narrower than theirs, and whether both have the same entry.
func compareWho(earlier *compiledRule, earlierWho, laterWho []string, subjectOf func(name string) ruleSubject) (isWider, isSame bool) {
	onlyGivesRole := earlier.allow&repositoryActions == 0 // such a rule is never meant as an exception
	for _, entry := range laterWho {
		isGroup := strings.HasPrefix(entry, groupPrefix)
		isName := entry != anyAccount && !isSelector(entry)
		switch {
		case isName && earlier.who.names[entry], !isName && slices.Contains(earlierWho, entry):
			isSame = true
		case isName:
			isWider = isWider || earlier.matchesAccount(subjectOf(entry))
		case strings.HasPrefix(entry, teamPrefix):
		default:
			isWider = isWider || onlyGivesRole || earlier.who.matchesAnyAccount || (isGroup && len(earlier.who.groups) > 0)
		}
	}
	return isWider, isSame
}

// describeHiddenRules returns warnings for the author of d.
func describeHiddenRules(d Document, team string, subjectOf func(name string) ruleSubject) (warnings []string) {
	if d.AddUpRules {
		return nil
	}
	advice := "put the rule that allows more first, or set addUpRules: true"
	if team != "" {
		advice = "put the rule that allows more first"
	}
	for h := range findHiddenRules(d.Rules, team, subjectOf) {
		if len(warnings) == maxHiddenRuleWarnings {
			return append(warnings, "further rules shadow later ones")
		}
		warnings = append(warnings, fmt.Sprintf("rules[%d]: shadows rules[%d]: an account that matches both does not get %s from it; %s", h.earlier, h.later, h.lost, advice))
	}
	return warnings
}

// listHiddenRuleWarnings returns a status warning if an existing account of the mesh loses rights to a hidden
// rule of the access policy. Two groups that have no member in common are no reason for one.
func (a *Authority) listHiddenRuleWarnings() []string {
	lines, _ := a.hiddenRuleWarnings.Get(a.settings.Version, func() ([]string, error) {
		s, err := a.currentSnapshot()
		if err != nil || s.document.AddUpRules { // the health check reports the error
			return nil, err
		}
		members := map[int]map[string]bool{} // by rule
		findMembers := func(rule int) map[string]bool {
			if members[rule] == nil {
				members[rule] = s.findAccountsOfRule(&s.policy.rules[rule])
			}
			return members[rule]
		}
		for h := range findHiddenRules(s.document.Rules, "", s.policy.subjectOf) {
			for name := range findMembers(h.later) {
				if findMembers(h.earlier)[name] && !s.isDecidedBefore(name, h) {
					return []string{fmt.Sprintf("rules[%d] of the access policy shadows rules[%d], so accounts that match both do not get %s; "+
						"put the rule that allows more first, or set addUpRules: true", h.earlier, h.later, h.lost)}, nil
				}
			}
		}
		return nil, nil
	})
	return lines
}

// findAccountsOfRule returns the names of the mesh's accounts that r matches, except administrators.
func (s *snapshot) findAccountsOfRule(r *compiledRule) map[string]bool {
	names := map[string]bool{}
	for name, acc := range s.accounts {
		if !acc.isAdmin && acc.refusal == nil && r.matchesAccount(s.policy.subjectOf(name)) {
			names[name] = true
		}
	}
	return names
}

// isDecidedBefore reports whether a rule before both rules of h decides for the account wherever they overlap.
// The author has then dealt with the account.
func (s *snapshot) isDecidedBefore(name string, h hiddenRule) bool {
	who := s.policy.subjectOf(name)
	rules := s.document.Rules
	for i, r := range rules[:h.earlier] {
		covers := func(other int) bool {
			return len(oci.UncoveredPatterns(rules[other].Repositories, r.Repositories)) == 0
		}
		if s.policy.rules[i].matchesAccount(who) && (covers(h.earlier) || covers(h.later)) {
			return true
		}
	}
	return false
}
