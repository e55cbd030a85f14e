package auth_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestLimitsOfATeamEntry(t *testing.T) {
	var admins []string
	for i := range 21 {
		admins = append(admins, fmt.Sprint("user", i))
	}

	for name, row := range map[string]struct {
		entry admin.TeamEntry
		want  string
	}{
		"the longest name":           {admin.TeamEntry{Name: strings.Repeat("a", 32)}, ""},
		"too long a name":            {admin.TeamEntry{Name: strings.Repeat("a", 33)}, "invalid team name"},
		"the most administrators":    {admin.TeamEntry{Name: "shop", Admins: admins[:20]}, ""},
		"one administrator too many": {admin.TeamEntry{Name: "shop", Admins: admins}, "at most 20"},
		"anonymous as the first":     {admin.TeamEntry{Name: "shop", Admins: []string{"anonymous", "bob"}}, `administrator "anonymous"`},
		"a pattern as the last":      {admin.TeamEntry{Name: "shop", Admins: []string{"ann", "b*"}}, `administrator "b*"`},
	} {
		wantErrText(t, name, auth.CheckTeamEntry(row.entry), row.want)
	}
}

func TestEachMistakeInTheRulesOfATeamIsLocated(t *testing.T) {
	_, ann := houseWithShop(t)
	valid := teamRule("bob", "shop", "pull")

	for _, row := range []struct {
		rule admin.TeamRule
		want string
	}{
		{teamRule("bob", "shop", "pull admin"), "rules[1].allow: a team's rule can allow only pull, push, delete, list"},
		{teamRule("bob", "**", "audit"), "rules[1].allow: a team's rule can allow only pull, push, delete, list"},
		{teamRule("anonymous", "shop", "pull"), "rules[1].who[0]: "},
		{teamRule("bob", "shop shopping", "pull"), "rules[1].repositories[1]: "},
	} {
		err := setTeamRules(t, ann, "shop", valid, row.rule, valid)

		wantErrText(t, fmt.Sprintf("the rule %v", row.rule), err, row.want)
		if strings.Count(fmt.Sprint(err), "rules[") != 1 {
			t.Errorf("the rule %v gets %v, want one mistake", row.rule, err)
		}
	}
}

func TestSizeOfTheRulesOfATeam(t *testing.T) {
	_, ann := houseWithShop(t)

	for size, want := range map[int]string{8 << 10: "", 8<<10 + 1: "of 8 KiB together"} {
		rule := teamRule("a", "shop", "pull")
		measure := func() int { return len(mustSucceed(json.Marshal([]auth.Rule{auth.Rule(rule)}))) }
		for i := 0; measure() < size-60; i++ {
			rule.Who = append(rule.Who, fmt.Sprintf("user%040d", i))
		}
		rule.Who[0] += strings.Repeat("a", size-measure())

		wantErrText(t, fmt.Sprintf("rules of %d bytes", size), setTeamRules(t, ann, "shop", rule), want)
	}
}

func TestStoredTeamThatBreaksARuleGrantsNothing(t *testing.T) {
	n := house(t)

	for record, want := range map[string]*oci.Error{
		`{"folder":"shop","admins":["ann"]}`:     nil,
		`{"folder":"shop","admins":["ann","*"]}`: oci.ErrDenied,
		`{"folder":"shop","admins":["ann"],"rules":[{"who":["bob"],"repositories":["**"],"allow":["pull"]}]}`: oci.ErrDenied,
	} {
		n.put("auth/team/shop", record)

		wantErr(t, "a pull by the administrator of "+record, n.may(basic("ann", annPassword), "shop", auth.Pull), want)
	}
}

func TestUnreadableTeamCanOnlyBeRemoved(t *testing.T) {
	n := house(t)
	n.put("auth/team/shop", `{"folder":"shop","fromTheFuture":1}`)

	wantErr(t, "replacing it", errorOf(n.PutTeam(t.Context(), "test", admin.TeamEntry{Name: "shop"}, admin.TeamEdit{})), oci.ErrConflict)
	wantErr(t, "adding a robot to it", addRobotAs(t, n.OperatorManager(), "shop+ci"), oci.ErrNotFound)
	wantErr(t, "adding another team", errorOf(n.PutTeam(t.Context(), "test", admin.TeamEntry{Name: "bank"}, admin.TeamEdit{})), nil)
	wantErr(t, "removing it", errorOf(n.RemoveTeam(t.Context(), "test", "shop")), nil)
}

func TestRobotOfATeamIsNoAdministratorAndHidesNoAccount(t *testing.T) {
	path := filepath.Join(t.TempDir(), "htpasswd")
	if err := os.WriteFile(path, []byte(line(t, "shop+file", annPassword, 4)), 0o600); err != nil {
		t.Fatal(err)
	}
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) { cfg.Htpasswd = path })
	n.mustApplyWithTeams(t, "teams: [{name: shop, admins: [ann]}]")
	ann := n.managerOf(t, "ann", annPassword)

	_, err := ann.Add(t.Context(), admin.NewAccount{Name: "shop+ci", Kind: admin.RobotAccount, Admin: true})

	wantErrText(t, "a robot as an administrator", err, "cannot be an administrator")
	wantErrText(t, "a name from the htpasswd file", addRobotAs(t, ann, "shop+file"), "the htpasswd file has")
	wantErrText(t, "the start of that name", addRobotAs(t, ann, "shop+fil"), "")
}

