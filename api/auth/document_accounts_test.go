package auth_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// wantErrText fails unless the message of err contains want. If want is empty, err must be nil.
func wantErrText(t *testing.T, what string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got %v, want the error %q", what, err, want)
	}
}

func (n *node) findAccount(t *testing.T, name string) admin.Account {
	t.Helper()
	accounts := mustSucceed(n.Accounts())
	i := slices.IndexFunc(accounts, func(acc admin.Account) bool { return acc.Name == name })
	if i < 0 {
		t.Fatalf("the accounts are %+v, want %s among them", accounts, name)
	}
	return accounts[i]
}

func TestEachFieldOfAnAccountEntryIsChecked(t *testing.T) {
	const invalidDate = "is not a date"
	for robot, want := range map[*admin.RobotEntry]string{
		{}:                                                     "the name is missing",
		{Name: "ci", Secret: teamRobotSecret}:                  "",
		{Name: "ci", Secret: annPassword}:                      "a robot's secret must have",
		{Name: "ci", Expires: "2030-01-31"}:                    "",
		{Name: "ci", Expires: "2030-01-32"}:                    invalidDate,
		{Name: "ci", Expires: "0001-01-01"}:                    invalidDate, // the zero time would mean never
		{Name: "ci", Expires: "1970-01-01"}:                    invalidDate,
		{Name: "ci", Expires: "1970-01-01T00:00:01Z"}:          "",
		{Name: "ci", Expires: "9999-12-31T23:59:59Z"}:          "",
		{Name: "ci", Expires: "9999-12-31T23:59:59-01:00"}:     invalidDate,
		{Name: "ci", Expires: "soon", Secret: teamRobotSecret}: invalidDate,
	} {
		err := auth.CheckAccountEntries(new(settings.Source), nil, []admin.RobotEntry{*robot})
		wantErrText(t, fmt.Sprintf("the robot %+v", *robot), err, want)
	}

	for password, want := range map[string]string{"12345678": "", "1234567": "a password must have"} {
		err := auth.CheckAccountEntries(new(settings.Source), []admin.UserEntry{{Name: "ann", Password: password}}, nil)
		wantErrText(t, "a user with the password "+password, err, want)
	}
}

func TestWhichChangesOfADocumentEndTheTokensOfAnAccount(t *testing.T) {
	const newSecret = teamRobotSecret + "2"
	for name, row := range map[string]struct {
		fields                            string
		isChange, endsTokens, isNewSecret bool
	}{
		"nothing":               {fields: "groups: [a, b], expires: 2030-01-31"},
		"other spellings":       {fields: "groups: [b, a, b], expires: '2030-01-31T01:00:00+01:00'"},
		"the same secret":       {fields: "groups: [a, b], expires: 2030-01-31, secret: " + teamRobotSecret},
		"fewer groups":          {fields: "groups: [a], expires: 2030-01-31", isChange: true},
		"no groups":             {fields: "expires: 2030-01-31", isChange: true},
		"the groups and role":   {fields: "groups: [a], expires: 2030-01-31, admin: true", isChange: true, endsTokens: true},
		"the groups and expiry": {fields: "groups: [a], expires: 2030-01-30", isChange: true, endsTokens: true},
		"a longer secret":       {fields: "groups: [a, b], expires: 2030-01-31, secret: " + newSecret, isChange: true, endsTokens: true, isNewSecret: true},
	} {
		t.Run(name, func(t *testing.T) {
			n := house(t)
			n.mustApplyWithTeams(t, "robots: [{name: ci, groups: [a, b], expires: 2030-01-31, secret: "+teamRobotSecret+"}]")
			refreshToken := n.offline(t, "ci", teamRobotSecret, "").Refresh
			secret := teamRobotSecret
			made := n.clock.now()
			version := n.Version()
			n.clock.pass(time.Minute)

			changes := n.mustApplyWithTeams(t, "robots: [{name: ci, "+row.fields+"}]")

			if (changes != "") != row.isChange || (n.Version() != version) != row.isChange {
				t.Errorf("the document reports %q, and writes: %t; want a change: %t", changes, n.Version() != version, row.isChange)
			}
			_, err := n.post(t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {refreshToken}})
			if (err != nil) != row.endsTokens {
				t.Errorf("an earlier token gets %v, want a refusal: %t", err, row.endsTokens)
			}

			if row.isNewSecret {
				wantErr(t, "the old secret", errorOf(n.Identify(basic("ci", secret))), oci.ErrUnauthorized)
				secret = newSecret
				made = n.clock.now()
			}
			wantErr(t, "the current secret", errorOf(n.Identify(basic("ci", secret))), nil)
			if got := n.findAccount(t, "ci").Made; !got.Equal(made) {
				t.Errorf("the secret dates from %v, want %v", got, made)
			}
		})
	}
}

func TestWarningsOfAnAccountEntry(t *testing.T) {
	n := house(t)
	n.apply(t, "{}") // clearing or keeping the policy has warnings of its own
	for _, step := range []struct{ entry, want string }{
		{"name: operator", "the mesh records its own changes as operator, so the history and the logs call this account account:operator"},
		{"name: operator, groups: [a]", ""},
		{"name: operator, expires: '2026-03-04T08:00:01Z'", ""},
		{"name: operator, expires: '2026-03-04T08:00:00Z'", "the robot operator expired at 2026-03-04T08:00:00Z, and cannot log in"},
		{"name: operator", "this removes a protection: the robot operator no longer expires, because the document omits its expires"},
	} {
		got := n.applyRules(t, "robots: [{"+step.entry+", secret: "+teamRobotSecret+"}]")

		if got != step.want {
			t.Errorf("the robot {%s} gets the warnings %q, want %q", step.entry, got, step.want)
		}
	}
}

