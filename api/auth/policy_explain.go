package auth

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// RulesAbout returns the rules that name the account, formatted as in Diff. Rules remain when an
// account is removed, and then apply to a new account with the same name.
func (a *Authority) RulesAbout(name string) (rules []string) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil
	}
	for _, r := range s.document.Rules {
		if slices.Contains(r.Who, name) {
			rules = append(rules, r.String())
		}
	}
	return rules
}

// Advise returns warnings about likely mistakes in a valid document: unknown accounts, and rules
// that have no effect or an unexpected one.
func (a *Authority) Advise(d Document) (warnings []string) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil
	}
	return a.adviseOnRules(s, d)
}

// adviseOnRules is Advise with the accounts of s.
func (a *Authority) adviseOnRules(s *snapshot, d Document) (warnings []string) {
	reported := map[string]bool{anyAccount: true}
	for i, r := range d.Rules {
		for _, name := range r.Who {
			switch acc, ok := a.lookupAccount(s, name); {
			case reported[name]:
			case !ok:
				warnings = append(warnings, fmt.Sprintf("rules[%d]: there is no account %s, unless a client certificate or the htpasswd file of another node has it", i, name))
			case acc.isAdmin:
				warnings = append(warnings, fmt.Sprintf("rules[%d]: %s is an administrator, and no rule limits an administrator", i, name))
			}
			reported[name] = true
		}
		if slices.Contains(r.Allow, Push.String()) && !slices.Contains(r.Allow, Pull.String()) {
			warnings = append(warnings, fmt.Sprintf("rules[%d]: allows push without pull; most clients check what exists before they push, and will fail", i))
		}
		if len(r.Allow) == 1 && r.Allow[0] == Admin.String() {
			warnings = append(warnings, fmt.Sprintf("rules[%d]: allows only admin; later rules do not add pull or push for these accounts", i))
		}
		if j := slices.IndexFunc(d.Rules[:i], func(before Rule) bool { return before.shadows(r) }); j >= 0 {
			warnings = append(warnings, fmt.Sprintf("rules[%d]: never applies: rules[%d] comes first and matches everything that it matches", i, j))
		}
	}
	return warnings
}

// Decision explains what an account may do to a repository.
type Decision struct {
	Allow []string // names of the allowed actions
	Admin bool     // the account is an administrator, so it may do everything
	Rule  int      // index of the deciding rule; -1 if no rule matches
}

// Decide evaluates the access policy for an account and a repository. An empty name means an
// anonymous client. An unknown name is not an error, because it may belong to a client certificate.
func (a *Authority) Decide(name, repo string) (d Decision, err error) {
	if err := oci.CheckName(repo); err != nil {
		return d, err
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return d, err
	}
	if acc, ok := a.lookupAccount(s, name); ok {
		d.Admin = acc.isAdmin
		if err := acc.checkUsable(a.expiryTimeFor(acc)); err != nil {
			return Decision{Rule: -1}, err
		}
	}
	if allow := s.policy.allowedActions(name, d.Admin, repo) & repositoryActions; allow != 0 {
		d.Allow = strings.Split(allow.String(), ",")
	}
	d.Rule = slices.IndexFunc(s.policy.rules, func(r compiledRule) bool {
		return name != "" && r.matchesAccount(name) && matchAny(r.repositories, oci.Components(repo))
	})
	return d, nil
}

// shadows reports whether r matches every account and repository that other matches. It recognises
// only identical patterns and "**", so it can miss cases.
func (r Rule) shadows(other Rule) bool {
	includesAll := func(texts, subset []string, wildcard string) bool {
		return slices.Contains(texts, wildcard) ||
			!slices.ContainsFunc(subset, func(text string) bool { return !slices.Contains(texts, text) })
	}
	return includesAll(r.Who, other.Who, anyAccount) && includesAll(r.Repositories, other.Repositories, "**")
}

// String formats the rule as one line.
func (r Rule) String() string {
	list := func(texts []string) string { return "[" + strings.Join(texts, ", ") + "]" }
	return fmt.Sprintf("who %s, repositories %s, allow %s", list(r.Who), list(r.Repositories), list(r.Allow))
}
