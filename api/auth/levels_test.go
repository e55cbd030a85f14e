package auth_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
)

func TestReleasedNodesCanReadEveryRecordBelowLevel7(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.FeatureLevel = func() uint32 { return 6 } })
	furnish(t, n)
	ctx := ctxOf(t)
	apply := func(text string) error { _, err := n.applyWithTeams(t, text); return err }
	ann, _ := n.Identify(basic("ann", annPassword))
	_, _, promoteErr := n.SetAdmin(ctx, "test", "bob", true)
	for i, err := range []error{
		promoteErr,
		addRobotAs(t, n.OperatorManager(), "ci"),
		errorOf(n.Rotate(ctx, "test", "ci", admin.NewSecret{})),
		apply("robots: [{name: ci, expires: 2030-01-01}]"),
		errorOf(n.EndOldSecrets(ctx, "test", "ci")),
		errorOf(n.SetGroups(ctx, "test", "ci", nil)),
		errorOf(n.ChangePassword(basic("ann", annPassword), ann, admin.PasswordChange{Old: annPassword, New: "another password"})),
		n.SaveLastUse(ctx),
		apply(`{teams: [], rules: [{who: [joe@example.org, "*"], repositories: ["**"], allow: [pull, admin]}]}`),
	} {
		if err != nil {
			t.Errorf("change %d: %v", i, err)
		}
	}
	_, revision, _ := n.Document()
	for i, err := range []error{
		addRobotAs(t, n.OperatorManager(), "joe@example.org"),
		addRobotAs(t, n.OperatorManager(), "shop+ci"),
		errorOf(n.Rotate(ctx, "test", "ci", admin.NewSecret{KeepOld: time.Hour})),
		errorOf(n.SetGroups(ctx, "test", "ci", []string{"g"})),
		errorOf(n.PutTeam(ctx, "test", admin.TeamEntry{Name: "shop"})),
		errorOf(n.Apply(ctx, "test", auth.Document{Rules: []auth.Rule{auth.Rule(teamRule("group:g", "x", "pull"))}}, revision)),
		apply("teams: [{name: shop}]"),
		apply("robots: [{name: ci, groups: [g]}]"),
		apply("robots: [{name: a@b, secret: " + teamRobotSecret + "}]"),
		apply(`rules: [{who: ["group:g"], repositories: [x], allow: [pull]}]`),
		apply(`rules: [{who: ["team:a"], repositories: [x], allow: [pull]}]`),
		apply(`rules: [{who: ["ci-*"], repositories: [x], allow: [pull]}]`),
		apply(`rules: [{who: [ci], repositories: ["**"], allow: [audit]}]`),
	} {
		if err == nil || !strings.Contains(err.Error(), "only once all members run version 0.3.0") {
			t.Errorf("new form %d: %v", i, err)
		}
	}
	releasedForm := regexp.MustCompile(`^auth/(` +
		`account/[a-z]+ \{"kind":"(user|robot)",("admin":true,)?"hash":"\$2a\$04\$[./\w]{53}","made":"[^"]+"(,"expires":"[^"]+")?\}|` +
		`roster "[a-z]+"|` +
		`policy \{"rules":\[\{"who":\["joe@example.org","\*"\],"repositories":\["\*\*"\],"allow":\["pull","admin"\]\}\]\})$`)
	for _, record := range n.list("") {
		if strings.HasPrefix(record.Key, "account-author/") { // released nodes never list this prefix
			continue
		}
		if text := record.Key + " " + string(record.Value); !releasedForm.MatchString(text) {
			t.Errorf("a released node cannot read %s", text)
		}
	}
}
