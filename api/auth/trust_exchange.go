package auth

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// exchangedPasswordPrefix starts every result of ExchangeToken. A token of the type passwordType follows, so the
// mesh stores nothing for a password.
const exchangedPasswordPrefix = "flw_"

// These constants limit admin.TrustEntry.PasswordLifetime.
const (
	minPasswordLifetime = time.Minute
	maxPasswordLifetime = 24 * time.Hour
)

// parsePasswordLifetime returns 0 for "".
func parsePasswordLifetime(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	lifetime, err := settings.ParseDuration(text)
	if err != nil || lifetime < minPasswordLifetime || lifetime > maxPasswordLifetime {
		return 0, oci.ErrUnsupported.Because("passwordLifetime %.40q must be a duration from 1m to 1d, such as 2h; omit it to allow no exchange", text)
	}
	return lifetime, nil
}

// passwordBindingID returns the workloadLogin.Binding of the passwords that are exchanged under a binding. It
// depends on the entry's revision, so any change ends them, and applying an older document revives none.
func (e *trustEntry) passwordBindingID(bindingID string) string {
	return shortHash(bindingID, strconv.FormatUint(e.revision, 10))[:bindingIDLength]
}

// ExchangeToken returns a password that logs in like the workload's token with which p has logged in, but for
// as long as the trust entry says. It returns ErrDenied for every other credential, including such a password
// and the mesh's tokens, which could otherwise extend or widen themselves.
func (a *Authority) ExchangeToken(ctx context.Context, p Principal) (admin.WorkloadPassword, error) {
	s, err := a.currentSnapshot()
	if err == nil {
		_, err = a.revalidatePrincipal(s, p)
	}
	if err != nil {
		return admin.WorkloadPassword{}, err
	}
	if p.workload == nil || p.token != nil {
		return admin.WorkloadPassword{}, errNotExchangeable
	}
	login := *p.workload
	entry := s.trust.findEntryOf(p.workload)
	now := a.now().Truncate(time.Second)
	switch {
	case login.hasExpired(now):
		return admin.WorkloadPassword{}, errWorkloadExpired
	case !slices.ContainsFunc(entry.bindings, func(b trustBinding) bool { return b.id == login.Binding }):
		return admin.WorkloadPassword{}, errNotExchangeable
	case entry.passwordLifetime == 0:
		return admin.WorkloadPassword{}, oci.ErrDenied.Because("the trust entry for this token allows no exchange; an administrator can set its passwordLifetime")
	}
	expires := now.Add(entry.passwordLifetime).Truncate(time.Second)
	login.Binding, login.Expiry = entry.passwordBindingID(login.Binding), expires.Unix()
	token, err := a.signToken(ctx, passwordType, Principal{name: p.name, generation: p.generation, workload: &login}, grant{}, now, expires)
	if err != nil {
		return admin.WorkloadPassword{}, err
	}
	return admin.WorkloadPassword{Username: p.name, Password: exchangedPasswordPrefix + token, Expires: expires.UTC()}, nil
}

var errNotExchangeable = oci.ErrDenied.Because("only a workload's own token, sent as the password of its robot, can be exchanged")

// identifyExchangedPassword authenticates a robot by a result of ExchangeToken, which may have expired up to
// grace ago.
func (a *Authority) identifyExchangedPassword(ctx context.Context, robot, password string, grace time.Duration) (Principal, error) {
	v, err := a.verifyTokenWithGrace(ctx, strings.TrimPrefix(password, exchangedPasswordPrefix), passwordType, grace)
	if err != nil {
		return Principal{}, err
	}
	if v.subject != robot || v.workload == nil {
		return Principal{}, oci.ErrUnauthorized.Because("the password was not issued for the robot %s", robot)
	}
	login := *v.workload
	login.isByPassword = true
	return a.confirmPrincipal(Principal{name: robot, generation: v.generation, workload: &login})
}
