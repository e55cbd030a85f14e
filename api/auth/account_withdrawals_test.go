package auth_test

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
