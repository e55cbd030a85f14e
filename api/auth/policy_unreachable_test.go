package auth_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// parseRules reads rules in the form "WHO... | PATTERN... | ACTION...", separated by semicolons.
func parseRules(text string) (rules []auth.Rule) {
	for line := range strings.SplitSeq(text, ";") {
		parts := strings.Split(line, "|")
		rules = append(rules, auth.Rule{
			Who:          strings.Fields(parts[0]),
			Repositories: strings.Fields(parts[1]),
			Allow:        strings.Fields(parts[2]),
		})
	}
	return rules
}

// storeUnchecked writes a setting as an upgrade or a restore leaves it.
func (n *node) storeUnchecked(t *testing.T, key string, value any) {
	t.Helper()
	encoded, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}

	_, err = settings.Update(t.Context(), n.replica, "test", func(p *settings.Plan) error {
		records, err := p.List(key)
		var revision uint64
		if len(records) > 0 {
			revision = records[0].Revision
		}
		p.Stage(settings.Change{Key: key, Value: encoded, If: &revision})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// storeTeamRules is storeUnchecked for the rules of an existing team.
func (n *node) storeTeamRules(t *testing.T, name string, rules []admin.TeamRule) {
	t.Helper()
	list, err := n.OperatorManager().Teams()
	if err != nil {
		t.Fatal(err)
	}

	team := list.Teams[slices.IndexFunc(list.Teams, func(team admin.Team) bool { return team.Name == name })]
	n.storeUnchecked(t, "auth/team/"+name, map[string]any{"folder": team.Folder, "admins": team.Admins, "rules": rules})
}

func (n *node) describeUnsafe(t *testing.T) string {
	t.Helper()
	lines, err := settings.DescribeUnsafe(n.replica, n.FindUnsafe)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(lines, "\n")
}

// wantUnsafe requires a refusal that contains want, or no error if want is empty.
func wantUnsafe(t *testing.T, what string, err error, want string) {
	t.Helper()
	if want == "" {
		wantErr(t, what, err, nil)
		return
	}
	wantErr(t, what, err, oci.ErrUnsupported)
	if !settings.IsUnsafe(err) || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: got %v, want a refusal with %q", what, err, want)
	}
}

func TestRuleThatCannotApplyIsRefused(t *testing.T) {
	const second = "rules[1] of the access policy never applies"
	n := house(t)
	n.setGroups(t, "ann", "staff")

	for _, row := range []struct {
		rules  string
		addsUp bool
		want   string
	}{
		{rules: "* | team/** | pull; guest | team/secret/** |", want: second},
		{rules: "* | team/** | pull; * | team/secret |", want: second},
		{rules: "* | ** | pull; ann | a/** | pull push", want: second},
		{rules: "* | t*/** | pull; group:guests | team/* |", want: second},
		{rules: "group:a | team/** | pull; group:a | team/x |", want: second},
		{rules: "ci-* | a/* | pull; ci-web ci-db-* | a/b* |", want: second},
		{rules: "team:* | a | pull; team:shop shop+ci | a |", want: second},
		{rules: "* | a/** |; team:shop | a/b | pull", want: second},
		{rules: "ann | a | pull; ann | a | pull", want: second},
		{rules: "* | a/** | pull; * | b/** | pull; bob | a/x b/x | push", want: "first by rules[0] and rules[1]"},
		{rules: "ann | a | pull; bob | a | pull; ann bob | a | push", want: "first by rules[0] and rules[1]"},
		{rules: "* | a/** | pull; bob | b a/secret |", want: "does not deny repositories[1] to who[0]"},
		{rules: "group:staff | a/** | pull; bob ann | a/secret |", want: "does not deny repositories[0] to who[1]"},
		{rules: "* | team/** | pull; guest | **/secret/** |", want: "does not deny repositories[0] to who[0]"},
		{rules: "* | team/* | pull; guest | team/secret/** |", want: "does not deny repositories[0] to who[0]"},
		{rules: "* | a/x | pull; guest | a/x b |", want: "because rules[0] allows that first"},
		{rules: "ann | a/b | pull; * | a/** |", addsUp: true, want: "rules[0] of the access policy never applies"},

		{rules: "guest | team/secret/** |; * | team/** | pull"},
		{rules: "guest | **/secret/** |; * | team/** | pull"},
		{rules: "* | hr/public/** shop/** | pull; * | hr/** |"},
		{rules: "ann | */public | pull; * | hr/** |"},
		{rules: "guest | a/x |; * | a/** | pull; guest | a/x b |"},
		{rules: "* | team/** | pull; guest | teams/secret |"},
		{rules: "* | team/* | pull; guest | team/secret/* |"},
		{rules: "ann | team/** | pull; anne | team/secret |"},
		{rules: "ci-web | a | pull; ci-* | a |"},
		{rules: "group:a | a | pull; group:ab | a |"},
		{rules: "group:staff | a/** | pull; bob | a/secret |"},
		{rules: "scanner | scans | pull; * | scans |"},
		{rules: "* | a | pull; team:shop shop+ci bank+* | a |"}, // "*" grants nothing to the robots of teams
		{rules: "* | a |; bob | a b |"},
		{rules: "* | a | pull; bob | a b | pull push"},
		{rules: "* | **/** | pull; bob | ** | audit"},
		{rules: "* | team/** | pull; guest | team/secret/** |", addsUp: true},
		{rules: "* | a/** | pull; ann | a/b | pull push", addsUp: true},
		{rules: "ann | a/** | pull; * | a/b |", addsUp: true},
	} {
		d := auth.Document{Rules: parseRules(row.rules), AddUpRules: row.addsUp}
		_, err := n.applyPolicy(t, d, settings.ApplyOptions{DryRun: true})
		wantUnsafe(t, fmt.Sprintf("%s, adding up %t", row.rules, row.addsUp), err, row.want)
	}
}

func TestOtherChangesCannotDisableADenial(t *testing.T) {
	n := house(t)
	n.applyRules(t, "addUpRules: true", guestsPull, `{who: ["group:guests"], repositories: [lib/secret], allow: []}`)
	_, _, err := n.policyDocument().Apply(t.Context(), []byte("addUpRules: false"), settings.ApplyOptions{})
	wantUnsafe(t, "turning addUpRules off", err, "never applies")

	n.applyRules(t, "addUpRules: false", guestsPull, `{who: [bob, ci], repositories: [lib/secret], allow: []}`)
	_, err = n.OperatorManager().SetGroups(t.Context(), "bob", []string{"guests"})
	wantUnsafe(t, "joining the group", err, "does not deny")
}

func TestTeamRuleThatCannotApplyIsRefused(t *testing.T) {
	n := house(t)
	if _, err := n.PutTeam(t.Context(), "test", admin.TeamEntry{Name: "shop"}, admin.TeamEdit{}); err != nil {
		t.Fatal(err)
	}

	for rules, want := range map[string]string{
		"* | shop/** | pull; guest | shop/secret |":   "rules[1] of the team shop never applies",
		"* | shop/** | pull; shop+ci | shop/secret |": "rules[1] of the team shop never applies",
		"* | shop/** | pull; bank+ci | shop/secret |": "",
		"guest | shop/secret |; * | shop/** | pull":   "",
	} {
		var in admin.TeamRules
		for _, r := range parseRules(rules) {
			in.Rules = append(in.Rules, admin.TeamRule(r))
		}
		for _, isDryRun := range []bool{true, false} {
			_, err := n.OperatorManager().SetTeamRules(t.Context(), "shop", in, isDryRun)
			wantUnsafe(t, rules, err, want)
		}
	}
}

func TestStoredRuleThatCannotApplyStays(t *testing.T) {
	const stored = "* | team/** | pull; bob | team/secret/** |"
	n := house(t)
	n.storeUnchecked(t, "auth/policy", auth.Document{Rules: parseRules(stored)})
	wantErr(t, "a pull that the stored rules allow", n.may(basic("bob", bobPassword), "team/secret/x", auth.Pull), nil)
	if got := n.describeUnsafe(t); !strings.Contains(got, "rules[1]") || strings.Contains(got, "bob") {
		t.Errorf("the status says %q, want the rule's number and no account", got)
	}

	for rules, want := range map[string]string{
		stored:                                    "",
		"ann | a | pull;" + stored:                "",
		stored + "; bob | team/secret/** |":       "rules[2]",
		"* | team/** | pull; bob | team/hidden |": "rules[1]",
	} {
		_, err := n.applyPolicy(t, auth.Document{Rules: parseRules(rules)}, settings.ApplyOptions{DryRun: true})
		wantUnsafe(t, rules, err, want)
	}
}

func TestLoginNeedsWho(t *testing.T) {
	const login = `login: {issuer: "https://id.example", client: flotilla`
	n := house(t)
	n.apply(t, "rules: []")
	check := func(text, want string) {
		t.Helper()
		document := n.policyDocument()
		document.Sections = append(document.Sections, n.LoginSection())
		_, _, err := document.Apply(t.Context(), []byte(text), settings.ApplyOptions{DryRun: true})
		wantUnsafe(t, text, err, want)
	}

	check(login+"}", "line 1: login.who is missing")
	check(login+", who: }", "login.who is missing")
	check(login+`, who: ["*"]}`, "")
	check(login+`, who: ["*@example.com"]}`, "")

	n.storeUnchecked(t, "auth/login", admin.Login{Issuer: "https://id.example", Client: "flotilla"})
	if got := n.describeUnsafe(t); !strings.Contains(got, "login.who is missing") {
		t.Errorf("the status says %q, want the stored login", got)
	}
	check(login+"}", "")
	check(login+"2}", "login.who is missing")
	check("rules: [{who: [ann], repositories: [a], allow: [pull]}]", "")
	check(`rules: [{who: ["*"], repositories: [a], allow: [pull]}]`, "login.who is missing")
}
