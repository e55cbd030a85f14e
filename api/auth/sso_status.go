package auth

import (
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// providerFailureTTL is how long the status reports a failure. The next login may reach another node, so
// this one cannot count on seeing the recovery.
const providerFailureTTL = 15 * time.Minute

// providerFailure is the last login that failed because of the provider.
type providerFailure struct {
	err      error
	at       time.Time
	revision uint64 // of the section "login"
}

// SSOStats describes single sign-on at one node. The counters start with the process.
type SSOStats struct {
	Accepted uint64
	Refused  uint64 // the response, the token or the person was not acceptable
	Failed   uint64 // the provider or the mesh did not work
	Accounts int    // in the whole mesh, including expired ones
}

func (st *ssoState) countResult(err error) {
	switch {
	case err == nil:
		st.accepted.Add(1)
	case errors.Is(err, oci.ErrDenied), errors.Is(err, oci.ErrTooManyRequests):
		st.refused.Add(1)
	default:
		st.failed.Add(1)
	}
}

// SSOStats returns the figures for the metrics.
func (a *Authority) SSOStats() SSOStats {
	stats := SSOStats{Accepted: a.sso.accepted.Load(), Refused: a.sso.refused.Load(), Failed: a.sso.failed.Load()}
	if s, err := a.currentSnapshot(); err == nil {
		stats.Accounts = s.measureSSOAccounts().count
	}
	return stats
}

// SSOWarnings returns status warnings about single sign-on. They contain no account names.
func (a *Authority) SSOWarnings() (lines []string) {
	s, err := a.currentSnapshot()
	if err != nil || s.login == nil {
		return nil
	}
	lines = a.listSSOFailures(s.login)
	if s.login.admitsPrivateGoogleAccounts() {
		lines = append(lines, privateGoogleAccountsWarning)
	}
	if used := s.measureSSOAccounts(); used.count*10 >= maxSSOAccounts*9 || used.bytes*10 >= maxSSOAccountBytes*9 {
		lines = append(lines, fmt.Sprintf("the identity provider has %d of at most %d accounts, with %d of %d KiB; remove unused ones with flotilla user remove",
			used.count, maxSSOAccounts, used.bytes>>10, maxSSOAccountBytes>>10))
	}
	return lines
}
