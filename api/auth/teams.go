package auth

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// teamKeyPrefix is followed by a team's name, and holds a teamRecord.
const teamKeyPrefix = settingsPrefix + "team/"

// These constants keep teams from using up the mesh's settings, which every node parses after each change.
const (
	maxTeams          = 500
	maxTeamNameLength = 32
	maxTeamAdmins     = 20
	maxRulesPerTeam   = 50
	maxTeamRulesSize  = 8 << 10 // bytes of JSON
	maxRobotsPerTeam  = 50
	maxRobotsOfTeams  = 4000 // of all teams together
)

// teamRecord is the stored JSON form of a team. Its robots are accounts whose names start with the
// team's; see TeamOfRobot.
type teamRecord struct {
	Folder string   `json:"folder"`
	Admins []string `json:"admins,omitempty"`
	Rules  []Rule   `json:"rules,omitempty"`
}

// team is a parsed team.
type team struct {
	name     string
	record   teamRecord
	revision uint64
	admins   whoMatcher
	rules    []compiledRule
	isBroken bool // the record cannot be parsed, so the team has no folder and no administrators
}

// parseTeam parses a stored team. If that fails, it returns a broken team along with the error.
func parseTeam(name string, record settings.Record) (*team, error) {
	var rec teamRecord
	err := decodeStrictJSON(record.Value, &rec)
	if err == nil {
		err = cmp.Or(checkTeamEntry(admin.TeamEntry{Name: name, Folder: rec.Folder, Admins: rec.Admins}), checkTeamRules(rec.Folder, rec.Rules))
	}
	if err != nil {
		return &team{name: name, revision: record.Revision, isBroken: true}, err
	}
	return &team{name: name, record: rec, revision: record.Revision, admins: compileWho(rec.Admins), rules: compileRules(name, rec.Rules)}, nil
}

// isAdministeredBy reports whether an account administers the team. A team's robot never does: a
// leaked secret could otherwise create robots that outlive it.
func (t *team) isAdministeredBy(who ruleSubject) bool { return who.team == "" && t.admins.matches(who) }

// isInFolder reports whether a repository name, or every match of a pattern, is the folder or lies
// below it. A folder contains no "*", so comparing the text is enough.
func isInFolder(folder, nameOrPattern string) bool {
	rest, ok := strings.CutPrefix(nameOrPattern, folder)
	return ok && (rest == "" || rest[0] == '/')
}

// findTeamOf returns the team whose folder contains repo, or nil. Folders do not overlap.
func (p *compiledPolicy) findTeamOf(repo string) *team {
	for end := len(repo); end > 0 && len(p.teamsByFolder) > 0; end = strings.LastIndexByte(repo[:end], '/') {
		if t := p.teamsByFolder[repo[:end]]; t != nil {
			return t
		}
	}
	return nil
}

// checkTeamEntry validates a team's name, folder and administrators. The caller must have filled in e.Folder.
func checkTeamEntry(e admin.TeamEntry) error {
	switch {
	case !isPlainName(e.Name) || len(e.Name) > maxTeamNameLength:
		return oci.ErrUnsupported.Because("invalid team name %.80q: use 1 to %d lower-case letters, digits, . _ and -, starting with a letter or digit", e.Name, maxTeamNameLength)
	case oci.CheckName(e.Folder) != nil:
		return oci.ErrUnsupported.Because("invalid folder %.80q: it must be a repository name such as shop or apps/shop, without * and without / at either end", e.Folder)
	case len(e.Admins) > maxTeamAdmins:
		return oci.ErrUnsupported.Because("%d administrators, but a team can have at most %d; use a group", len(e.Admins), maxTeamAdmins)
	}
	for _, entry := range e.Admins {
		err := checkWhoEntry(entry)
		if strings.Contains(entry, "*") || strings.HasPrefix(entry, teamPrefix) || TeamOfRobot(entry) != "" {
			err = errors.New("name an account or a group; patterns and the robots of teams cannot administer a team")
		}
		if err != nil {
			return oci.ErrUnsupported.Because("administrator %.80q: %v", entry, err)
		}
	}
	return nil
}

