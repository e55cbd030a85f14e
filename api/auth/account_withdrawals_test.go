package auth_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestRevokingAllPasswordsNeedsAnAccountOfTheProvider(t *testing.T) {
	n := house(t)
	for name, want := range map[string]*oci.Error{"an": oci.ErrNotFound, "ann": oci.ErrUnsupported} {
		wantErr(t, "revoking the passwords of "+name, errorOf(n.RevokeAllPasswords(t.Context(), "test", name)), want)
	}
}

func TestEachRevocationOfAllPasswordsEndsTheSessions(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		for range 2 {
			session := m.logIn(nil)
			password := m.issue(session, "laptop")

			mustSucceed(m.first.RevokeAllPasswords(t.Context(), "test", ssoAnn))

			m.second.wantSession(t, session, false)
			wantErr(t, "the password", m.second.may(basic(ssoAnn, password), "team-a/app", auth.Pull), oci.ErrUnauthorized)
		}
	})
}

func TestWhoMayWithdrawAccess(t *testing.T) {
	n, ann := houseWithShop(t)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	n.apply(t, `rules: [{who: [bob], repositories: ["**"], allow: [audit]}]`)
	n.block(t, "eve")
	auditor := n.managerOf(t, "bob", bobPassword)

	for who, m := range map[string]auth.Manager{"an auditor": auditor, "a team's administrator": ann} {
		wantErr(t, "a block by "+who, errorOf(m.Block(t.Context(), admin.NewBlockedName{Name: "ci"}, false)), oci.ErrDenied)
		wantErr(t, "an unblock by "+who, errorOf(m.Unblock(t.Context(), "eve")), oci.ErrDenied)
		wantErr(t, "the end of old secrets by "+who, errorOf(m.EndOldSecrets(t.Context(), "ci")), oci.ErrDenied)
	}
	for name, want := range map[string]*oci.Error{"shop+ci": nil, "shop+c": oci.ErrNotFound, "shopping+ci": oci.ErrDenied} {
		wantErr(t, "ending the old secrets of "+name, errorOf(ann.EndOldSecrets(t.Context(), name)), want)
	}

	n.put("auth/account/shop+ci", "from a newer version")
	wantErr(t, "ending the old secrets of an unreadable robot", errorOf(ann.EndOldSecrets(t.Context(), "shop+ci")), oci.ErrNotFound)
}

func TestWithdrawalsNameTheirActor(t *testing.T) {
	var actor string
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
	root := n.managerOf(t, "root", rootPassword)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	n.rotateCI(t, time.Hour)
	n.put("auth/account/joe", `{"kind":"`+string(admin.SSOAccount)+`"}`)
	check := func(what string, everywhere bool) {
		t.Helper()
		if !everywhere || actor != "root" {
			t.Errorf("%s is by %q, and applied everywhere: %t; want root, and true", what, actor, everywhere)
		}
		actor = ""
	}

	check("the end of old secrets", mustSucceed(root.EndOldSecrets(t.Context(), "ci")).Everywhere)
	check("a block", mustSucceed(root.Block(t.Context(), admin.NewBlockedName{Name: "bob"}, false)).Everywhere)
	check("an unblock", mustSucceed(root.Unblock(t.Context(), "bob")).Everywhere)
	check("the revocation of all passwords", mustSucceed(n.RevokeAllPasswords(t.Context(), "root", "joe")))
}

func TestEndingOldSecretsKeepsIssuedPasswords(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")

		mustSucceed(m.first.EndOldSecrets(t.Context(), "test", ssoAnn))

		m.wantPush("the issued password", password, nil)
	})
}

func TestNewRoleEndsTheTokensOfAnOldSecret(t *testing.T) {
	n := house(t)
	wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
	old := n.rotateCI(t, 0)
	n.rotateCI(t, time.Hour)

	_, _, err := n.SetAdmin(t.Context(), "test", "ci", true)

	wantErr(t, "the promotion", err, nil)
	wantErr(t, "the old secret", errorOf(n.Identify(basic("ci", old.secret))), nil)
	wantErr(t, "its token", errorOf(n.post(t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {old.refreshToken}})), oci.ErrUnauthorized)
}

