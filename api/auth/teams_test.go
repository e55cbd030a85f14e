package auth_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// teamRobotSecret is the secret of the robots that addRobotAs makes.
const teamRobotSecret = "0123456789abcdefgh"

// applyWithTeams applies a document with the sections of the access policy, the accounts and the teams.
func (n *node) applyWithTeams(t testing.TB, text string) (changes string, err error) {
	sections := slices.Concat([]settings.Section{n.PolicySection()}, n.AccountSections(), []settings.Section{n.TeamSection()})
	changes, result, err := settings.Document{Store: n.replica, Sections: sections}.Apply(ctxOf(t), []byte(text), settings.ApplyOptions{})
	return changes + strings.Join(result.Warnings, "\n"), err
}

func (n *node) mustApplyWithTeams(t testing.TB, text string) string {
	t.Helper()
	out, err := n.applyWithTeams(t, text)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func (n *node) managerOf(t testing.TB, name, password string) auth.Manager {
	t.Helper()
	p, err := n.Identify(basic(name, password))
	if err != nil {
		t.Fatal(err)
	}
	return n.ManagerFor(p)
}

func addRobotAs(t testing.TB, m auth.Manager, name string) error {
	_, err := m.Add(ctxOf(t), admin.NewAccount{Name: name, Kind: admin.RobotAccount, Password: teamRobotSecret})
	return err
}

func teamRule(who, repositories, allow string) admin.TeamRule {
	return admin.TeamRule{Who: strings.Fields(who), Repositories: strings.Fields(repositories), Allow: strings.Fields(allow)}
}

func setTeamRules(t testing.TB, m auth.Manager, team string, rules ...admin.TeamRule) error {
	_, err := m.SetTeamRules(ctxOf(t), team, admin.TeamRules{Rules: append([]admin.TeamRule{}, rules...)}, false)
	return err
}

// houseWithShop has the team shop, which ann administers, with a robot that may push.
func houseWithShop(t *testing.T) (*node, auth.Manager) {
	t.Helper()
	n := house(t)
	n.mustApplyWithTeams(t, `teams: [{name: shop, admins: [ann]}]`)
	ann := n.managerOf(t, "ann", annPassword)
	wantErr(t, "add a robot", addRobotAs(t, ann, "shop+ci"), nil)
	wantErr(t, "set rules", setTeamRules(t, ann, "shop", teamRule("shop+ci bob", "shop/**", "pull push")), nil)
	return n, ann
}

func TestDenialOfEverythingWarnsWithTeams(t *testing.T) {
	const denial, warning = `rules: [{who: ["*"], repositories: ["**"], allow: []}]`, "overrides the rules and administrators of teams"
	n := house(t)
	if out := n.mustApplyWithTeams(t, denial); strings.Contains(out, warning) {
		t.Errorf("without teams: %s", out)
	}
	added, err := n.PutTeam(t.Context(), "test", admin.TeamEntry{Name: "shop", Admins: []string{"ann"}}, admin.TeamEdit{})
	if err != nil || !strings.Contains(strings.Join(added.Warnings, "\n"), warning) {
		t.Errorf("a new team: %v, with the warnings %q", err, added.Warnings)
	}
	if out := n.mustApplyWithTeams(t, `rules: [{who: ["*"], repositories: ["shop/frozen"], allow: []}]`); strings.Contains(out, warning) {
		t.Errorf("a denial of one repository: %s", out)
	}
	if out := n.mustApplyWithTeams(t, denial); !strings.Contains(out, warning) {
		t.Errorf("with a team: %s", out)
	}
}

func TestTeamRulesAndMeshRulesCombine(t *testing.T) {
	n, _ := houseWithShop(t)
	warnings := n.mustApplyWithTeams(t, `
rules:
  - {who: ["*"], repositories: ["shop/frozen"], allow: []}
  - {who: [shop+ci, "shop*", "*+ci"], repositories: ["named/**"], allow: [pull]}
  - {who: ["*"], repositories: ["**"], allow: [list]}
  - {who: ["team:s*"], repositories: ["base/**"], allow: [pull]}
  - {who: ["team:shop"], repositories: ["**"], allow: [admin, audit]}
anonymous: {pull: ["public/**"]}`)
	if !strings.Contains(warnings, "rules[1]: grants nothing to the robot shop+ci") || strings.Contains(warnings, "never applies") {
		t.Errorf("warnings: %s", warnings)
	}
	passwords := map[string]string{"ann": annPassword, "bob": bobPassword, "shop+ci": teamRobotSecret}
	for _, row := range []struct {
		name, repo, allowed, reasonForPull string
	}{
		{"ann", "shop", "pull push delete list", "administers the team shop"},
		{"ann", "shopping", "list", "rule 3 of the access policy matches first"},
		{"bob", "shop/app", "pull push list", "rule 1 of the team shop allows it"},
		{"ann", "shop/frozen", "", "rule 1 of the access policy allows nothing, which overrides the team shop"},
		{"shop+ci", "shop/frozen", "", "overrides the team shop"},
		{"shop+ci", "shop/a/b", "pull push", "rule 1 of the team shop allows it"},
		{"shop+ci", "named/app", "", "rule 5 of the access policy matches first"},
		{"shop+ci", "base/app", "pull", "rule 4 of the access policy allows it"},
		{"shop+ci", "public/app", "pull list", "anonymous"},
	} {
		check, err := n.OperatorManager().CheckAccess(row.name, row.repo)
		if err != nil || !strings.Contains(check.Actions[0].Reason, row.reasonForPull) {
			t.Errorf("%v: %+v, %v", row, check, err)
		}
		for _, act := range []auth.Action{auth.Pull, auth.Push, auth.Delete, auth.List, auth.Admin, auth.Audit} {
			if err := n.may(basic(row.name, passwords[row.name]), row.repo, act); (err == nil) != strings.Contains(row.allowed, act.String()) {
				t.Errorf("%v: %s: %v", row, act, err)
			}
		}
	}
	n.put("auth/policy", `{"fromTheFuture":1}`)
	wantErr(t, "a team's rule beside an unreadable policy", n.may(basic("bob", bobPassword), "shop/app", auth.Pull), oci.ErrDenied)
}

func TestAccessCheckShowsRulesOnlyToThoseWhoMayReadThem(t *testing.T) {
	n, ann := houseWithShop(t)
	bob := n.managerOf(t, "bob", bobPassword)
	for _, row := range []struct {
		sender     auth.Manager
		name, repo string
		hasText    bool
		err        *oci.Error
	}{
		{n.managerOf(t, "root", rootPassword), "bob", "shared/a", true, nil},
		{ann, "bob", "shop/app", true, nil},
		{ann, "", "shared/a", false, nil},
		{bob, "bob", "shop/app", false, nil},
		{ann, "bob", "shared/a", false, oci.ErrDenied},
		{bob, "ann", "shop/app", false, oci.ErrDenied},
		{n.OperatorManager(), "", "shop/app", false, oci.ErrUnsupported},
	} {
		check, err := row.sender.CheckAccess(row.name, row.repo)
		wantErr(t, row.name+" in "+row.repo, err, row.err)
		if err == nil && (check.Actions[0].Rule == 0 || (check.Actions[0].RuleText != "") != row.hasText) {
			t.Errorf("%s in %s: %+v", row.name, row.repo, check.Actions[0])
		}
	}
}

func TestDocumentKeepsWhatTeamAdministratorsMade(t *testing.T) {
	n, _ := houseWithShop(t)
	canPush := func() error { return n.may(basic("shop+ci", teamRobotSecret), "shop/app", auth.Push) }
	n.mustApplyWithTeams(t, "robots: []\nrules: []\nteams: [{name: shop, admins: [bob]}, {name: empty}]")
	n.mustApplyWithTeams(t, "teams: [{name: shop, admins: [bob]}]")
	for text, want := range map[string]string{
		`teams: []`:                            "flotilla team remove shop",
		`teams: [{name: shop, folder: other}]`: "has rules for repositories outside other",
		`robots: [{name: shop+ci}]`:            "not part of the document",

		`teams: [{name: shop}, {name: sub, folder: shop/sub}]`:                "overlaps",
		`teams: [{name: shop}, {name: a, folder: x/y}, {name: b, folder: x}]`: "overlaps",
		`teams: [{name: shop}, {name: a, folder: "a*"}]`:                      "invalid folder",
		`teams: [{name: shop}, {name: a+b}]`:                                  "invalid team name",
		`teams: [{name: shop, admins: ["*"]}]`:                                "cannot administer",
		`teams: [{name: shop, admins: [shop+ci]}]`:                            "cannot administer",
		`teams: [{name: shop, admins: ["team:shop"]}]`:                        "cannot administer",
	} {
		if _, err := n.applyWithTeams(t, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
	wantErr(t, "the team's robot", canPush(), nil)
	wantErr(t, "the former administrator", addRobotAs(t, n.managerOf(t, "ann", annPassword), "shop+late"), oci.ErrDenied)
	if rules := n.RulesAbout("bob"); !slices.Contains(rules, "the team shop names bob as an administrator") {
		t.Errorf("rules about bob: %q", rules)
	}
}

func TestRemovedTeamLeavesNothingToItsSuccessor(t *testing.T) {
	n, ann := houseWithShop(t)
	token := n.token(t, "shop+ci", teamRobotSecret, "repository:shop/app:pull")
	n.mustApplyWithTeams(t, `rules: [{who: ["team:shop"], repositories: [base], allow: [pull]}]`)
	applied, err := n.RemoveTeam(ctxOf(t), "test", "shop")
	if err != nil || !strings.Contains(applied.Changes, "- robot: shop+ci") || !strings.Contains(applied.Changes, "- rule: ") || len(applied.Warnings) != 1 {
		t.Fatalf("%+v, %v", applied, err)
	}
	wantErr(t, "its administrator", addRobotAs(t, ann, "shop+ci"), oci.ErrDenied)
	wantErr(t, "a robot without a team", addRobotAs(t, n.OperatorManager(), "shop+ci"), oci.ErrNotFound)
	if _, err := n.PutTeam(ctxOf(t), "test", admin.TeamEntry{Name: "shop"}, admin.TeamEdit{}); err != nil {
		t.Fatal(err)
	}
	wantErr(t, "its robot", n.may(basic("shop+ci", teamRobotSecret), "shop/app", auth.Pull), oci.ErrUnauthorized)
	wantErr(t, "its token", n.may(bearer(token), "shop/app", auth.Pull), oci.ErrUnauthorized)
	wantErr(t, "its rule", n.may(basic("bob", bobPassword), "shop/app", auth.Pull), oci.ErrDenied)
}

// TestTeamChangesThatRace runs the second change between the plan and the commit of the first.
func TestTeamChangesThatRace(t *testing.T) {
	n, ann := houseWithShop(t)
	interleave := func(change func() error) {
		n.meet = func() {
			n.meet = nil
			wantErr(t, "the change in between", change(), nil)
		}
	}
	putTeam := func(name, folder string) error {
		_, err := n.PutTeam(ctxOf(t), "test", admin.TeamEntry{Name: name, Folder: folder}, admin.TeamEdit{Folder: &folder})
		return err
	}
	interleave(func() error { return putTeam("outer", "apps") })
	wantErr(t, "an overlapping folder", putTeam("inner", "apps/inner"), oci.ErrConflict)

	list, _ := ann.Teams()
	interleave(func() error { return setTeamRules(t, ann, "shop") })
	_, err := ann.SetTeamRules(ctxOf(t), "shop", admin.TeamRules{Rules: list.Teams[0].Rules[:1], Revision: list.Teams[0].Revision}, false)
	wantErr(t, "unchanged rules", err, nil)
	_, err = ann.SetTeamRules(ctxOf(t), "shop", admin.TeamRules{Rules: []admin.TeamRule{teamRule("bob", "shop", "pull")}, Revision: list.Teams[0].Revision}, false)
	wantErr(t, "rules of an old revision", err, oci.ErrOutdated)

	interleave(func() error { _, err := n.RemoveTeam(ctxOf(t), "test", "shop"); return err })
	wantErr(t, "a robot of a team that is being removed", addRobotAs(t, ann, "shop+late"), oci.ErrNotFound)
}

func TestRobotsAndRulesOfTeamAreBounded(t *testing.T) {
	_, ann := houseWithShop(t)
	for i := range 49 {
		wantErr(t, "a robot", addRobotAs(t, ann, fmt.Sprint("shop+r", i)), nil)
	}
	wantErr(t, "one robot too many", addRobotAs(t, ann, "shop+more"), oci.ErrDenied)
	var rules []admin.TeamRule
	for i := range 51 {
		rules = append(rules, teamRule("bob", fmt.Sprint("shop/", i), "pull"))
	}
	wantErr(t, "the most rules", setTeamRules(t, ann, "shop", rules[1:]...), nil)
	wantErr(t, "one rule too many", setTeamRules(t, ann, "shop", rules...), oci.ErrUnsupported)
	wantErr(t, "a huge rule", setTeamRules(t, ann, "shop", teamRule(strings.Repeat("somebody ", 999), "shop", "pull")), oci.ErrUnsupported)
	_, err := ann.SetTeamRules(ctxOf(t), "shop", admin.TeamRules{}, false)
	wantErr(t, "a request without rules", err, oci.ErrUnsupported)
}

func TestTeamsAndRobotsOfMeshAreBounded(t *testing.T) {
	n, ann := houseWithShop(t)
	for i := range 498 {
		n.put(fmt.Sprint("auth/team/t", i), fmt.Sprintf(`{"folder":"t%d"}`, i))
	}
	robot := string(n.list("auth/account/shop+ci")[0].Value)
	for i := range 3998 {
		n.put(fmt.Sprintf("auth/account/t%d+r%d", i%498, i), robot)
	}
	putTeam := func(name string) error {
		_, err := n.PutTeam(ctxOf(t), "test", admin.TeamEntry{Name: name, Admins: []string{"bob"}}, admin.TeamEdit{})
		return err
	}
	wantErr(t, "the last team", putTeam("last"), nil)
	wantErr(t, "one team too many", putTeam("more"), oci.ErrDenied)
	wantErr(t, "a change of a team", putTeam("t1"), nil)
	wantErr(t, "the last robot", addRobotAs(t, ann, "shop+last"), nil)
	wantErr(t, "one robot too many", addRobotAs(t, ann, "shop+more"), oci.ErrDenied)
	if teams, robots := n.CountTeams(); teams != 500 || robots != 4000 {
		t.Errorf("%d teams and %d robots", teams, robots)
	}
}

func TestLastAccountCanGoBesideExternalLogin(t *testing.T) {
	for _, key := range []string{"auth/login", "auth/trust/entry/a", "auth/token-server"} {
		n := newNode(t, newAgreed(), morning(), nil)
		n.put(key, `{"fromTheFuture":1}`)
		n.mustApplyWithTeams(t, "teams: [{name: shop}]")
		wantErr(t, key+": add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
		_, err := n.RemoveAccount(ctxOf(t), "test", "ci", false)
		wantErr(t, key+": the last account", err, nil)
		wantErr(t, key+": add to the team", addRobotAs(t, n.OperatorManager(), "shop+ci"), nil)
		_, err = n.RemoveTeam(ctxOf(t), "test", "shop")
		wantErr(t, key+": the team with the last account", err, nil)
		wantErr(t, key+": afterwards", n.Allow(auth.Principal{}, "shop/app", auth.Pull), oci.ErrUnauthorized)
	}
}

func TestStatusWarnsOfTeamsThatHaveNoEffect(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	n.mustApplyWithTeams(t, "teams: [{name: shop, admins: [ann]}]")
	wantErr(t, "a team's robot as the first account", addRobotAs(t, n.OperatorManager(), "shop+ci"), oci.ErrConflict)
	if notes := strings.Join(n.Notes(), "\n"); !strings.Contains(notes, "teams but no accounts") {
		t.Errorf("without accounts: %s", notes)
	}
	furnish(t, n)
	n.put("auth/team/shop", `{"folder":"shop","admins":["ann"],"fromTheFuture":1}`)
	n.mustApplyWithTeams(t, "teams: []")
	wantErr(t, "an unreadable team", n.may(basic("ann", annPassword), "shop", auth.Pull), oci.ErrDenied)
	if notes := n.Notes(); len(notes) != 1 || !strings.Contains(notes[0], "cannot read some teams") {
		t.Errorf("with an unreadable team: %s", notes)
	}
}

func TestNamesWithCapitalsAreExplained(t *testing.T) {
	n, ann := houseWithShop(t)
	wantErr(t, "a robot of her own team", addRobotAs(t, ann, "shop+CI"), oci.ErrUnsupported)
	wantErr(t, "a robot of another team", addRobotAs(t, ann, "bank+CI"), oci.ErrDenied)
	applied, err := ann.SetTeamRules(ctxOf(t), "shop", admin.TeamRules{Rules: []admin.TeamRule{teamRule("Bob@example.com", "shop/**", "pull")}}, true)
	wantErr(t, "a team's rules", err, nil)
	for _, out := range []string{
		strings.Join(applied.Warnings, "\n"),
		n.mustApplyWithTeams(t, "teams: [{name: shop, admins: [Bob@example.com]}]"),
		n.mustApplyWithTeams(t, `rules: [{who: ["*@Example.com"], repositories: ["**"], allow: []}]`),
	} {
		if !strings.Contains(out, "has capital letters") {
			t.Errorf("no warning in %q", out)
		}
	}
}

func TestTeamsInZoneThatIsCutOff(t *testing.T) {
	n, ann := houseWithShop(t)
	n.fail(oci.ErrUnavailable)
	wantErr(t, "the robot", n.may(basic("shop+ci", teamRobotSecret), "shop/app", auth.Pull), nil)
	_, err := ann.CheckAccess("shop+ci", "shop/app")
	wantErr(t, "the access check", err, nil)
	wantErr(t, "a change", addRobotAs(t, ann, "shop+new"), oci.ErrUnavailable)
}

// TestAccessCheckAgreesWithAllow also checks that the named rule lists the action, and that no rules of
// a team change anyone's rights outside its folder.
func TestAccessCheckAgreesWithAllow(t *testing.T) {
	n := house(t)
	operator := n.OperatorManager()
	n.mustApplyWithTeams(t, `teams: [{name: a, admins: [ann]}, {name: b, folder: ab/b, admins: ["group:g"]}]`)
	if _, err := n.OperatorManager().SetGroups(ctxOf(t), "bob", []string{"g", "h"}); err != nil {
		t.Fatal(err)
	}
	passwords := map[string]string{"root": rootPassword, "ann": annPassword, "bob": bobPassword}
	for _, name := range []string{"a+ci", "b+ci", "ci"} {
		wantErr(t, name, addRobotAs(t, operator, name), nil)
		passwords[name] = teamRobotSecret
	}
	principals := map[string]auth.Principal{"anonymous": {}}
	for name, password := range passwords {
		principals[name], _ = n.Identify(basic(name, password))
	}
	actions := []auth.Action{auth.Pull, auth.Push, auth.Delete, auth.List}
	repos := []string{"a", "a/x", "a/y/z", "ab", "ab/b", "ab/b/x", "ab/bb", "c/x"}
	collectRightsOutsideA := func() (rights []string) {
		for name, p := range principals {
			for _, repo := range repos[3:] {
				for _, act := range append(actions, auth.Admin, auth.Audit) {
					rights = append(rights, fmt.Sprint(name, repo, act, n.Allow(p, repo, act) == nil))
				}
			}
		}
		return slices.Sorted(slices.Values(rights))
	}
	for seed := range uint64(60) {
		random := rand.New(rand.NewPCG(seed, 0))
		pick := func(least int, from string) []string {
			words := strings.Fields(from)
			random.Shuffle(len(words), func(i, j int) { words[i], words[j] = words[j], words[i] })
			return words[:least+random.IntN(2)]
		}
		makeRules := func(patterns string) (rules []admin.TeamRule) {
			for range random.IntN(6) {
				who := pick(1, "* ann bob ci a+ci b+ci *ci a* group:g group:none team:a team:*")
				rules = append(rules, admin.TeamRule{Who: who, Repositories: pick(1, patterns), Allow: pick(random.IntN(3), "pull push delete list")})
			}
			return rules
		}
		document := auth.Document{Anonymous: auth.Anonymous{Pull: pick(0, "a/x c/** ab/*")}}
		for _, r := range makeRules("** a/** a*/** */x ab/b c/*") {
			if slices.Contains(r.Repositories, "**") {
				r.Allow = append(slices.Clone(r.Allow), pick(0, "admin audit")...)
			}
			document.Rules = append(document.Rules, auth.Rule(r))
		}
		// Random rules include some that never apply, which only an upgraded mesh has.
		n.storeUnchecked(t, "auth/policy", document)
		n.storeTeamRules(t, "b", makeRules("ab/b ab/b/** ab/b/*"))
		before := collectRightsOutsideA()
		n.storeTeamRules(t, "a", makeRules("a a/** a/* a/**/z"))
		if !slices.Equal(before, collectRightsOutsideA()) {
			t.Errorf("seed %d: the rules of a changed rights outside its folder", seed)
		}
		for name, p := range principals {
			sees, catalogErr := n.Catalog(p)
			for _, repo := range repos {
				check, err := operator.CheckAccess(name, repo)
				if err != nil {
					t.Fatal(err)
				}
				for i, d := range check.Actions {
					_, listed, _ := strings.Cut(d.RuleText, "allow ")
					isListed := strings.Contains(listed, d.Action) || (actions[i] == auth.List && strings.Contains(listed, "audit") && d.Allowed)
					if d.Allowed != (n.Allow(p, repo, actions[i]) == nil) || (d.Rule > 0 && isListed != d.Allowed) || d.Reason == "" {
						t.Errorf("seed %d: %s in %s: %+v", seed, name, repo, d)
					}
				}
				if catalogErr == nil && sees(repo) != check.Actions[3].Allowed {
					t.Errorf("seed %d: %s in %s: the repository list disagrees", seed, name, repo)
				}
			}
		}
	}
}
