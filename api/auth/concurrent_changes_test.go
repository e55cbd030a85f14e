package auth_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// requirePreconditions checks every commit of every test: a write without a revision could undo a concurrent change.
// It panics, because some callers only log an error.
func requirePreconditions(changes []settings.Change) {
	replacesKeys := slices.ContainsFunc(changes, func(c settings.Change) bool { return c.Key == "session/revoked" && c.Value == nil })
	for _, c := range changes {
		switch {
		case c.If != nil:
		case replacesKeys: // must win over every concurrent change
		case c.Key == "account-removed/latest": // has no content
		case c.Value == nil && strings.HasPrefix(c.Key, "session/login/"): // an expired login
		case c.Value == nil && strings.HasPrefix(c.Key, "auth/trust/keys/"): // of an issuer that is no longer trusted
		default:
			panic(fmt.Sprintf("the setting %s is written without a precondition", c.Key))
		}
	}
}

// beforeNextCommit runs change after the next request has read the settings, and before it commits.
func (m *agreed) beforeNextCommit(t *testing.T, change func()) {
	m.meet = func() {
		m.meet = nil
		change()
	}
	t.Cleanup(func() {
		if m.meet != nil {
			t.Error("nothing was committed")
		}
	})
}

func TestConcurrentLogoutsEndBothSessions(t *testing.T) {
	n := house(t)
	for range 2 { // the first round creates the list
		anns := n.beginSession(t, "ann", annPassword)
		bobs := n.beginSession(t, "bob", bobPassword)
		n.beforeNextCommit(t, func() { n.logOut(t, bobs) })
		n.logOut(t, anns)
		n.wantSession(t, anns, false)
		n.wantSession(t, bobs, false)
	}
}

func TestConcurrentRotationDoesNotRestoreReplacedKeys(t *testing.T) {
	n := house(t)
	n.token(t, "ann", annPassword)
	n.clock.pass(365 * 24 * time.Hour)
	var replaced uint64
	n.beforeNextCommit(t, func() {
		mustSucceed(n.ReplaceKeys(t.Context(), "test"))
		replaced = n.Version()
	})
	token := n.token(t, "ann", annPassword, "repository:shared/a:pull")
	if n.Version() != replaced {
		t.Error("the rotation has overwritten the new keys")
	}
	wantErr(t, "the new token", n.may(bearer(token), "shared/a", auth.Pull), nil)
}

func TestConcurrentPromotionDoesNotRestoreAPassword(t *testing.T) {
	n := house(t)
	n.beforeNextCommit(t, func() { mustSucceed(n.SetPassword(t.Context(), "test", "ann", bobPassword)) })
	_, _, err := n.SetAdmin(t.Context(), "test", "ann", true)
	wantErr(t, "the promotion", err, nil)
	wantErr(t, "the old password", n.may(basic("ann", annPassword), "", auth.Admin), oci.ErrUnauthorized)
	wantErr(t, "the new password", n.may(basic("ann", bobPassword), "", auth.Admin), nil)
}

func TestConcurrentPasswordChangeDoesNotRestoreAnAccount(t *testing.T) {
	n := house(t)
	n.beforeNextCommit(t, func() { mustSucceed(n.RemoveAccount(t.Context(), "test", "ann", false)) })
	_, err := n.SetPassword(t.Context(), "test", "ann", bobPassword)
	wantErr(t, "the change", err, oci.ErrNotFound)
}

func TestConcurrentRuleChangeDoesNotRestoreATeamAdministrator(t *testing.T) {
	n, ann := houseWithShop(t)
	n.beforeNextCommit(t, func() { n.mustApplyWithTeams(t, `teams: [{name: shop, admins: [bob]}]`) })
	wantErr(t, "the change", setTeamRules(t, ann, "shop"), oci.ErrDenied)
}

func TestConcurrentLoginDoesNotRestoreARevokedPassword(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		m.store.beforeNextCommit(t, func() { mustSucceed(m.first.RevokeAllPasswords(t.Context(), "test", ssoAnn)) })
		m.logIn(nil)
		m.wantPush("the revoked password", password, oci.ErrUnauthorized)
	})
}

func TestConcurrentDemotionAndRemovalLeaveAnAdministrator(t *testing.T) {
	n := house(t)
	n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}, {name: ann, admin: true}]")
	n.beforeNextCommit(t, func() { n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}]") })

	_, _, err := n.SetAdmin(t.Context(), "test", "root", false)

	wantErr(t, "demoting one administrator while a document removes the other", err, oci.ErrConflict)
}
