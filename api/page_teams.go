package api

import (
	"encoding/csv"
	"errors"
	"log/slog"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const teamsPagePath = "/teams"

// pathOfTeamPage returns the page that lists a team's robots. For "" that is the page with the robots
// that have no team.
func pathOfTeamPage(team string) string { return strings.TrimSuffix(teamsPagePath+"/"+team, "/") }

// buildTeamsView collects the data of GET /teams.
func (s *server) buildTeamsView(r *http.Request) (web.View, error) {
	manager := s.managerFor(r)
	teams, err := manager.Teams()
	if err != nil {
		return nil, err
	}
	accounts, err := manager.Accounts()
	if err != nil {
		return nil, err
	}
	view := web.Teams{Frame: s.newPageFrame(r, "Teams"), Teams: teams.Teams, RobotList: s.newRobotList(r, "")}
	view.Here = teamsPagePath
	view.Robots = slices.DeleteFunc(accounts.Accounts, func(a admin.Account) bool { return a.Kind != admin.RobotAccount || a.Team != "" })
	return view, nil
}

// authorizeAndFindTeam returns the team named in the URL path, if the client may perform act on that team.
func (s *server) authorizeAndFindTeam(r *http.Request, act auth.Action) (admin.Team, error) {
	manager := s.managerFor(r)
	name := mux.Vars(r)["team"]
	if err := manager.AllowTeam(act, name); err != nil {
		return admin.Team{}, err
	}
	list, err := manager.Teams()
	if err != nil {
		return admin.Team{}, err
	}
	i := slices.IndexFunc(list.Teams, func(t admin.Team) bool { return t.Name == name })
	if i < 0 {
		return admin.Team{}, oci.ErrNotFound.Because("there is no team %.80q", name)
	}
	return list.Teams[i], nil
}

// buildTeamView collects the data of GET /teams/NAME?who=&what=&rule=. rule is the number of a rule
// to edit.
func (s *server) buildTeamView(r *http.Request) (web.View, error) {
	team, err := s.authorizeAndFindTeam(r, auth.Audit)
	if err != nil {
		return nil, err
	}
	view := web.Team{Frame: s.newPageFrame(r, team.Name), Team: team, RobotList: s.newRobotList(r, team.Name), Rule: fillRuleForm(r, team)}
	view.Here = teamsPagePath
	view.Robots = team.Robots
	view.Who, view.What = readCheckQuery(r)
	view.Answer = s.answerAccessCheck(r, view.Who, view.What)
	return view, nil
}

// fillRuleForm returns what the form for a rule shows: the refused input, the rule to edit, or a
// suggestion for a new one.
func fillRuleForm(r *http.Request, team admin.Team) web.RuleForm {
	if form := r.PostForm; form.Get("form") == "save-rule" {
		// The revision stays, because the number may mean another rule in a later one.
		return web.RuleForm{Number: form.Get("rule"), Revision: form.Get("revision"), Who: form.Get("who"), Repositories: form.Get("repositories"), Allow: form["allow"]}
	}
	form := web.RuleForm{Revision: strconv.FormatUint(team.Revision, 10), Repositories: team.Folder + "/**", Allow: []string{auth.Pull.String(), auth.List.String()}}
	if i, err := parseRuleIndex(r.URL.Query().Get("rule"), team.Rules); err == nil {
		rule := team.Rules[i]
		form.Number, form.Who, form.Repositories, form.Allow = strconv.Itoa(i+1), joinListField(rule.Who), joinListField(rule.Repositories), rule.Allow
	}
	return form
}

// parseRuleIndex converts the number of a rule, which counts from 1, to its index.
func parseRuleIndex(number string, rules []admin.TeamRule) (int, error) {
	n, err := strconv.Atoi(number)
	if err != nil || n < 1 || n > len(rules) {
		return 0, oci.ErrUnsupported.Because("the team has no rule %.20q", number)
	}
	return n - 1, nil
}

// joinListField joins entries with commas for a form field. An entry that contains a comma or a quote is
// quoted as in CSV, so that splitListField can parse the result.
func joinListField(entries []string) string {
	entries = slices.Clone(entries)
	for i, entry := range entries {
		if strings.ContainsAny(entry, `,"`) {
			entries[i] = `"` + strings.ReplaceAll(entry, `"`, `""`) + `"`
		}
	}
	return strings.Join(entries, ", ")
}

// splitListField splits text at commas. It parses text as CSV, because a group name can contain a comma.
func splitListField(text string) (entries []string, err error) {
	reader := csv.NewReader(strings.NewReader(strings.TrimSpace(text)))
	reader.TrimLeadingSpace = true
	reader.FieldsPerRecord = -1
	lines, err := reader.ReadAll()
	if err != nil {
		return nil, oci.ErrUnsupported.Because(`separate entries with commas, and quote a whole entry that contains one, as in "group:a,b"`)
	}
	for _, entry := range slices.Concat(lines...) {
		entry = strings.TrimSpace(entry)
		if entry != "" {
			entries = append(entries, entry)
		}
	}
	return entries, nil
}

// ruleEdit returns a team's rules as the submitted form changes them. It may modify its argument.
type ruleEdit func(r *http.Request, rules []admin.TeamRule) ([]admin.TeamRule, error)

// replaceOrAppendRule returns rules with the rule from the submitted form. The new rule replaces the rule
// whose number the form gives, or is appended if the form gives no number.
func replaceOrAppendRule(r *http.Request, rules []admin.TeamRule) (_ []admin.TeamRule, err error) {
	rule := admin.TeamRule{Allow: emptyIfNil(r.PostForm["allow"])}
	if rule.Who, err = splitListField(r.PostForm.Get("who")); err != nil {
		return nil, err
	}
	if rule.Repositories, err = splitListField(r.PostForm.Get("repositories")); err != nil {
		return nil, err
	}
	if r.PostForm.Get("rule") == "" {
		return append(rules, rule), nil
	}
	i, err := parseRuleIndex(r.PostForm.Get("rule"), rules)
	if err != nil {
		return nil, err
	}
	return slices.Replace(rules, i, i+1, rule), nil
}

func removeRule(r *http.Request, rules []admin.TeamRule) ([]admin.TeamRule, error) {
	i, err := parseRuleIndex(r.PostForm.Get("rule"), rules)
	if err != nil {
		return nil, err
	}
	return slices.Delete(rules, i, i+1), nil
}

func moveRuleUp(r *http.Request, rules []admin.TeamRule) ([]admin.TeamRule, error) {
	i, err := parseRuleIndex(r.PostForm.Get("rule"), rules)
	if i > 0 {
		rules[i-1], rules[i] = rules[i], rules[i-1]
	}
	return rules, err
}

// handleRuleForm returns the handler of a form that edits the rules of the team in the path.
func (s *server) handleRuleForm(edit ruleEdit) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		applied, err := s.submitRuleEdit(r, edit, false)
		if err != nil {
			return err
		}
		state := requestStateFrom(r)
		state.auditAttrs = append(state.auditAttrs, slog.String("changes", truncateForLog(applied.Changes)))
		warnings := append(warningsIfNotAllApplied(applied.Everywhere), applied.Warnings...)
		if len(warnings) > 0 {
			return s.writeOutcome(w, r, web.Outcome{Heading: "The rules were saved", Warnings: warnings})
		}
		return redirectSeeOther(w, pathOfTeamPage(mux.Vars(r)["team"])+"#rules")
	}
}

