package auth_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// wantWarnings fails unless there is one warning for each entry of want, which contains that entry.
func wantWarnings(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, strings.Contains) {
		t.Errorf("%s warns %q, want %q", what, got, want)
	}
}

// reviewRemoval returns the review of a plan in which root removes the named accounts. It commits nothing.
func (n *node) reviewRemoval(t *testing.T, names ...string) ([]string, error) {
	result, err := settings.Update(oci.WithDryRun(t.Context(), true), n.replica, "root", func(p *settings.Plan) error {
		for _, name := range names {
			p.Stage(settings.Change{Key: "auth/account/" + name})
		}
		return n.VerifyAccountChanges(p)
	})
	return result.Warnings, err
}

func TestDocumentMustNotOpenTheMesh(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	warnings, err := n.reviewRemoval(t)
	wantErr(t, "a mesh that is open already", err, nil)
	wantWarnings(t, "a mesh that is open already", warnings)

	n.put("auth/account/ann", "from a newer version")
	warnings, err = n.reviewRemoval(t)
	wantErr(t, "a mesh that had no administrator before", err, nil)
	wantWarnings(t, "a mesh that had no administrator before", warnings, "no account is an administrator")

	wantErr(t, "removing its last account", errorOf(n.reviewRemoval(t, "ann")), oci.ErrConflict)
}

func TestDocumentNamesWhatARemovalLeavesBehind(t *testing.T) {
	n := house(t)
	n.mustApplyWithTeams(t, `
accounts: [{name: root, admin: true}, {name: ann, admin: true}, {name: bob, groups: [temps]}]
teams: [{name: shop, admins: [bob]}]
rules: [{who: ["group:temps"], repositories: [hr], allow: []}, {who: [ann, rooted], repositories: [x], allow: [pull]}, {who: ["*"], repositories: ["**"], allow: [pull]}]`)
	n.putRemoval("root", `"certificate":true`)
	n.block(t, "bob")

	for name, want := range map[string][]string{
		"nobody": nil,
		"root":   {"removes the user root", "removes root, the account that applies it"},
		"ann":    {"removes the user ann", "a rule still names the removed account ann"},
		"bob":    {"removes the user bob", "the team shop names bob"},
	} {
		warnings, err := n.reviewRemoval(t, name)

		wantErr(t, "removing "+name, err, nil)
		wantWarnings(t, "removing "+name, warnings, want...)
	}
}

func TestWarningsOfARemoval(t *testing.T) {
	var actor string
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) {
		cfg.Settings = actorLog{cfg.Settings, &actor}
		cfg.ListUnconfirmed = func(context.Context) []string { return []string{"far"} }
	})
	operator := n.OperatorManager()
	remove := func(name string, want ...string) {
		t.Helper()
		done, err := operator.Remove(t.Context(), name, true)
		if err != nil || !done.Everywhere || !slices.Equal(done.Unconfirmed, []string{"far"}) || actor != auth.OperatorName {
			t.Errorf("removing %s: got %+v, %v by %q; want it applied by the operator, with one unconfirmed member", name, done, err, actor)
		}
		wantWarnings(t, "removing "+name, done.Warnings, want...)
	}

	if done, err := operator.Remove(t.Context(), "an", true); !errors.Is(err, oci.ErrNotFound) || len(done.Unconfirmed) > 0 {
		t.Errorf("removing an unknown account: got %+v, %v; want only %v", done, err, oci.ErrNotFound)
	}
	remove("bob")
	remove("root", "no account is an administrator")

	n.put("auth/account/joe", `{"kind":"sso"}`)
	remove("joe") // there is no provider that could create it again
	remove("ann")

	wantErr(t, "the first account", addRobotAs(t, operator, "ci"), nil)
	remove("ci")
}

func TestRemovalBesideLoginAdminsDoesNotWarn(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.logIn(nil)
		_, _, err := m.first.AddUser(t.Context(), "test", "root", rootPassword, true)
		wantErr(t, "add", err, nil)

		done := mustSucceed(m.first.OperatorManager().Remove(t.Context(), "root", false))

		wantWarnings(t, "removing the only local administrator", done.Warnings)
	})
}

func TestRemovalOfATeamsRobotRevealsNoOtherAccount(t *testing.T) {
	n, ann := houseWithShop(t)
	_, _, err := n.AddUser(t.Context(), "shop+ci", "joe", bobPassword, false)
	wantErr(t, "add", err, nil)

	if done, err := ann.Remove(t.Context(), "shop+ci", false); err != nil || len(done.Handover.Accounts) > 0 {
		t.Errorf("the team's administrator got %+v, %v; want no accounts", done.Handover, err)
	}
}

func TestWarningsOfABlock(t *testing.T) {
	open := newNode(t, newAgreed(), morning(), nil)
	wantWarnings(t, "a block in an open mesh", open.block(t, "eve").Warnings, "no names to block")

	n := house(t)
	wantWarnings(t, "a subject of the token server", n.block(t, "token:eve").Warnings)
	wantWarnings(t, "the beginning of a name", n.block(t, "an").Warnings, "knows no account an;")

	done := mustSucceed(n.OperatorManager().Block(t.Context(), admin.NewBlockedName{Name: "root", Last: true}, false))
	wantWarnings(t, "the last administrator", done.Warnings, "root is the last administrator")
}