func TestBlockIsStoredOnceAndNeverInADryRun(t *testing.T) {
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) {
		cfg.ListUnconfirmed = func(context.Context) []string { return []string{"far"} }
	})
	operator := n.OperatorManager()
	version := n.Version()

	dry, err := operator.Block(t.Context(), admin.NewBlockedName{Name: "root"}, true)
	if err != nil || len(dry.Unconfirmed) > 0 || n.Version() != version {
		t.Errorf("a dry run for the last administrator: got %+v, %v; want success without a write or unconfirmed members", dry, err)
	}

	want := admin.BlockedName{Name: "bob", Reason: "has left", By: auth.OperatorName, Since: n.clock.now().UTC()}
	for _, reason := range []string{"has left", "another reason"} {
		done, err := operator.Block(t.Context(), admin.NewBlockedName{Name: "Bob", Reason: reason}, false)
		if err != nil || done.Blocked != want || !slices.Equal(done.Unconfirmed, []string{"far"}) || n.Version() != version+1 {
			t.Errorf("a block for %q: got %+v, %v after %d writes; want %+v, one unconfirmed member and one write", reason, done, err, n.Version()-version, want)
		}
		n.clock.pass(time.Hour)
	}
}

func TestRevisionsOfBlocksAndRemovals(t *testing.T) {
	n, _ := houseWithShop(t)
	check := func(what string, n *node, block, withdrawal uint64) {
		t.Helper()
		if n.BlockRevision() != block || n.WithdrawalRevision() != withdrawal {
			t.Errorf("%s, the revisions are %d and %d, want %d and %d", what, n.BlockRevision(), n.WithdrawalRevision(), block, withdrawal)
		}
	}
	check("at first", n, 0, 0)

	for _, name := range []string{"yan", "zoe", "eve"} {
		n.block(t, name)
		check("after blocking "+name, n, n.Version(), n.Version())
	}

	blocked := n.Version()
	for _, name := range []string{"shop+ci", "bob", "ann"} {
		mustSucceed(n.RemoveAccount(t.Context(), "test", name, false))
		check("after removing "+name, n, blocked, n.Version())
	}

	unreadable := newNode(t, n.agreed, n.clock, func(cfg *auth.Config) { cfg.Settings = unlistable{cfg.Settings} })
	check("without readable settings", unreadable, 0, 0)
}

// putRemoval stores the record of a removed name in its shard, and returns the shard's key.
func (n *node) putRemoval(name, record string) string {
	key := fmt.Sprint("account-removed/", crc32.ChecksumIEEE([]byte(name))%64)
	n.put(key, fmt.Sprintf(`{%q:{%s}}`, name, record))
	return key
}

func TestWhatUnblockLiftsOfARemoval(t *testing.T) {
	const certificate, htpasswd = `"certificate":true`, `"htpasswd":true`
	for what, row := range map[string]struct {
		name, record string
		want         *oci.Error
	}{
		"a certificate":              {"eve", certificate, nil},
		"a line of htpasswd":         {"eve", htpasswd, nil},
		"both":                       {"eve", certificate + "," + htpasswd, nil},
		"only a former owner":        {"eve", `"owner":{"subject":"1"}`, oci.ErrNotFound},
		"a user who was added again": {"ann", certificate + "," + htpasswd, oci.ErrNotFound},
		"a line beside an account of the provider": {"joe", htpasswd, nil},
		"a certificate beside such an account":     {"joe", certificate, oci.ErrNotFound},
	} {
		n := house(t)
		n.put("auth/account/joe", `{"kind":"`+string(admin.SSOAccount)+`"}`)
		shard := n.putRemoval(row.name, row.record)

		wantErr(t, what, errorOf(n.OperatorManager().Unblock(t.Context(), row.name)), row.want)

		if left := n.list(shard); (len(left) == 0) != (row.want == nil) {
			t.Errorf("%s: %d records are left, want none only after a success", what, len(left))
		}
	}

	n := house(t)
	n.block(t, "eve")
	if done, err := n.OperatorManager().Unblock(t.Context(), "eve"); err != nil || len(done.Warnings) > 0 {
		t.Errorf("unblocking a name that was never removed: got %+v, %v; want no warning", done, err)
	}
}

func TestBlockOfARemovedAdministratorFollowsThePerson(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.first.mustApplyWithTeams(t, "teams: [{name: shop, admins: ["+ssoAnn+"]}]")
		m.logIn(nil)
		mustSucceed(m.first.RemoveAccount(t.Context(), "test", ssoAnn, false))

		m.first.block(t, ssoAnn)

		m.refuses(idptest.Claims{"email": "ann.new@example.com"}, "is blocked")
		m.logIn(idptest.Claims{"sub": "12", "email": "ann@example.com.au"})
	})
}

func TestNameOfAnOrdinaryPersonIsNotHeld(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		m.clock.pass(60 * ssoDay)

		m.logIn(idptest.Claims{"sub": "2"})
		m.wantPush("the password of the abandoned account", password, oci.ErrUnauthorized)

		mustSucceed(m.first.RemoveAccount(t.Context(), "test", ssoAnn, false))
		_, err := m.first.OperatorManager().Release(t.Context(), admin.NameRelease{Name: ssoAnn})
		wantErr(t, "releasing the removed name", err, oci.ErrNotFound)
	})
}

