package auth

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Manager reads and changes accounts and teams for one sender, within that sender's current rights.
// An administrator of the mesh may do everything. An auditor may read everything. A team's
// administrator may read and change that team's rules and robots. Everything else is ErrDenied,
// whether or not the account or team exists.
type Manager struct {
	authority  *Authority
	principal  Principal
	isOperator bool
}

// ManagerFor returns the Manager for a sender that Identify or SessionOf has authenticated.
func (a *Authority) ManagerFor(p Principal) Manager { return Manager{authority: a, principal: p} }

// OperatorManager returns the Manager for a sender who has proved the mesh's secret.
func (a *Authority) OperatorManager() Manager { return Manager{authority: a, isOperator: true} }

// actorName returns the name under which the sender's changes are recorded.
func (m Manager) actorName() string {
	if m.isOperator {
		return OperatorName
	}
	return ActorName(m.principal.Name())
}

// allowActionOrTeamAdmin returns nil if the sender may perform act, which is Admin or Audit, or administers a
// team for which isWanted returns true. A registry access token grants neither right.
func (m Manager) allowActionOrTeamAdmin(act Action, isWanted func(*team) bool) error {
	if m.isOperator {
		return nil
	}
	denied := m.authority.Allow(m.principal, "", act)
	if denied == nil {
		return nil
	}
	s, err := m.authority.currentSnapshot()
	if err != nil {
		return err
	}
	if _, err := m.authority.revalidatePrincipal(s, m.principal); err != nil || m.principal.token != nil {
		return denied
	}
	who := s.policy.subjectOf(m.principal.name)
	var own []string
	var restricted *team
	for _, t := range s.teams {
		switch {
		case !t.isAdministeredBy(who):
		case m.principal.isLimitedToRepositories():
			return errRepositoriesOnly
		case !s.mayManage(t, who):
			if isWanted(t) {
				restricted = t
			}
		case isWanted(t):
			return nil
		default:
			own = append(own, t.name)
		}
	}
	if restricted != nil {
		return oci.ErrDenied.Because("%s cannot manage the team %s while the access policy denies it the folder %s, or a part of it", who.name, restricted.name, restricted.record.Folder)
	}
	if len(own) > 0 {
		noun := "team"
		if len(own) > 1 {
			noun = "teams"
		}
		return oci.ErrDenied.Because("%s administers only the %s %s, whose robots have names such as %s+ci", who.name, noun, strings.Join(slices.Sorted(slices.Values(own)), " and "), slices.Min(own))
	}
	return denied
}

// AllowAny returns nil if the sender has act, which is Admin or Audit, or administers any team.
func (m Manager) AllowAny(act Action) error {
	return m.allowActionOrTeamAdmin(act, func(*team) bool { return true })
}

// AllowTeam returns nil if the sender has act, which is Admin or Audit, or administers this team. With
// an empty name, only act counts.
func (m Manager) AllowTeam(act Action, name string) error {
	return m.allowActionOrTeamAdmin(act, func(t *team) bool { return t.name == name })
}

// listVisibleTeams returns the teams that the sender may read, sorted by name.
func (m Manager) listVisibleTeams() (teams []*team, seesAll bool, err error) {
	if err := m.AllowAny(Audit); err != nil {
		return nil, false, err
	}
	s, err := m.authority.currentSnapshot()
	if err != nil {
		return nil, false, err
	}
	seesAll = m.AllowTeam(Audit, "") == nil
	for _, name := range slices.Sorted(maps.Keys(s.teams)) {
		if t := s.teams[name]; seesAll || s.mayManage(t, s.policy.subjectOf(m.principal.name)) {
			teams = append(teams, t)
		}
	}
	return teams, seesAll, nil
}

// Accounts returns the accounts that the sender may see. For a team's administrator, these are the
// team's robots.
func (m Manager) Accounts() (admin.AccountList, error) {
	teams, seesAll, err := m.listVisibleTeams()
	if err != nil {
		return admin.AccountList{}, err
	}
	all, err := m.authority.Accounts()
	if err != nil {
		return admin.AccountList{}, err
	}
	s, err := m.authority.currentSnapshot()
	if err != nil {
		return admin.AccountList{}, err
	}
	list := admin.AccountList{Accounts: []admin.Account{}, Groups: map[string][]string{}}
	if seesAll {
		list.Blocked = s.listBlockedNames()
	}
	for _, acc := range all {
		if seesAll || slices.ContainsFunc(teams, func(t *team) bool { return t.name == acc.Team }) {
			list.Accounts = append(list.Accounts, acc)
			if groups := s.policy.subjectOf(acc.Name).groups; len(groups) > 0 {
				list.Groups[acc.Name] = slices.Clone(groups)
			}
		}
	}
	return list, nil
}

