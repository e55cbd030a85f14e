package auth

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// withoutAccounts explains why the last way to log in is not removed in passing.
const withoutAccounts = "without accounts nobody can log in, and clients on the machines of the nodes may do everything"

const noAdministratorWarning = "no account is an administrator, so only holders of the mesh's secret can manage the mesh; to change that, set admin: true for an account"

// snapshotsBeforeAndAfter returns this package's settings before and after a plan.
func (a *Authority) snapshotsBeforeAndAfter(p *settings.Plan) (before, after *snapshot, err error) {
	stored, err := p.ListStored(settingsPrefix)
	if err != nil {
		return nil, nil, err
	}
	planned, err := p.List(settingsPrefix)
	before, after = a.parseSettings(stored), a.parseSettings(planned)
	return before, after, cmp.Or(err, before.loadWithdrawals(a.settings), after.loadWithdrawals(p))
}

// verifyAccountChanges refuses a plan that would open the mesh to everyone, or lock out its administrators.
// Every account change also writes the roster key, so two concurrent plans conflict and cannot each remove
// one of the last two accounts or administrators.
func (a *Authority) verifyAccountChanges(p *settings.Plan) error {
	before, after, err := a.snapshotsBeforeAndAfter(p)
	switch {
	case err != nil:
		return err
	case len(before.accounts) > 0 && len(after.accounts) == 0 && !after.hasExternalLogin():
		return oci.ErrConflict.Because("the document removes the last account: %s; "+
			"if you want that, use flotilla user remove NAME --yes", withoutAccounts)
	case len(before.accounts)+len(after.accounts) == 0, a.hasAdministrator(after):
	case a.hasAdministrator(before):
		return oci.ErrConflict.Because("the document leaves no administrator who can log in; set admin: true for an account")
	default:
		p.Warnf(noAdministratorWarning)
	}
	for _, name := range slices.Sorted(maps.Keys(after.accounts)) {
		if before.accounts[name] == nil && after.isBlocked(name) {
			p.Warnf("the name %s is blocked, so the new account cannot log in until you run flotilla user unblock NAME", name)
		} else if removal, wasRemoved := before.removals[name]; wasRemoved && before.accounts[name] == nil {
			p.Warnf("the account %s was removed on %s, and this document adds it again; to keep it out, use flotilla user block NAME", name, removal.At.Format(time.DateOnly))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(before.accounts)) {
		if acc := after.accounts[name]; acc != nil {
			before.warnOfLiftedRestriction(p, name, acc.record)
			continue
		}
		p.Warnf("this removes the %s %s with its credentials, because the document omits it; flotilla get --all prints a document with all accounts", before.accounts[name].kind, name)
		if ActorName(name) == p.Actor() {
			p.Warnf("the document removes %s, the account that applies it", name)
		}
		if slices.ContainsFunc(after.document.Rules, func(r Rule) bool { return slices.Contains(r.Who, name) }) {
			p.Warnf("a rule still names the removed account %s, and will apply to a new account of that name", name)
		}
		for _, line := range slices.Concat(after.describeTeamReferences(name), after.describeTrustReferences(name)) {
			p.Warnf("%s, and will apply to a new account of that name", line)
		}
	}
	return nil
}

// hasAdministrator reports whether an account that can log in at this node may use the admin API, by
// its own flag or by a rule. The groups in login.admins count, even before a member has an account.
func (a *Authority) hasAdministrator(s *snapshot) bool {
	return s.hasAdminGroups() || a.hasAdministratorExcept(s, "")
}

func (s *snapshot) hasAdminGroups() bool { return s.login != nil && len(s.login.Admins) > 0 }

// hasAdministratorExcept is hasAdministrator without the groups in login.admins, and without the accounts
// whose name is except in lower case.
func (a *Authority) hasAdministratorExcept(s *snapshot, except string) bool {
	names := a.listAccountNames(s)
	for _, r := range s.document.Rules { // a client certificate can have any name
		names = append(names, r.Who...)
	}
	return slices.ContainsFunc(names, func(name string) bool {
		acc, exists := a.lookupAccount(s, name)
		switch {
		case toLowerASCII(name) == except, s.isShutOut(name, acc):
			return false
		case !exists:
			return a.acceptsClientCerts && s.policy.adminActionFromRules(name) != 0
		}
		return acc.checkUsable(a.nowForAccountExpiry(acc)) == nil && (acc.isAdmin || s.policy.adminActionFromRules(name) != 0)
	})
}

// listAccountNames returns the names of the mesh's accounts and of this node's htpasswd file.
func (a *Authority) listAccountNames(s *snapshot) []string {
	names := slices.Collect(maps.Keys(s.accounts))
	if a.htpasswd != nil {
		names = slices.AppendSeq(names, maps.Keys(a.htpasswd.accounts(a.now())))
	}
	return names
}
