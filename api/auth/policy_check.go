package auth

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// CheckAccess tells what an account may do to a repository, and names the deciding rules. An empty
// name means the sender, and "anonymous" a client without an account. Every account may ask about
// itself, a team's administrator about anyone in the team's folder, and an auditor about everything.
// The text of a rule is shown only to those who may read it.
func (m Manager) CheckAccess(name, repo string) (admin.AccessCheck, error) {
	if err := oci.CheckName(repo); err != nil {
		return admin.AccessCheck{}, err
	}
	if name == "" && m.isOperator {
		return admin.AccessCheck{}, oci.ErrUnsupported.Because("name the account to check; the mesh's secret is not an account")
	}
	name = cmp.Or(name, m.principal.Name())
	if name != anonymousName && !isValidLoginName(name) {
		return admin.AccessCheck{}, oci.ErrUnsupported.Because("invalid account name %.80q: %s", name, loginNameHint)
	}
	seesTeam := m.allowActionOrTeamAdmin(Audit, func(t *team) bool { return isInFolder(t.record.Folder, repo) })
	if isSelf := name == m.principal.name && m.principal.token == nil; seesTeam != nil && !isSelf {
		return admin.AccessCheck{}, seesTeam
	}
	s, err := m.authority.currentSnapshot()
	if err != nil {
		return admin.AccessCheck{}, err
	}
	name = m.authority.resolveLoginName(s, name)
	seesPolicy := m.AllowTeam(Audit, "") == nil
	check := admin.AccessCheck{Account: name, Repository: repo}
	for _, act := range []Action{Pull, Push, Delete, List} {
		d := m.authority.explainAction(s, name, repo, act)
		d.Action = act.String()
		switch {
		case d.Rule > 0 && d.Team == "" && seesPolicy:
			d.RuleText = s.document.Rules[d.Rule-1].String()
		case d.Rule > 0 && d.Team != "" && seesTeam == nil:
			d.RuleText = s.teams[d.Team].record.Rules[d.Rule-1].String()
		}
		check.Actions = append(check.Actions, d)
	}
	return check, nil
}

// explainAction reports whether the named account may perform act on repo, and why. The account's state, such
// as expired or administrator, takes precedence over the rules.
func (a *Authority) explainAction(s *snapshot, name, repo string, act Action) admin.ActionDecision {
	acc, exists := a.lookupAccount(s, name)
	switch {
	case a.isOpenTo(s, Principal{}):
		return admin.ActionDecision{Allowed: true, Reason: "the mesh is open and has no accounts, so every client may do everything"}
	case name == anonymousName:
		name = ""
	case s.isShutOut(name, acc) && (exists || a.acceptsClientCerts || s.isBlocked(name)):
		return admin.ActionDecision{Reason: "the name is blocked, or its account was removed"}
	case !exists && !(a.acceptsClientCerts && isPlainName(name)):
		return admin.ActionDecision{Reason: "this node knows no account " + name}
	case !exists: // a client certificate can have any name
	case acc.isBroken:
		return admin.ActionDecision{Reason: "this node cannot read the account"}
	case acc.refusal != nil:
		return admin.ActionDecision{Reason: "the section login no longer allows the account"}
	case acc.checkUsable(a.nowForAccountExpiry(acc)) != nil:
		return admin.ActionDecision{Reason: "the account has expired"}
	case acc.isAdmin:
		return admin.ActionDecision{Allowed: true, Reason: name + " is an administrator"}
	}
	e := s.policy.evaluate(name, repo)
	d := s.policy.explain(e, s.policy.subjectOf(name), repo, act)
	if team := s.policy.subjectOf(name).team; !d.Allowed && d.Rule == 0 && team != "" && (e.team == nil || e.team.name != team) {
		d.Reason += fmt.Sprintf("; outside its team's folder, only rules for %s%s apply to this robot", teamPrefix, team)
	}
	return d
}

// explain returns the decision for act, where e is the evaluation of who and repo. The reason names the rule or
// role that allows act or, for a denial, the matching rule that does not allow it.
func (p *compiledPolicy) explain(e evaluation, who ruleSubject, repo string, act Action) admin.ActionDecision {
	if p.addsUp && e.fromMeshRule.includes(act) {
		e.meshRule = slices.IndexFunc(p.rules, func(r compiledRule) bool {
			return r.allow.includes(act) && r.matchesAccount(who) && matchAny(r.repositories, oci.Components(repo))
		})
	}
	if p.addsUp && e.meshWide.includes(Audit) {
		e.meshWideRule = slices.IndexFunc(p.rules, func(r compiledRule) bool { return r.allow.includes(Audit) && r.matchesAccount(who) })
	}
	byPolicy := func(verdict string) admin.ActionDecision {
		return admin.ActionDecision{Rule: e.meshRule + 1, Reason: fmt.Sprintf("rule %d of the access policy %s", e.meshRule+1, verdict)}
	}
	byTeam := func(verdict string) admin.ActionDecision {
		return admin.ActionDecision{Team: e.team.name, Rule: e.teamRule + 1, Reason: fmt.Sprintf("rule %d of the team %s %s", e.teamRule+1, e.team.name, verdict)}
	}
	var d admin.ActionDecision
	switch {
	case e.fromMeshRule.includes(act):
		d = byPolicy("allows it")
	case e.fromTeam.includes(act) && e.teamRule < 0:
		d = admin.ActionDecision{Team: e.team.name, Reason: "the account administers the team " + e.team.name}
	case e.fromTeam.includes(act):
		d = byTeam("allows it")
	case e.fromAnonymous.includes(act):
		d.Reason = "the section anonymous allows it for every client"
	case e.fromAuditRule().includes(act):
		d = admin.ActionDecision{Rule: e.meshWideRule + 1, Reason: fmt.Sprintf("rule %d of the access policy makes the account an auditor", e.meshWideRule+1)}
	case e.isTeamOverridden:
		d = byPolicy("allows nothing, which overrides the team " + e.team.name)
	case e.teamRule >= 0 && e.team.rules[e.teamRule].allow.includes(act), e.meshRule >= 0 && p.rules[e.meshRule].allow.includes(act):
		d.Reason = "an earlier rule names a group that was not stored for the account; its next login through the identity provider stores it"
	case e.teamRule >= 0:
		d = byTeam("matches first, and does not allow it")
	case e.meshRule >= 0 && p.addsUp && p.rules[e.meshRule].allow == 0:
		d = byPolicy("allows nothing, which overrides the other rules")
	case e.meshRule >= 0 && p.addsUp:
		d.Reason = "none of the matching rules allows it"
	case e.meshRule >= 0:
		d = byPolicy("matches first, and does not allow it")
	default:
		d.Reason = "no rule matches the account and the repository"
	}
	d.Allowed = e.actions().includes(act)
	return d
}