// Teams returns the teams that the sender may see, sorted by name.
func (m Manager) Teams() (admin.TeamList, error) {
	teams, _, err := m.listVisibleTeams()
	if err != nil {
		return admin.TeamList{}, err
	}
	accounts, err := m.authority.Accounts()
	if err != nil {
		return admin.TeamList{}, err
	}
	robots := map[string][]admin.Account{}
	for _, acc := range accounts {
		robots[acc.Team] = append(robots[acc.Team], acc)
	}
	list := admin.TeamList{Teams: []admin.Team{}}
	for _, t := range teams {
		out := admin.Team{Name: t.name, Folder: t.record.Folder, Admins: slices.Clone(t.record.Admins), Robots: robots[t.name], Revision: t.revision, Broken: t.isBroken}
		for _, r := range t.record.Rules {
			out.Rules = append(out.Rules, admin.TeamRule{Who: slices.Clone(r.Who), Repositories: slices.Clone(r.Repositories), Allow: slices.Clone(r.Allow)})
		}
		list.Teams = append(list.Teams, out)
	}
	return list, nil
}

// Add is Authority.Add. The result has the rules that already name the account.
func (m Manager) Add(ctx context.Context, in admin.NewAccount) (admin.MadeAccount, error) {
	if err := m.AllowTeam(Admin, TeamOfRobot(in.Name)); err != nil {
		// A misspelt name such as shop+CI belongs to no team, but its fault is not a lack of rights.
		if team, _, ok := strings.Cut(in.Name, teamSeparator); ok && m.AllowTeam(Admin, team) == nil {
			err = cmp.Or(CheckRobotName(in.Name), err)
		}
		return admin.MadeAccount{}, err
	}
	made, err := m.authority.Add(ctx, m.actorName(), in)
	if err == nil {
		made.Rules = m.authority.RulesAbout(in.Name)
	}
	return made, err
}

// Rotate is Authority.Rotate.
func (m Manager) Rotate(ctx context.Context, name string, in admin.NewSecret) (admin.MadeAccount, error) {
	if err := m.AllowTeam(Admin, TeamOfRobot(name)); err != nil {
		return admin.MadeAccount{}, err
	}
	return m.authority.Rotate(ctx, m.actorName(), name, in)
}

// EndOldSecrets is Authority.EndOldSecrets.
func (m Manager) EndOldSecrets(ctx context.Context, name string) (admin.Done, error) {
	if err := m.AllowTeam(Admin, TeamOfRobot(name)); err != nil {
		return admin.Done{}, err
	}
	everywhere, err := m.authority.EndOldSecrets(ctx, m.actorName(), name)
	return admin.Done{Everywhere: everywhere}, err
}

// Remove is Authority.RemoveAccount. Only an administrator of the mesh may remove the last account.
// The result has the rules that still name the account, and what it leaves behind.
func (m Manager) Remove(ctx context.Context, name string, last bool) (admin.Done, error) {
	if err := m.AllowTeam(Admin, TeamOfRobot(name)); err != nil {
		return admin.Done{}, err
	}
	done, err := m.authority.removeAccount(ctx, m.actorName(), name, last && m.AllowTeam(Admin, "") == nil)
	if err != nil {
		return admin.Done{}, err
	}
	done.Rules = m.authority.RulesAbout(name)
	return done, nil
}

// SetGroups replaces the groups of a user or robot, and warns if leaving a group allows the account more.
func (m Manager) SetGroups(ctx context.Context, name string, groups []string) (admin.Done, error) {
	if err := m.AllowTeam(Admin, ""); err != nil {
		return admin.Done{}, err
	}
	result, err := m.authority.setGroups(ctx, m.actorName(), name, groups)
	return admin.Done{Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}

// SetTeamRules replaces the rules of a team, and returns the changes. It returns ErrUnsupported for an
// invalid rule, and ErrOutdated if the team no longer has in.Revision. With dryRun it changes nothing.
func (m Manager) SetTeamRules(ctx context.Context, name string, in admin.TeamRules, dryRun bool) (admin.Applied, error) {
	if err := m.AllowTeam(Admin, name); err != nil {
		return admin.Applied{}, err
	}
	if in.Rules == nil {
		return admin.Applied{}, oci.ErrUnsupported.Because("rules is missing; write [] to remove all rules")
	}
	var rules []Rule
	for _, r := range in.Rules {
		rules = append(rules, Rule(r))
	}
	if dryRun {
		ctx = oci.WithDryRun(ctx, true)
	}
	var changes string
	result, err := settings.Update(ctx, m.authority.settings, m.actorName(), func(p *settings.Plan) error {
		s, err := m.authority.loadPlannedSnapshot(p)
		if err != nil {
			return err
		}
		if err := m.AllowTeam(Admin, name); err != nil { // again, now that the replica is current
			return err
		}
		t, err := s.findTeam(name)
		if err != nil {
			return err
		}
		rules, err := m.authority.normalizeTeamRules(p, t, rules)
		if err != nil {
			return err
		}
		changes = Diff(Document{Rules: t.record.Rules}, Document{Rules: rules})
		if changes != "" && in.Revision != 0 && in.Revision != t.revision {
			return oci.ErrOutdated.Because("the team %s has changed since you read revision %d; read its rules again", name, in.Revision)
		}
		for _, warning := range adviseOnTeamRules(s, name, rules) {
			p.Warnf("%s", warning)
		}
		if changes == "" {
			return nil
		}
		m.authority.refuseNewUnsafe(p)
		return stageTeam(p, s, name, &teamRecord{Folder: t.record.Folder, Admins: t.record.Admins, Rules: rules})
	})
	if err != nil {
		return admin.Applied{}, err
	}
	return admin.Applied{Changes: changes, Everywhere: result.Everywhere, Warnings: result.Warnings}, nil
}