// previewRuleRemoval shows the dry run of the form remove-rule, with a button that sends that form.
func (s *server) previewRuleRemoval(w http.ResponseWriter, r *http.Request) error {
	applied, err := s.submitRuleEdit(r, removeRule, true)
	if err != nil {
		return err
	}
	team := mux.Vars(r)["team"]
	number := r.PostForm.Get("rule")
	return s.pages.Write(w, http.StatusOK, web.Preview{
		Frame:    s.newPageFrame(r, "Remove rule "+number+" of the team "+team+"?"),
		Diff:     applied.Changes,
		Warnings: applied.Warnings,
		Button:   "Remove the rule",
		Action:   pathOfTeamPage(team),
		Fields:   map[string]string{"form": "remove-rule", "rule": number, "revision": r.PostForm.Get("revision")},
		Back:     pathOfTeamPage(team) + "#rules",
	})
}

// submitRuleEdit applies edit to the rules of the team in the path. Forms name rules by number, so they apply only to
// the revision that the page showed.
func (s *server) submitRuleEdit(r *http.Request, edit ruleEdit, isDryRun bool) (admin.Applied, error) {
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("team", truncateForLog(mux.Vars(r)["team"])))
	team, err := s.authorizeAndFindTeam(r, auth.Admin)
	if err != nil {
		return admin.Applied{}, err
	}
	if r.PostForm.Get("revision") != strconv.FormatUint(team.Revision, 10) {
		return admin.Applied{}, oci.ErrConflict.Because("nothing was changed: the team has changed since the page was loaded; open the page again")
	}
	rules, err := edit(r, team.Rules)
	if err != nil {
		return admin.Applied{}, err
	}
	applied, err := s.managerFor(r).SetTeamRules(r.Context(), team.Name, admin.TeamRules{Rules: rules, Revision: team.Revision}, isDryRun)
	if errors.Is(err, oci.ErrUnsupported) {
		return admin.Applied{}, oci.ErrUnsupported.Because("%s", replaceRulePathsWithNumbers(toClientError(err).Message))
	}
	for i, warning := range applied.Warnings {
		applied.Warnings[i] = replaceRulePathsWithNumbers(warning)
	}
	return applied, err
}

var rulePathGrammar = regexp.MustCompile(`([Rr]ule)s\[([0-9]+)\](\.[a-z]+(\[[0-9]+\])?)?`)

// replaceRulePathsWithNumbers replaces document paths in message, such as rules[0].who[1], with the rule
// numbers that the page shows, such as "rule 1".
func replaceRulePathsWithNumbers(message string) string {
	return rulePathGrammar.ReplaceAllStringFunc(strings.TrimPrefix(message, "invalid document: "), func(path string) string {
		match := rulePathGrammar.FindStringSubmatch(path)
		index, _ := strconv.Atoi(match[2])
		return match[1] + " " + strconv.Itoa(index+1)
	})
}