// checkTeamRules returns an ErrUnsupported that lists every mistake in the rules of a team, or nil.
func checkTeamRules(folder string, rules []Rule) error {
	encoded, err := json.Marshal(rules)
	if err != nil {
		return fmt.Errorf("encode rules: %w", err)
	}
	if len(rules) > maxRulesPerTeam || len(encoded) > maxTeamRulesSize {
		return oci.ErrUnsupported.Because("a team can have at most %d rules, of %d KiB together; groups and patterns make rules shorter", maxRulesPerTeam, maxTeamRulesSize>>10)
	}
	var c policyValidator
	for i, r := range rules {
		path := fmt.Sprintf("rules[%d]", i)
		if slices.ContainsFunc(r.Allow, isMeshAction) {
			c.addProblem(path+".allow", "a team's rule can allow only %s", strings.ReplaceAll(repositoryActions.String(), ",", ", "))
			continue
		}
		c.checkRule(path, r)
		c.checkEach(path+".repositories", r.Repositories, func(pattern string) error {
			if !isInFolder(folder, pattern) {
				return fmt.Errorf("is outside the team's folder; a pattern must be %s or start with %[1]s/", folder)
			}
			return nil
		})
	}
	return new(settings.Source).Reject(c.problems...)
}

// findTeam returns a team that this node can read, or ErrNotFound.
func (s *snapshot) findTeam(name string) (*team, error) {
	t := s.teams[name]
	if t == nil || t.isBroken {
		return nil, oci.ErrNotFound.Because("there is no team %.80q", name)
	}
	return t, nil
}

// listRobotsOf returns the sorted names of a team's robots, including robots whose records this node cannot
// parse.
func (s *snapshot) listRobotsOf(team string) (names []string) {
	for name := range s.accounts {
		if strings.HasPrefix(name, team) && TeamOfRobot(name) == team {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// checkNewTeamRobot returns an error unless a robot with this name and record may be added to its team. The
// team is derived from name.
func (a *Authority) checkNewTeamRobot(s *snapshot, name string, rec *accountRecord) error {
	t, err := s.findTeam(TeamOfRobot(name))
	if err != nil {
		return err
	}
	if rec.Admin {
		return errTeamRobotAsAdmin
	}
	if a.hasNoAccounts(s) {
		return oci.ErrConflict.Because("the mesh has no accounts yet; add an administrator before the robots of teams")
	}
	if _, exists := a.lookupAccount(s, name); exists { // the robot would hide it
		return oci.ErrConflict.Because("the htpasswd file has an account %s; choose another name", name)
	}
	if len(s.listRobotsOf(t.name)) >= maxRobotsPerTeam {
		return oci.ErrDenied.Because("the team %s has %d robots already, which is the maximum", t.name, maxRobotsPerTeam)
	}
	if s.countTeamRobots() >= maxRobotsOfTeams {
		return oci.ErrDenied.Because("all teams together have %d robots already, which is the maximum", maxRobotsOfTeams)
	}
	return nil
}

// CountTeams returns the number of teams and of their robots, for the metrics.
func (a *Authority) CountTeams() (teams, robots int) {
	s, err := a.currentSnapshot()
	if err != nil {
		return 0, 0
	}
	return len(s.teams), s.countTeamRobots()
}

func (s *snapshot) countTeamRobots() (count int) {
	for _, acc := range s.accounts {
		if acc.team != "" {
			count++
		}
	}
	return count
}

// listTeamWarnings returns the status warnings about teams. They contain no names.
func (a *Authority) listTeamWarnings() (lines []string) {
	s, err := a.currentSnapshot()
	if err != nil || len(s.teams) == 0 {
		return nil
	}
	if a.hasNoAccounts(s) {
		lines = append(lines, "there are teams but no accounts, so their rules have no effect; add an administrator with flotilla user add NAME --admin")
	}
	return append(lines, s.listUnreadableTeamWarnings()...)
}

var errTeamRobotAsAdmin = oci.ErrUnsupported.Because("a team's robot cannot be an administrator, because the team's administrators can replace its secret")
