package auth_test

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestLastUseCostsOneWriteADay(t *testing.T) {
	n := house(t)
	other := newNode(t, n.agreed, n.clock, nil)
	wantDay := func(at *node, name, want string) {
		t.Helper()
		all, err := at.Accounts()
		wantErr(t, "list", err, nil)
		for _, acc := range all {
			if got := acc.LastUsed.Format(time.DateOnly); acc.Name == name && got != want {
				t.Errorf("%s was last used on %s, want %s", name, got, want)
			}
		}
	}
	const never = "0001-01-01"
	token := n.token(t, "ann", annPassword, "repository:shared/a:pull")
	wantErr(t, "a wrong password", n.may(basic("bob", annPassword), "shared/a", auth.Pull), oci.ErrUnauthorized)
	_, err := n.OperatorManager().CheckAccess("bob", "shared/a")
	wantErr(t, "the access check", err, nil)
	wantDay(n, "ann", "2026-03-04")
	wantDay(other, "ann", never)

	n.fail(oci.ErrUnavailable)
	wantErr(t, "a request without a quorum", n.may(bearer(token), "shared/a", auth.Pull), nil)
	wantErr(t, "saving without a quorum", n.SaveLastUse(ctxOf(t)), oci.ErrUnavailable)
	n.fail(nil)
	wantErr(t, "saving", n.SaveLastUse(ctxOf(t)), nil)
	wantDay(other, "ann", "2026-03-04")
	wantDay(other, "bob", never)

	version, syncs := n.Version(), n.syncs.Load()+other.syncs.Load()
	for _, at := range []*node{n, other} {
		wantErr(t, "the token afterwards", at.may(bearer(token), "shared/a", auth.Pull), nil)
		wantErr(t, "saving again", at.SaveLastUse(ctxOf(t)), nil)
	}
	if n.Version() != version || n.syncs.Load()+other.syncs.Load() != syncs {
		t.Error("a second use on the same day contacted the mesh")
	}

	wrongClock := newNode(t, n.agreed, newClock(n.clock.now().AddDate(5, 0, 0)), nil)
	n.clock.pass(24 * time.Hour)
	for _, at := range []*node{wrongClock, other} {
		wantErr(t, "a later use", at.may(basic("ann", annPassword), "shared/a", auth.Pull), nil)
		wantErr(t, "saving it", at.SaveLastUse(ctxOf(t)), nil)
	}
	wantDay(n, "ann", "2026-03-05")

	_, err = n.RemoveAccount(ctxOf(t), "test", "ann", false)
	wantErr(t, "remove", err, nil)
	wantErr(t, "saving after the removal", n.SaveLastUse(ctxOf(t)), nil)
	_, _, err = n.AddUser(ctxOf(t), "test", "ann", annPassword, false)
	wantErr(t, "add", err, nil)
	wantDay(n, "ann", never)
}

func TestNewAccountInheritsNoLastUse(t *testing.T) {
	n := house(t)
	other := newNode(t, n.agreed, n.clock, nil)
	add := func() { wantErr(t, "add", addRobotAs(t, n.OperatorManager(), "ci"), nil) }
	declare := func() { n.mustApplyWithTeams(t, "robots: [{name: ci, secret: "+teamRobotSecret+"}]") }
	wantUsed := func(what string, want bool) {
		t.Helper()
		all, err := other.Accounts()
		if i := slices.IndexFunc(all, func(acc admin.Account) bool { return acc.Name == "ci" }); err != nil || i < 0 || all[i].LastUsed.IsZero() == want {
			t.Errorf("%s: %+v, %v", what, all, err)
		}
	}
	add()
	for _, addAgain := range []func(){add, declare} {
		for _, isSaved := range []bool{false, true} {
			wantErr(t, "a use", other.may(basic("ci", teamRobotSecret), "private", auth.Delete), oci.ErrDenied)
			if isSaved {
				wantErr(t, "saving", other.SaveLastUse(ctxOf(t)), nil)
				_, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{})
				wantErr(t, "a rotation", err, nil)
			}
			wantUsed("the predecessor", true)
			_, err := n.RemoveAccount(ctxOf(t), "test", "ci", false)
			wantErr(t, "remove", err, nil)
			addAgain()
			wantUsed("the successor", false)
			wantErr(t, "saving afterwards", other.SaveLastUse(ctxOf(t)), nil)
			wantUsed("the successor after saving", false)
		}
	}
}
