package auth

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TeamSection returns the section "teams" of the configuration document. It has each team's folder
// and administrators. A document never changes or removes a team's rules and robots.
func (a *Authority) TeamSection() settings.Section {
	return settings.ListSection("teams", teamList{a})
}

// CheckTeamEntry returns the first mistake in an entry that shows without a mesh.
func CheckTeamEntry(e admin.TeamEntry) error {
	_, err := normalizeTeamEntry(e)
	return err
}

// PutTeam applies edit to the team that has the name of e. If there is none, it adds e.
func (a *Authority) PutTeam(ctx context.Context, actor string, e admin.TeamEntry, edit admin.TeamEdit) (admin.Applied, error) {
	list := teamList{a}
	var changes string
	result, err := settings.Update(ctx, a.settings, actor, func(p *settings.Plan) error {
		before, err := a.TeamSection().Export(p)
		if err != nil {
			return err
		}
		old, err := settings.StoredOr(p, list, e)
		if err != nil {
			return err
		}
		resolved, err := list.Normalize(p, edit.Apply(old))
		if err != nil {
			return err
		}
		if err := list.Put(ctx, p, resolved); err != nil {
			return err
		}
		s, err := a.loadPlannedSnapshot(p)
		if err != nil {
			return err
		}
		warnOfDenialOfEverything(p, s)
		after, err := a.TeamSection().Export(p)
		changes = settings.Diff(before.Lines, after.Lines)
		return err
	})
	if err != nil {
		return admin.Applied{}, err
	}
	return admin.Applied{Changes: changes, Everywhere: result.Everywhere, Warnings: result.Warnings}, nil
}

// RemoveTeam removes a team together with its rules and robots, so that a later team of the same name
// inherits nothing. The repositories stay.
func (a *Authority) RemoveTeam(ctx context.Context, actor, name string) (admin.Applied, error) {
	var removed []string
	result, err := settings.Update(ctx, a.settings, actor, func(p *settings.Plan) error {
		s, err := a.loadPlannedSnapshot(p)
		if err != nil {
			return err
		}
		t := s.teams[name]
		if t == nil {
			return oci.ErrNotFound.Because("there is no team %.80q", name)
		}
		robots := s.listRobotsOf(name)
		if len(robots) > 0 && len(robots) == len(s.accounts) && !s.hasExternalLogin() {
			return oci.ErrConflict.Because("the robots of %s are the last accounts: %s; add another account first", name, withoutAccounts)
		}
		removed = append([]string{"team: " + name}, Document{Rules: t.record.Rules}.linesForDiff()...)
		for _, robot := range robots {
			if err := a.stageAccountRemoval(p, robot, s.accounts[robot], ssoIdentity{}); err != nil {
				return err
			}
			removed = append(removed, "robot: "+robot)
			for _, line := range s.describeTrustReferences(robot) {
				p.Warnf("%s, and will apply to a new robot of that name", line)
			}
		}
		return stageTeam(p, s, name, nil)
	})
	if err != nil {
		return admin.Applied{}, err
	}
	return admin.Applied{Changes: settings.Diff(removed, nil), Everywhere: result.Everywhere, Warnings: result.Warnings}, nil
}

// loadPlannedSnapshot returns this package's settings with the changes that a plan has staged.
func (a *Authority) loadPlannedSnapshot(p *settings.Plan) (*snapshot, error) {
	records, err := p.List(settingsPrefix)
	return a.parseSettings(records), err
}

// loadPlannedTeams is loadPlannedSnapshot with only the teams and the roster, which is much cheaper.
func (a *Authority) loadPlannedTeams(p *settings.Plan) (*snapshot, error) {
	records, err := p.List(settingsPrefix)
	isOther := func(r settings.Record) bool { return r.Key != rosterKey && !strings.HasPrefix(r.Key, teamKeyPrefix) }
	return a.parseSettings(slices.DeleteFunc(records, isOther)), err
}

// stageTeam stages rec, or the removal of the team if rec is nil. It also writes the roster key, so that the
// commit conflicts with a concurrent change that adds a robot or an overlapping folder.
func stageTeam(p *settings.Plan, s *snapshot, name string, rec *teamRecord) (err error) {
	change := settings.Change{Key: teamKeyPrefix + name, If: new(uint64)}
	if t := s.teams[name]; t != nil {
		change.If = &t.revision
	}
	if rec != nil {
		change.Value, err = json.Marshal(rec)
	} else {
		warnIfRulesNameRemovedTeam(p, s, name)
	}
	p.Stage(change, rosterChange(s.rosterRevision, name))
	return err
}