func TestDocumentTakesOverNoOtherAccount(t *testing.T) {
	n := house(t)
	n.put("auth/account/new", `{"kind":"robot","fromTheFuture":1}`)
	mustSucceed(n.Add(t.Context(), "test", admin.NewAccount{Name: "joe", Kind: admin.UserAccount, Password: teamRobotSecret}))
	version := n.Version()

	for text, want := range map[string]string{
		"robots: []": "",
		"robots: [{name: new, secret: " + teamRobotSecret + "}]": "cannot read the account new",
		"robots: [{name: joe, secret: " + teamRobotSecret + "}]": "joe is the name of a user",
		"accounts: [{name: ann}]":                                "accounts: the document leaves no administrator",
	} {
		wantErrText(t, text, errorOf(n.applyWithTeams(t, text)), want)
	}

	if n.Version() != version {
		t.Error("one of the documents has changed the settings, want no change")
	}
}

func TestTrustEntryGivesASecretOnlyToANewRobotWithoutOne(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		trust := strings.Replace(m.trust("refs/heads/main"), "robot: ci", "robot: till", 1)

		user := "accounts: [{name: root, admin: true}, {name: till}]\n" + trust
		_, _, err := trustDocument(m.leader).Apply(t.Context(), []byte(user), settings.ApplyOptions{})
		wantErrText(t, "a user without a password", err, "the user till is new, so it needs")

		for _, fields := range []string{"secret: " + teamRobotSecret, "groups: [a]"} {
			m.apply("robots: [{name: till, " + fields + "}]\n" + trust)
			wantErr(t, "the secret of the robot after "+fields, errorOf(m.leader.Identify(basic("till", teamRobotSecret))), nil)
		}
	})
}

func TestCancelledDocumentHashesNoPassword(t *testing.T) {
	n := house(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	err := n.PutUserEntry(ctx, settings.NewPlan(n.replica), admin.UserEntry{Name: "joe", Password: annPassword})

	if !errors.Is(err, context.Canceled) {
		t.Errorf("staging a user after a cancellation returns %v, want %v", err, context.Canceled)
	}
}

func TestRemovingAMissingUserEntryFails(t *testing.T) {
	n := house(t)

	err := n.DeleteUserEntry(t.Context(), settings.NewPlan(n.replica), admin.UserEntry{Name: "an"})

	wantErr(t, "removing the entry of a missing user", err, oci.ErrNotFound)
}

func TestRobotEntryCannotHaveTheNameOfAUserEntry(t *testing.T) {
	users := []admin.UserEntry{{Name: "ann"}, {Name: "joe"}}

	for name, want := range map[string]string{"jo": "", "ann": "robots[1]: ann is also in accounts", "joe": "robots[1]: joe is also in accounts"} {
		err := auth.CheckAccountEntries(new(settings.Source), users, []admin.RobotEntry{{Name: "ci"}, {Name: name}})
		wantErrText(t, "a robot called "+name, err, want)
	}
}

func TestDocumentReportsEachFieldOfAnAccount(t *testing.T) {
	n := house(t)

	for _, step := range []struct{ fields, want string }{
		{"secret: " + teamRobotSecret, "+ robot: ci, with a new secret\n"},
		{"admin: true", "+ robot: ci, administrator\n"},
		{"groups: [a]", "+ robot: ci, groups [a]\n"},
		{"expires: 2030-01-31", "+ robot: ci, expires 2030-01-31T00:00:00Z\n"},
	} {
		if got := n.mustApplyWithTeams(t, "robots: [{name: ci, "+step.fields+"}]"); !strings.Contains(got, step.want) {
			t.Errorf("a robot with %s is reported as %q, want %q", step.fields, got, step.want)
		}
	}
}

func TestDocumentTellsTheSecretsOfTwoRobotsApart(t *testing.T) {
	const otherSecret = teamRobotSecret + "2"
	const document = "robots: [{name: a, secret: %s}, {name: b, secret: %s}]"
	n := house(t)
	n.mustApplyWithTeams(t, fmt.Sprintf(document, teamRobotSecret, otherSecret)) // both get the same revision

	n.mustApplyWithTeams(t, fmt.Sprintf(document, teamRobotSecret, teamRobotSecret))

	wantErr(t, "the new secret of b", errorOf(n.Identify(basic("b", teamRobotSecret))), nil)
	wantErr(t, "the old secret of b", errorOf(n.Identify(basic("b", otherSecret))), oci.ErrUnauthorized)
}

func TestDocumentNoticesAGroupThatIsSplitInTwo(t *testing.T) {
	n := house(t)
	n.mustApplyWithTeams(t, "robots: [{name: ci, secret: "+teamRobotSecret+"}]")

	for _, groups := range []string{`["a, b"]`, "[a, b]", `["a b"]`, "[a, b]"} {
		version := n.Version()
		n.mustApplyWithTeams(t, "robots: [{name: ci, groups: "+groups+"}]")

		if n.Version() == version {
			t.Errorf("a change of the groups to %s writes nothing, want it stored", groups)
		}
	}
}
