package auth

import (
	"context"
	"strconv"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// AccountVersion returns a text that changes whenever the stored account does, and is the same on
// every node. It returns "" if the mesh has no such account.
func (a *Authority) AccountVersion(name string) string {
	s, err := a.currentSnapshot()
	if err != nil {
		return ""
	}
	return s.accountVersion(name)
}

func (s *snapshot) accountVersion(name string) string {
	if acc := s.accounts[name]; acc != nil {
		return strconv.FormatUint(acc.revision, 10)
	}
	return ""
}

type accountPreconditionKey struct{}

type accountPrecondition struct{ name, version string }

// WithAccountVersion returns a context in which changes fail with ErrConflict unless the account has
// this AccountVersion. For a change of that account, the check and the write are one step, so a
// request that is sent twice takes effect once, even at two nodes.
func WithAccountVersion(ctx context.Context, name, version string) context.Context {
	return context.WithValue(ctx, accountPreconditionKey{}, accountPrecondition{name, version})
}

// checkAccountPrecondition returns ErrConflict if ctx carries an account version, set by WithAccountVersion,
// that is no longer the account's current version.
func (s *snapshot) checkAccountPrecondition(ctx context.Context) error {
	want, ok := ctx.Value(accountPreconditionKey{}).(accountPrecondition)
	if ok && s.accountVersion(want.name) != want.version {
		return oci.ErrConflict.Because("nothing was changed: this form was already sent, or the account %.80s has changed since the page was loaded", want.name)
	}
	return nil
}