func TestWarningOfARefusedSubjectEndsWithItsLogin(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.logIn(nil)
		m.refuses(idptest.Claims{"sub": "2"}, "can release the name")
		m.release(admin.NameRelease{Name: ssoAnn}, 1)

		m.logIn(idptest.Claims{"sub": "2"})

		if warnings := m.second.SSOWarnings(); len(warnings) > 0 {
			t.Errorf("after the refused subject has logged in, the node warns %q, want nothing", warnings)
		}
	})
}

func TestLoginAttemptFromAClockThatIsAhead(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		callback := m.authorize(nil)

		m.clock.pass(-5*time.Minute - 1)
		m.refusesAt(m.second, callback, oci.ErrDenied, "clocks of two nodes differ")

		m.clock.pass(1)
		if _, err := finishSSO(m.second, callback); err != nil && strings.Contains(err.Error(), "clocks of two nodes differ") {
			t.Errorf("an attempt that is ahead by just the leeway: got %v, want it read", err)
		}
	})
}

func TestLoginCookieMustBeIntact(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		callback := m.authorize(nil)
		cookie := callback.Cookies()[0]
		purpose := fmt.Sprintf("login attempt %q %q", meshID, m.provider.URL)
		text, _, err := gcmSealer("a").Unseal(purpose, mustSucceed(base64.RawURLEncoding.DecodeString(cookie.Value)))
		wantErr(t, "unseal", err, nil)
		seal := func(text string) string {
			return base64.RawURLEncoding.EncodeToString(mustSucceed(gcmSealer("a").Seal(purpose, text)))
		}

		// With the right padding, everything before the stray character decodes.
		for _, value := range []string{
			seal(text) + "!",
			seal(text+" ") + "!",
			seal(text+"  ") + "!",
			seal(strings.TrimSuffix(text, "}") + `,"to":1}`),
		} {
			callback.Header.Set("Cookie", cookie.Name+"="+value)
			m.refusesAt(m.second, callback, oci.ErrDenied, "is invalid")
		}
	})
}

func TestChangesOfTheRole(t *testing.T) {
	mesh, _ := houseWithShop(t)
	var actor string
	n := newNode(t, mesh.agreed, mesh.clock, func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
	_, _, _, err := n.AddRobot(t.Context(), "test", "expired", n.clock.now().Add(time.Hour), true)
	wantErr(t, "add", err, nil)
	n.clock.pass(time.Hour)
	n.put("auth/account/broken", "from a newer version")

	for _, step := range []struct {
		name      string
		isAdmin   bool
		want      *oci.Error
		wantActor string // empty if nothing is written
	}{
		{"an", true, oci.ErrNotFound, ""},
		{"broken", true, oci.ErrNotFound, ""},
		{"shop+ci", true, oci.ErrUnsupported, ""},
		{"shop+ci", false, nil, ""},
		{"root", true, nil, ""},
		{"root", false, oci.ErrConflict, ""},
		{"ann", true, nil, "joe"},
		{"root", false, nil, "joe"},
	} {
		what := fmt.Sprintf("setting admin: %t for %s", step.isAdmin, step.name)
		actor = ""

		changed, everywhere, err := n.SetAdmin(t.Context(), "joe", step.name, step.isAdmin)

		wantErr(t, what, err, step.want)
		if actor != step.wantActor || (err == nil && (!everywhere || changed.Name != step.name || changed.Admin != step.isAdmin)) {
			t.Errorf("%s: got %+v by %q, everywhere: %t; want the actor %q", what, changed, actor, everywhere, step.wantActor)
		}
	}

	mustSucceed(n.RemoveAccount(t.Context(), "test", "ann", false))
	_, _, err = n.SetAdmin(t.Context(), "test", "bob", true)
	wantErr(t, "a promotion in a mesh without an administrator", err, nil)
}

func TestOwnRevocationOfAPassword(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		password := m.issue(session, "laptop")
		var actor string
		n := newNode(t, m.store, m.clock, func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })

		wantErr(t, "a shorter label", errorOf(n.RevokePassword(t.Context(), m.principalOf(session), "lap")), oci.ErrNotFound)
		m.wantPush("after that mistake", password, nil)

		wantErr(t, "the label", errorOf(n.RevokePassword(t.Context(), m.principalOf(session), "laptop")), nil)
		if actor != ssoAnn {
			t.Errorf("the revocation was made by %q, want %s", actor, ssoAnn)
		}
	})
}
