package auth_test

import (
	"net/url"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// robotLogin is a secret of the robot ci, with a refresh token that was made from it.
type robotLogin struct{ secret, refreshToken string }

func (n *node) rotateCI(t *testing.T, keepOld time.Duration) robotLogin {
	t.Helper()
	made, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{KeepOld: keepOld})
	if err != nil {
		t.Fatal(err)
	}
	return robotLogin{made.Secret, n.offline(t, "ci", made.Secret, "").Refresh}
}

func (n *node) wantCILogin(t *testing.T, what string, login robotLogin, want *oci.Error) {
	t.Helper()
	_, err := n.Identify(basic("ci", login.secret))
	wantErr(t, what, err, want)
	_, err = n.post(t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {login.refreshToken}})
	wantErr(t, what+", its token", err, want)
}

func TestRotationWithTwoValidSecrets(t *testing.T) {
	n := house(t)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	first := n.rotateCI(t, 0)
	second := n.rotateCI(t, 24*time.Hour)
	restarted := newNode(t, n.agreed, n.clock, nil)
	late := robotLogin{first.secret, restarted.offline(t, "ci", first.secret, "").Refresh}
	n.clock.pass(24*time.Hour - time.Second)
	for _, login := range []robotLogin{first, late, second} {
		n.wantCILogin(t, "before the end", login, nil)
	}
	n.fail(oci.ErrUnavailable) // the old secret ends without a write, so also in a zone that is cut off
	n.clock.pass(time.Second)
	n.wantCILogin(t, "the old secret", first, oci.ErrUnauthorized)
	restarted.wantCILogin(t, "the old secret, first used after the rotation", late, oci.ErrUnauthorized)
	n.wantCILogin(t, "the new secret", second, nil)
	n.fail(nil)

	n.rotateCI(t, time.Hour) // its response is lost
	third := n.rotateCI(t, time.Hour)
	n.wantCILogin(t, "after a repeated rotation", second, nil)
	_, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{KeepOld: time.Hour})
	wantErr(t, "a third old secret", err, oci.ErrConflict)
	if out := n.mustApplyWithTeams(t, "robots: [{name: ci, groups: [g]}]"); out == "" {
		t.Error("the document changed nothing")
	}
	n.wantCILogin(t, "after a document", second, nil)
	_, err = n.EndOldSecrets(ctxOf(t), "test", "ci")
	wantErr(t, "end old secrets", err, nil)
	n.wantCILogin(t, "ended early", second, oci.ErrUnauthorized)
	n.wantCILogin(t, "the current secret", third, nil)

	fourth := n.rotateCI(t, time.Hour)
	n.rotateCI(t, 0)
	n.wantCILogin(t, "after a plain rotation", third, oci.ErrUnauthorized)
	n.wantCILogin(t, "after a plain rotation", fourth, oci.ErrUnauthorized)
	for _, in := range []admin.NewSecret{{KeepOld: -1}, {KeepOld: 91 * 24 * time.Hour}, {KeepOld: time.Hour, Password: "a user's password"}} {
		_, err = n.Rotate(ctxOf(t), "test", "ci", in)
		wantErr(t, in.KeepOld.String(), err, oci.ErrUnsupported)
	}
}

func TestRotationNeverExtendsOldSecret(t *testing.T) {
	n := house(t)
	start := n.clock.now()
	_, secret, _, err := n.AddRobot(ctxOf(t), "test", "ci", start.Add(time.Hour), false)
	wantErr(t, "add", err, nil)
	made, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{KeepOld: 24 * time.Hour, Forever: true})
	if err != nil || !made.Account.OldSecretExpires.Equal(start.Add(time.Hour)) {
		t.Errorf("%+v, %v", made, err)
	}
	setBack := newNode(t, n.agreed, newClock(time.Unix(1e6, 0)), func(cfg *auth.Config) {
		cfg.LogTime = func() time.Time { return start.Add(2 * time.Hour) }
	})
	_, err = setBack.Identify(basic("ci", secret))
	wantErr(t, "with a clock that was lost", err, oci.ErrUnauthorized)
}

