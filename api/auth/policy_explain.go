package auth

import (
	"fmt"
	"slices"
)

// RulesAbout returns the rules that name the account, formatted as in Diff. Rules remain when an
// account is removed, and then apply to a new account with the same name. For a team's robot,
// these are rules of its team.
func (a *Authority) RulesAbout(name string) (rules []string) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil
	}
	candidates := s.document.Rules
	if t := s.teams[TeamOfRobot(name)]; t != nil {
		candidates = t.record.Rules
	}
	for _, r := range candidates {
		if slices.Contains(r.Who, name) {
			rules = append(rules, r.String())
		}
	}
	return slices.Concat(rules, s.describeTeamReferences(name), s.describeTrustReferences(name))
}

// describeTrustReferences returns a line if a trust entry names the robot. The line omits the issuer and the
// claims, because the administrators of a team may not read them.
func (s *snapshot) describeTrustReferences(robot string) []string {
	if !slices.Contains(s.trust.robotNames(), robot) {
		return nil
	}
	return []string{"a trust entry lets workloads log in as " + robot}
}

// describeTeamReferences returns a line for each team that names the account as an administrator or in a
// rule. It returns nothing for a team's robot.
func (s *snapshot) describeTeamReferences(name string) (lines []string) {
	for _, t := range s.teams {
		switch {
		case TeamOfRobot(name) != "":
		case t.admins.names[name]:
			lines = append(lines, fmt.Sprintf("the team %s names %s as an administrator", t.name, name))
		case slices.ContainsFunc(t.rules, func(r compiledRule) bool { return r.who.names[name] }):
			lines = append(lines, fmt.Sprintf("a rule of the team %s names %s", t.name, name))
		}
	}
	slices.Sort(lines)
	return lines
}

// adviseOnRules returns warnings about likely mistakes in the rules of d, such as names that match no account
// in s.
func (a *Authority) adviseOnRules(s *snapshot, d Document) (warnings []string) {
	reported := map[string]bool{anyAccount: true}
	for i, r := range d.Rules {
		for _, name := range r.Who {
			switch acc, ok := a.lookupAccount(s, name); {
			case reported[name]:
			case !ok && isCapitalizedAddress(name):
				warnings = append(warnings, fmt.Sprintf("rules[%d]: %s", i, describeCapitalizedAddress(name)))
			case isSelector(name):
			case s.teams[TeamOfRobot(name)] != nil && len(r.Allow) > 0:
				warnings = append(warnings, describeForeignRobot(i, name))
			case !ok:
				warnings = append(warnings, fmt.Sprintf("rules[%d]: there is no account %s, unless a client certificate or the htpasswd file of another node has it", i, name))
			case acc.isAdmin:
				warnings = append(warnings, fmt.Sprintf("rules[%d]: %s is an administrator, and no rule limits an administrator", i, name))
			}
			reported[name] = true
		}
		warnings = append(warnings, adviseOnRule(d, i)...)
	}
	return append(warnings, describeHiddenRules(d, "", s.policy.subjectOf)...)
}

// adviseOnTeamRules returns warnings about likely mistakes in a team's rules. The warnings reveal nothing
// about accounts outside the team.
func adviseOnTeamRules(s *snapshot, team string, rules []Rule) (warnings []string) {
	for i, r := range rules {
		for _, name := range r.Who {
			switch owner := TeamOfRobot(name); {
			case isCapitalizedAddress(name):
				warnings = append(warnings, fmt.Sprintf("rules[%d]: %s", i, describeCapitalizedAddress(name)))
			case owner == team && s.accounts[name] == nil:
				warnings = append(warnings, fmt.Sprintf("rules[%d]: there is no robot %s", i, name))
			case owner != team && owner != "" && len(r.Allow) > 0:
				warnings = append(warnings, describeForeignRobot(i, name))
			case s.accounts[team+teamSeparator+name] != nil:
				warnings = append(warnings, fmt.Sprintf("rules[%d]: %s is not the team's robot, whose name is %s%s%[2]s", i, name, team, teamSeparator))
			}
		}
		warnings = append(warnings, adviseOnRule(Document{Rules: rules}, i)...)
	}
	withoutGroups := func(name string) ruleSubject { return ruleSubject{name: name, team: TeamOfRobot(name)} }
	return append(warnings, describeHiddenRules(Document{Rules: rules}, team, withoutGroups)...)
}

func describeForeignRobot(rule int, name string) string {
	return fmt.Sprintf("rules[%d]: grants nothing to the robot %s; outside its team, write %s%s", rule, name, teamPrefix, TeamOfRobot(name))
}

// adviseOnRule returns the warnings about d.Rules[i] that do not depend on accounts.
func adviseOnRule(d Document, i int) (warnings []string) {
	r := d.Rules[i]
	if slices.Contains(r.Allow, Push.String()) && !slices.Contains(r.Allow, Pull.String()) {
		warnings = append(warnings, fmt.Sprintf("rules[%d]: allows push without pull; most clients check what exists before they push, and will fail", i))
	}
	if !d.AddUpRules && len(r.Allow) == 1 && r.Allow[0] == Admin.String() {
		warnings = append(warnings, fmt.Sprintf("rules[%d]: allows only admin; later rules do not add pull or push for these accounts", i))
	}
	return warnings
}

// String formats the rule as one line.
func (r Rule) String() string {
	return fmt.Sprintf("who %s, repositories %s, allow %s", formatList(r.Who), formatList(r.Repositories), formatList(r.Allow))
}