func warnIfRulesNameRemovedTeam(p *settings.Plan, s *snapshot, name string) {
	namesTeam := func(r Rule) bool { return slices.Contains(r.Who, teamPrefix+name) }
	isNamed := slices.ContainsFunc(s.document.Rules, namesTeam)
	for _, other := range s.teams {
		isNamed = isNamed || (other.name != name && slices.ContainsFunc(other.record.Rules, namesTeam))
	}
	if isNamed {
		p.Warnf("a rule still names %s%s, and will apply to a new team of that name", teamPrefix, name)
	}
}

// teamList implements settings.Kind for teams.
type teamList struct{ authority *Authority }

// List implements settings.Kind. It omits broken teams, so a document leaves them alone.
func (l teamList) List(p *settings.Plan) (entries []admin.TeamEntry, err error) {
	s, err := l.authority.loadPlannedTeams(p)
	for _, t := range s.teams {
		if !t.isBroken {
			entries = append(entries, admin.TeamEntry{Name: t.name, Folder: t.record.Folder, Admins: t.record.Admins})
		}
	}
	return entries, err
}

// Normalize implements settings.Kind.
func (l teamList) Normalize(p *settings.Plan, e admin.TeamEntry) (admin.TeamEntry, error) {
	e, err := normalizeTeamEntry(e)
	if err == nil {
		e.Folder, err = l.authority.resolveFolder(p, e)
	}
	return e, err
}

func normalizeTeamEntry(e admin.TeamEntry) (admin.TeamEntry, error) {
	e.Folder, e.Admins = cmp.Or(e.Folder, e.Name), slices.Compact(slices.Sorted(slices.Values(e.Admins)))
	return e, checkTeamEntry(e)
}

// Describe implements settings.Kind.
func (teamList) Describe(e admin.TeamEntry) (id, line string) {
	return e.Name, fmt.Sprintf("team: %s, folder %s, admins %s", e.Name, e.Folder, formatList(e.Admins))
}

// Put implements settings.Kind.
func (l teamList) Put(_ context.Context, p *settings.Plan, e admin.TeamEntry) error {
	s, err := l.authority.loadPlannedTeams(p)
	if err != nil {
		return err
	}
	rec := teamRecord{Folder: e.Folder, Admins: e.Admins}
	switch old := s.teams[e.Name]; {
	case old == nil && len(s.teams) >= maxTeams:
		return oci.ErrDenied.Because("there are %d teams already, which is the maximum", maxTeams)
	case old == nil:
	case old.isBroken:
		return oci.ErrConflict.Because("this node cannot read the team %s; a newer version may have written it", e.Name)
	case checkTeamRules(e.Folder, old.record.Rules) != nil:
		return oci.ErrConflict.Because("the team %s has rules for repositories outside %s; change its rules first", e.Name, e.Folder)
	default:
		rec.Rules = old.record.Rules
	}
	for _, name := range slices.Sorted(maps.Keys(s.teams)) {
		if other := s.teams[name]; name != e.Name && !other.isBroken && (isInFolder(other.record.Folder, e.Folder) || isInFolder(e.Folder, other.record.Folder)) {
			return oci.ErrConflict.Because("the folder %s overlaps %s, the folder of the team %s", e.Folder, other.record.Folder, name)
		}
	}
	for _, entry := range e.Admins {
		if isCapitalizedAddress(entry) {
			p.Warnf("team %s: %s", e.Name, describeCapitalizedAddress(entry))
		}
	}
	if host, _, _ := strings.Cut(e.Folder, "/"); strings.Contains(host, ".") {
		p.Warnf("if the mesh mirrors %s, the team %s decides who may pull %s with the upstream's credentials", host, e.Name, e.Folder)
	}
	return stageTeam(p, s, e.Name, &rec)
}

// Delete implements settings.Kind. It refuses a team whose administrators have made something that
// the document could not bring back.
func (l teamList) Delete(_ context.Context, p *settings.Plan, e admin.TeamEntry) error {
	s, err := l.authority.loadPlannedSnapshot(p)
	if err != nil {
		return err
	}
	t, err := s.findTeam(e.Name)
	if err != nil {
		return err
	}
	if robots, rules := len(s.listRobotsOf(e.Name)), len(t.record.Rules); robots+rules > 0 {
		return oci.ErrConflict.Because("the document omits the team %s, which has robots (%d) or rules (%d); to delete them too, first run flotilla team remove %[1]s", e.Name, robots, rules)
	}
	return stageTeam(p, s, e.Name, nil)
}