func TestLostClockRevivesNoLoginWithAnOldSecret(t *testing.T) {
	var logTime time.Time
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.LogTime = func() time.Time { return logTime } })
	furnish(t, n)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	_, err := n.Rotate(t.Context(), "test", "ci", admin.NewSecret{KeepOld: time.Hour, Forever: true})
	wantErr(t, "rotate", err, nil)
	p := n.mustIdentify(t, basic("ci", teamRobotSecret))
	end := n.clock.now().Add(time.Hour)

	n.clock.pass(-48 * time.Hour)
	logTime = end.Add(-time.Second)
	wantErr(t, "a pull before the log has reached the secret's end", n.Allow(p, "shared/x", auth.Pull), nil)

	logTime = end
	wantErr(t, "a pull once the log has reached the secret's end", n.Allow(p, "shared/x", auth.Pull), oci.ErrUnauthorized)
}

func TestRenewalOfAnExpiredRobotRevivesNoOldSecret(t *testing.T) {
	n := house(t)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	first := n.rotateCI(t, 0)
	second := n.rotateCI(t, 24*time.Hour)
	n.mustApplyWithTeams(t, `robots: [{name: ci, expires: "2020-01-01"}]`)

	_, err := n.Rotate(t.Context(), "test", "ci", admin.NewSecret{KeepOld: time.Hour, Forever: true})

	wantErr(t, "the renewal", err, nil)
	n.wantCILogin(t, "the secret that an earlier rotation has kept", first, oci.ErrUnauthorized)
	n.wantCILogin(t, "the secret that has expired with the robot", second, oci.ErrUnauthorized)
}

func TestChangingOwnPassword(t *testing.T) {
	n := house(t)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	n.mustApplyWithTeams(t, `{accounts: [{name: root, admin: true}, {name: ann, groups: [g]}], rules: [{who: ["group:g"], repositories: [x], allow: [pull]}]}`)
	token := n.token(t, "ann", annPassword, "repository:x:pull")
	change := func(name, password, old, replacement string) error {
		r := basic(name, password)
		if name == "" {
			r = bearer(token)
		}
		p, err := n.Identify(r)
		if err != nil {
			return err
		}
		everywhere, err := n.ChangePassword(r, p, admin.PasswordChange{Old: old, New: replacement})
		if err == nil && !everywhere {
			t.Error("a change that every node has applied is not reported as such")
		}
		return err
	}
	const next = "ann's next password"
	wantErr(t, "a wrong old password", change("ann", annPassword, rootPassword, next), oci.ErrDenied)
	if got := n.Refusals().Password; got != 1 {
		t.Errorf("a wrong old password counts as %d refusals, want 1", got)
	}
	wantErr(t, "a short password", change("ann", annPassword, annPassword, "short"), oci.ErrUnsupported)
	wantErr(t, "with a token", change("", "", annPassword, next), oci.ErrUnauthorized)
	wantErr(t, "a robot", change("ci", teamRobotSecret, teamRobotSecret, next), oci.ErrDenied)
	wantErr(t, "the change", change("ann", annPassword, annPassword, next), nil)
	wantErr(t, "the old password", n.may(basic("ann", annPassword), "x", auth.Pull), oci.ErrUnauthorized)
	wantErr(t, "the old token", n.may(bearer(token), "x", auth.Pull), oci.ErrUnauthorized)
	wantErr(t, "the new password, with the group", n.may(basic("ann", next), "x", auth.Pull), nil)

	n.meet = func() {
		n.meet = nil
		_, err := n.SetPassword(ctxOf(t), "root", "ann", "reset by root")
		wantErr(t, "the reset", err, nil)
	}
	wantErr(t, "during an administrator's reset", change("ann", next, next, annPassword), oci.ErrConflict)

	n.meet = func() {
		n.meet = nil
		wantErr(t, "the removal", errorOf(n.RemoveAccount(ctxOf(t), "root", "ann", false)), nil)
	}
	wantErr(t, "during the removal of the account", change("ann", "reset by root", "reset by root", next), oci.ErrConflict)
}

func TestRotationKeepsTheRoleAndGroups(t *testing.T) {
	n := house(t)
	n.mustApplyWithTeams(t, "robots: [{name: ci, admin: true, groups: [a], secret: "+teamRobotSecret+"}]")

	made, err := n.Rotate(t.Context(), "test", "ci", admin.NewSecret{})

	if err != nil || made.Account.Name != "ci" || !made.Everywhere {
		t.Errorf("a rotation returns %+v, everywhere: %t, %v; want the account ci, applied everywhere", made.Account, made.Everywhere, err)
	}
	if out := n.mustApplyWithTeams(t, "robots: [{name: ci, admin: true, groups: [a]}]"); out != "" {
		t.Errorf("after a rotation, a document with the same role and groups reports %q, want nothing", out)
	}
}