func TestRemovingATeamRemovesOnlyItsOwnRobots(t *testing.T) {
	var actor string
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
	n.mustApplyWithTeams(t, "teams: [{name: shop}, {name: shopping}]")
	want := "- team: shop\n"
	for _, letter := range "abcdefghij" {
		wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "shop+"+string(letter)), nil)
		want += "- robot: shop+" + string(letter) + "\n"
	}
	others := []string{"shop", "shopping+a"}
	for _, name := range others {
		wantErr(t, "add", addRobotAs(t, n.OperatorManager(), name), nil)
	}
	wantErr(t, "removing the start of the name", errorOf(n.RemoveTeam(t.Context(), "root", "sho")), oci.ErrNotFound)

	applied, err := n.RemoveTeam(t.Context(), "root", "shop")

	if err != nil || applied.Changes != want || !applied.Everywhere || actor != "root" {
		t.Errorf("the removal returns %+v, %v, and is by %q; want the changes %q everywhere, by root", applied, err, actor, want)
	}
	for _, name := range others {
		wantErr(t, "a login of "+name, errorOf(n.Identify(basic(name, teamRobotSecret))), nil)
	}
}

func TestRemovingATeamNeverOpensTheMesh(t *testing.T) {
	source, _ := houseWithShop(t)
	n := newNode(t, newAgreed(), morning(), nil)
	n.mustApplyWithTeams(t, "teams: [{name: shop}, {name: bank}]")
	wantErr(t, "removing a team from an open mesh", errorOf(n.RemoveTeam(t.Context(), "test", "bank")), nil)
	n.put("auth/account/shop+ci", string(source.list("auth/account/shop+ci")[0].Value))

	_, err := n.RemoveTeam(t.Context(), "test", "shop")

	wantErrText(t, "removing the team of the last account", err, "are the last accounts")
}

func TestRemovingATeamWarnsOfTrustEntries(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.leader.mustApplyWithTeams(t, "teams: [{name: shop}]")
		wantErr(t, "add", addRobotAs(t, m.leader.OperatorManager(), "shop+ci"), nil)
		m.apply(strings.Replace(m.trust("refs/heads/main"), "robot: ci", "robot: shop+ci", 1))

		applied, err := m.leader.RemoveTeam(t.Context(), "test", "shop")

		want := "a trust entry lets workloads log in as shop+ci, and will apply to a new robot of that name"
		if err != nil || !slices.Contains(applied.Warnings, want) {
			t.Errorf("the removal returns %v and the warnings %q, want %q", err, applied.Warnings, want)
		}
	})
}

func TestDocumentRemovesOnlyEmptyTeams(t *testing.T) {
	n := house(t)
	operator := n.OperatorManager()
	n.mustApplyWithTeams(t, "teams: [{name: empty}, {name: robots}, {name: rules}]")
	wantErr(t, "add", addRobotAs(t, operator, "robots+ci"), nil)
	wantErr(t, "set rules", setTeamRules(t, operator, "rules", teamRule("bob", "rules", "pull")), nil)

	for _, step := range []struct{ text, want string }{
		{"teams: [{name: empty}, {name: rules}]", "omits the team robots, which has robots (1) or rules (0)"},
		{"teams: [{name: empty}, {name: robots}]", "omits the team rules, which has robots (0) or rules (1)"},
		{"teams: [{name: robots}, {name: rules}]", ""},
	} {
		wantErrText(t, step.text, errorOf(n.applyWithTeams(t, step.text)), step.want)
	}

	wantErr(t, "a robot of the omitted team", addRobotAs(t, operator, "empty+ci"), oci.ErrNotFound)
}

func TestDocumentWithTheSameTeamChangesNothing(t *testing.T) {
	n := house(t)
	n.mustApplyWithTeams(t, "teams: [{name: shop, folder: apps/shop, admins: [ann, bob]}]")

	if out := n.mustApplyWithTeams(t, "teams: [{name: shop, folder: apps/shop, admins: [bob, ann, bob]}]"); out != "" {
		t.Errorf("applying the team again reports %q, want nothing", out)
	}
}

func TestFolderOfATeamIsStoredInTheNamesOfTheMesh(t *testing.T) {
	resolve := func(pattern string) (string, bool) { return strings.Replace(pattern, "hub/", "docker.io/", 1), true }
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) {
		cfg.PatternResolver = func(settings.Reader) (settings.PatternResolver, error) { return resolve, nil }
	})

	n.mustApplyWithTeams(t, "teams: [{name: shop, folder: hub/shop, admins: [ann]}]")

	wantErr(t, "a pull by the mesh's name", n.may(basic("ann", annPassword), "docker.io/shop/app", auth.Pull), nil)
	wantErr(t, "a pull by the name as written", n.may(basic("ann", annPassword), "hub/shop/app", auth.Pull), oci.ErrDenied)
}

func TestWarningsOfATeamEntry(t *testing.T) {
	for _, row := range []struct{ folder, administrator, want string }{
		{"shop", "ann@example.com", ""},
		{"shop/v1.0", "ann", ""},
		{"docker.io/shop", "ann", "if the mesh mirrors docker.io, the team a decides who may pull docker.io/shop with the upstream's credentials"},
		{"shop", "Ann@example.com", "team a: Ann@example.com has capital letters, so it matches only accounts of htpasswd files; for the mesh's accounts, write ann@example.com"},
	} {
		entry := admin.TeamEntry{Name: "a", Folder: row.folder, Admins: []string{row.administrator}}

		applied, err := house(t).PutTeam(t.Context(), "test", entry, admin.EditOf[admin.TeamEdit](entry))

		if got := strings.Join(applied.Warnings, "\n"); err != nil || got != row.want {
			t.Errorf("adding %+v returns %v and the warnings %q, want %q", entry, err, got, row.want)
		}
	}
}
