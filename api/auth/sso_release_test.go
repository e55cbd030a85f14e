package auth_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestWhoMayReleaseAName(t *testing.T) {
	n, ann := houseWithShop(t)
	n.apply(t, `rules: [{who: [bob], repositories: ["**"], allow: [audit]}]`)

	for who, row := range map[string]struct {
		manager auth.Manager
		want    *oci.Error
	}{
		"an administrator":       {n.managerOf(t, "root", rootPassword), nil},
		"an auditor":             {n.managerOf(t, "bob", bobPassword), oci.ErrDenied},
		"a team's administrator": {ann, oci.ErrDenied},
		"the operator":           {n.OperatorManager(), nil},
	} {
		out, err := row.manager.Release(t.Context(), admin.NameRelease{All: true})

		wantErr(t, "a release by "+who, err, row.want)
		if err == nil && (out.Names == nil || len(out.Names) > 0) {
			t.Errorf("a release by %s returns the names %#v, want an empty list", who, out.Names)
		}
	}
}

func TestWhichNamesAreReleased(t *testing.T) {
	const ann, anna, blocked = "ann@example.com", "ann@example.com.test", "eve@example.com"

	for name, row := range map[string]struct {
		in   admin.NameRelease
		want []string
		err  *oci.Error
	}{
		"one name":            {in: admin.NameRelease{Name: ann}, want: []string{ann}},
		"all":                 {in: admin.NameRelease{All: true}, want: []string{ann, anna}},
		"a blocked name":      {in: admin.NameRelease{Name: blocked}, want: []string{blocked}},
		"the start of a name": {in: admin.NameRelease{Name: "ann"}, err: oci.ErrNotFound},
		"a robot":             {in: admin.NameRelease{Name: "ci"}, err: oci.ErrNotFound},
		"a name and all":      {in: admin.NameRelease{Name: ann, All: true}, err: oci.ErrUnsupported},
		"neither":             {err: oci.ErrUnsupported},
	} {
		simnet.RunRow(t, name, func(t *testing.T) {
			m := newSSOMesh(t)
			var actor string
			n := newNode(t, m.store, m.clock, func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
			for _, name := range []string{ann, anna, blocked} {
				wantErr(t, "the first login of "+name, n.StoreSSOAccount(t, m.provider.URL, idp.Person{Name: name, Subject: name}), nil)
			}
			wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil)
			n.block(t, blocked)
			actor = ""

			out, err := n.OperatorManager().Release(t.Context(), row.in)

			wantErr(t, "the release", err, row.err)
			if !slices.Equal(out.Names, row.want) {
				t.Errorf("the released names are %q, want %q", out.Names, row.want)
			}
			if err == nil && (!out.Everywhere || actor != auth.OperatorName) {
				t.Errorf("the release is by %q, and applied everywhere: %t; want the operator, and true", actor, out.Everywhere)
			}

			mustSucceed(n.OperatorManager().Unblock(t.Context(), blocked))
			for _, name := range []string{ann, anna, blocked} {
				err := n.StoreSSOAccount(t, m.provider.URL, idp.Person{Name: name, Subject: "new " + name})
				if isReleased := slices.Contains(row.want, name); (err == nil) != isReleased {
					t.Errorf("another subject logs in as %s: got %v, want it accepted: %t", name, err, isReleased)
				}
			}
			for _, setting := range m.store.list("account-released/") {
				if strings.Contains(string(setting.Value), "@") {
					t.Errorf("after the logins, %s is %s, want no release left", setting.Key, setting.Value)
				}
			}
		})
	}
}

func TestReleaseOfAnAccountWhoseNameWasRemovedBefore(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.first.mustApplyWithTeams(t, "teams: [{name: shop, admins: ["+ssoAnn+"]}]")
		m.logIn(nil)
		mustSucceed(m.first.RemoveAccount(t.Context(), "test", ssoAnn, false))
		m.logIn(nil)

		m.release(admin.NameRelease{Name: ssoAnn}, 1)

		_, err := finishSSO(m.second, m.authorize(idptest.Claims{"sub": "2"}))
		wantErr(t, "the login of another subject", err, nil)
	})
}
