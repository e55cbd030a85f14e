package auth_test

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	guestsPull     = `{who: ["group:guests"], repositories: ["lib/**"], allow: [pull]}`
	developersPush = `{who: ["group:developers"], repositories: ["lib/**"], allow: [pull, push]}`
	auditorsAudit  = `{who: ["group:auditors"], repositories: ["**"], allow: [audit]}`
)

func (n *node) applyRules(t *testing.T, more string, rules ...string) (warnings string) {
	t.Helper()
	text := "rules: [" + strings.Join(rules, ", ") + "]\n" + more
	_, result, err := trustDocument(n).Apply(t.Context(), []byte(text), settings.ApplyOptions{Actor: "test"})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(result.Warnings, "\n")
}

func (n *node) setGroups(t *testing.T, name string, groups ...string) {
	t.Helper()
	if _, err := n.OperatorManager().SetGroups(t.Context(), name, groups); err != nil {
		t.Fatal(err)
	}
}

func TestWarningsOfHiddenRules(t *testing.T) {
	n := house(t)
	n.apply(t, "{}") // so that no warning names the kept fields
	n.setGroups(t, "ann", "guests", "developers", "auditors")
	rule := func(who, repositories, allow string) string {
		return `{who: ["` + who + `"], repositories: ["` + repositories + `"], allow: [` + allow + `]}`
	}
	for name, row := range map[string]struct {
		rules         []string
		apply, status string // what the warnings contain; "" for none
	}{
		"two groups":         {[]string{guestsPull, developersPush}, "rules[0]: shadows rules[1]: an account that matches both does not get push", "rules[0] of the access policy shadows rules[1]"},
		"auditors first":     {[]string{auditorsAudit, developersPush}, "does not get pull,push", "do not get pull,push"},
		"auditors last":      {[]string{rule("group:developers", "**", "pull"), auditorsAudit}, "does not get audit", "do not get audit"},
		"auditors and all":   {[]string{auditorsAudit, rule("*", "base/**", "pull")}, "does not get pull", "do not get pull"},
		"a group and a name": {[]string{guestsPull, rule("ann", "lib/**", "pull, push")}, "shadows rules[1]", "shadows rules[1]"},
		"all, in a folder":   {[]string{rule("*", "lib/base/**", "pull"), developersPush}, "shadows rules[1]", "shadows rules[1]"},
		"no common member":   {[]string{rule("group:others", "lib/**", "pull"), developersPush}, "shadows rules[1]", ""},
		"dealt with before":  {[]string{rule("ann", "lib/**", "pull, push"), guestsPull, developersPush}, "rules[1]: shadows rules[2]", ""},

		"the wider grant first":   {[]string{developersPush, guestsPull}, "", ""},
		"auditors after a folder": {[]string{developersPush, auditorsAudit}, "", ""},
		"other folders":           {[]string{guestsPull, rule("group:developers", "app/**", "pull, push")}, "", ""},
		"a denial":                {[]string{rule("group:guests", "lib/**", ""), developersPush}, "", ""},
		"an exception by name":    {[]string{rule("ann", "lib/**", "pull"), developersPush}, "", ""},
		"an exception by folder":  {[]string{rule("group:developers", "lib/base/**", "pull"), developersPush}, "", ""},
		"an exception from all":   {[]string{guestsPull, rule("*", "lib/**", "pull, push")}, "", ""},
	} {
		applied := n.applyRules(t, "", row.rules...)
		for got, want := range map[string]string{"apply: " + applied: row.apply, "status: " + strings.Join(n.Notes(), "\n"): row.status} {
			if (want == "" && !strings.HasSuffix(got, ": ")) || !strings.Contains(got, want) {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
		}
	}
}

func TestRulesAddUpOnlyOnRequest(t *testing.T) {
	n := house(t)
	n.setGroups(t, "ann", "guests", "developers", "auditors")
	n.setGroups(t, "bob", "developers")
	ann, bob := basic("ann", annPassword), basic("bob", bobPassword)
	rules := []string{auditorsAudit, guestsPull, developersPush, `{who: ["group:guests"], repositories: ["lib/secret"], allow: []}`}
	n.applyRules(t, "", rules[:3]...)
	wantErr(t, "the first match", n.may(ann, "lib/a", auth.Pull), oci.ErrDenied)

	if got := n.applyRules(t, "addUpRules: true", rules...); !strings.Contains(got, "widen access") || strings.Contains(got, "hides") || len(n.Notes()) > 0 {
		t.Errorf("warnings %q, and the status %q", got, n.Notes())
	}
	wantErr(t, "a push", n.may(ann, "lib/a", auth.Push), nil)
	wantErr(t, "the role", n.may(ann, "", auth.Audit), nil)
	wantErr(t, "what no rule allows", n.may(ann, "lib/a", auth.Delete), oci.ErrDenied)
	wantErr(t, "a denial after the grants", n.may(ann, "lib/secret", auth.Pull), oci.ErrDenied)
	wantErr(t, "a denial of others", n.may(bob, "lib/secret", auth.Push), nil)
	for repo, want := range map[string][2]int{"lib/a": {2, 3}, "lib/secret": {4, 4}} {
		check, err := n.OperatorManager().CheckAccess("ann", repo)
		if err != nil || check.Actions[0].Rule != want[0] || check.Actions[1].Rule != want[1] {
			t.Errorf("the rules for pull and push in %s: %+v, %v", repo, check.Actions, err)
		}
	}
	text, _, err := trustDocument(n).Export()
	if err != nil || !strings.Contains(string(text), "addUpRules: true") {
		t.Errorf("the export: %s, %v", text, err)
	}

	if got := n.applyRules(t, "addUpRules: false", developersPush, guestsPull); !strings.Contains(got, "without addUpRules") {
		t.Errorf("turning the option off: %q", got)
	}
}
