package auth_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestCachedLoginsFollowChanges uses a password and a token until both are cached with a decision, and then changes
// the mesh at another node.
func TestCachedLoginsFollowChanges(t *testing.T) {
	ctx, errorOf := ctxOf(t), func(_ bool, err error) error { return err }
	for name, row := range map[string]struct {
		change                  func(t *testing.T, other *node) error
		wantPassword, wantToken *oci.Error
	}{
		"another account's password": {func(_ *testing.T, n *node) error {
			return errorOf(n.SetPassword(ctx, "test", "bob", "another password"))
		}, nil, nil},
		"the password": {
			func(_ *testing.T, n *node) error {
				return errorOf(n.SetPassword(ctx, "test", "ann", "another password"))
			},
			oci.ErrUnauthorized, oci.ErrUnauthorized,
		},
		"the account is removed": {
			func(_ *testing.T, n *node) error { return errorOf(n.RemoveAccount(ctx, "test", "ann", false)) },
			oci.ErrUnauthorized, oci.ErrUnauthorized,
		},
		"all tokens are revoked": {func(_ *testing.T, n *node) error { return errorOf(n.ReplaceKeys(ctx, "test")) }, nil, oci.ErrUnauthorized},
		"the rule": {
			func(t *testing.T, n *node) error {
				n.apply(t, `rules: [{who: [ann], repositories: ["team-a/**"], allow: [pull]}]`)
				return nil
			},
			oci.ErrDenied, oci.ErrDenied,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := house(t)
			password, token := basic("ann", annPassword), bearer(n.token(t, "ann", annPassword, "repository:team-a/x:pull,push"))
			for range 3 {
				wantErr(t, "the password before", n.may(password, "team-a/x", auth.Push), nil)
				wantErr(t, "the token before", n.may(token, "team-a/x", auth.Push), nil)
			}
			wantErr(t, "the change", row.change(t, newNode(t, n.agreed, n.clock, nil)), nil)
			for range 3 {
				wantErr(t, "the password", n.may(password, "team-a/x", auth.Push), row.wantPassword)
				wantErr(t, "the token", n.may(token, "team-a/x", auth.Push), row.wantToken)
			}
		})
	}
}

func TestCachedDecisionAppliesToOneRepositoryAndAccount(t *testing.T) {
	n := house(t)
	for range 3 {
		wantErr(t, "ann's repository", n.may(basic("ann", annPassword), "team-a/x", auth.Push), nil)
		wantErr(t, "another account", n.may(basic("bob", bobPassword), "team-a/x", auth.Push), oci.ErrDenied)
		wantErr(t, "another password", n.may(basic("ann", bobPassword), "team-a/x", auth.Push), oci.ErrUnauthorized)
		wantErr(t, "another action", n.may(basic("ann", annPassword), "team-a/x", auth.Admin), oci.ErrDenied)
		wantErr(t, "another repository", n.may(basic("ann", annPassword), "shared/x", auth.Push), oci.ErrDenied)
	}
}

func TestCachedLoginsAllocateNothing(t *testing.T) {
	n := house(t)
	token := n.token(t, "ann", annPassword, "repository:team-a/x:pull")
	for name, r := range map[string]*http.Request{"password": basic("ann", annPassword), "token": bearer(token)} {
		pull := func() {
			if p, err := n.Identify(r); err != nil || n.Allow(p, "team-a/x", auth.Pull) != nil {
				t.Fatalf("the %s is refused: %v", name, err)
			}
		}
		pull()
		if count := testing.AllocsPerRun(100, pull); count > 0 {
			t.Errorf("a request with a cached %s allocates %v times", name, count)
		}
	}
}

func TestCachedWorkloadLoginFollowsRotation(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		n, job := m.follower, m.job(nil)
		m.accepts("ci", job)
		_, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{KeepOld: time.Hour})
		wantErr(t, "the rotation", err, nil)
		token := n.token(t, "ci", job, "repository:team/app:pull")
		_, err = n.EndOldSecrets(ctxOf(t), "test", "ci")
		wantErr(t, "the end of the old secrets", err, nil)
		wantErr(t, "a token from after the rotation", n.may(bearer(token), "team/app", auth.Pull), nil)
	})
}

func TestCachedTokenNamesExpiryOfWorkloadToken(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		n, job := m.follower, m.job(nil)
		m.clock.pass(59 * time.Minute)
		token := bearer(n.token(t, "ci", job, "repository:team/app:pull"))
		wantErr(t, "before the expiry", n.may(token, "team/app", auth.Pull), nil)
		m.clock.pass(time.Minute)
		err := n.may(token, "team/app", auth.Pull)
		wantErr(t, "at the expiry", err, oci.ErrUnauthorized)
		if !strings.Contains(fmt.Sprint(err), "workload's token") {
			t.Errorf("the message does not name the cause: %v", err)
		}
	})
}

// TestCachedWorkloadLoginOutlastsLockout: a job goes on while another client at its address guesses passwords.
func TestCachedWorkloadLoginOutlastsLockout(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		n, job := m.follower, m.job(nil)
		m.accepts("ci", job)
		for i := range 2100 { // more than the cache holds
			_, err := n.Identify(bearer(n.token(t, "root", rootPassword, fmt.Sprintf("repository:r%d:pull", i))))
			wantErr(t, "another token", err, nil)
		}
		_, err := n.ReplaceKeys(ctxOf(t), "test")
		wantErr(t, "new keys", err, nil)
		for i := range 60 {
			_, err = n.Identify(basic("root", fmt.Sprint("wrong password ", i)))
		}
		wantErr(t, "the last guess", err, oci.ErrTooManyRequests)
		wantErr(t, "the job", n.may(basic("ci", job), "team/app", auth.Pull), nil)
	})
}
