package auth

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// revocationsKey is the setting that lists logged-out sessions. It is outside the "auth/"
// prefix, whose keys make up the snapshot of accounts and rules.
const revocationsKey = "session/revoked"

// These limits bound the size of the revocation list. An entry that exceeds one is widened
// rather than dropped, so a revoked session never becomes valid again.
const (
	maxRevocations           = 500
	maxRevocationsPerAccount = 16
)

// Each logout writes a setting, which makes every node parse all settings again. Logouts are
// therefore rate-limited per account, far below the limit for other requests.
const (
	logoutsPerSecond = 0.1
	logoutBurst      = 10
)

// logoutTimeout bounds how long a logout waits for the mesh to store the revocation.
const logoutTimeout = 5 * time.Second

// revocation ends one session. Without an ID it ends all of the account's sessions that
// were issued up to Issued, and without an Account it does so for all accounts.
type revocation struct {
	Account string `json:"account,omitempty"`
	ID      string `json:"id,omitempty"`
	Issued  int64  `json:"issued"` // Unix time at which the session began
}

// covers reports whether r ends every session that other ends.
func (r revocation) covers(other revocation) bool {
	if r.ID != "" {
		return r == other
	}
	return (r.Account == "" || r.Account == other.Account) && other.Issued <= r.Issued
}

// revocationList is the parsed setting revocationsKey.
type revocationList struct {
	entries  []revocation
	revision uint64 // 0 if the setting does not exist
	isBroken bool   // the setting cannot be parsed, so every session is refused
}

// loadRevocations reads the list of logged-out sessions from this node's copy of the settings.
func (a *Authority) loadRevocations() (list revocationList, err error) {
	all, err := a.settings.List(revocationsKey)
	for _, setting := range all {
		if setting.Key != revocationsKey {
			continue
		}
		list.revision = setting.Revision
		if err := json.Unmarshal(setting.Value, &list.entries); err != nil {
			list.isBroken = true
			a.log.Error("cannot read the list of logged-out sessions; all sessions are refused until you run flotilla token revoke-all", "error", err)
		}
	}
	return list, err
}

// isRevoked reports whether the list ends the session.
func (l revocationList) isRevoked(session revocation) bool {
	return l.isBroken || slices.ContainsFunc(l.entries, func(r revocation) bool { return r.covers(session) })
}

// withEntry returns the entries plus session, without expired ones and within the size limits.
func (l revocationList) withEntry(session revocation, now time.Time) []revocation {
	// One leeway is for the token's expiry, and one for a node whose clock is behind this one's.
	oldestLive := now.Add(-sessionTTL - 2*clockLeeway).Unix()
	entries := slices.DeleteFunc(slices.Clone(l.entries), func(r revocation) bool { return r.Issued < oldestLive })
	entries = append(entries, session)
	entries = mergeOldestRevocations(entries, session.Account, maxRevocationsPerAccount)
	return mergeOldestRevocations(entries, "", maxRevocations)
}

// mergeOldestRevocations keeps at most limit entries for an account, or in total if account is empty. It
// replaces the oldest entries with a single entry that revokes every session issued up to a cutoff time. This
// may also end sessions that were not logged out, whose users must then log in again.
func mergeOldestRevocations(entries []revocation, account string, limit int) []revocation {
	var issued []int64
	for _, r := range entries {
		if account == "" || r.Account == account {
			issued = append(issued, r.Issued)
		}
	}
	if len(issued) <= limit {
		return entries
	}
	slices.Sort(issued)
	cutoff := revocation{Account: account, Issued: issued[len(issued)-limit]}
	return append(slices.DeleteFunc(entries, cutoff.covers), cutoff)
}

// RevokeSession ends the session in r's cookie on every node, so that a copy of the cookie
// is useless. It returns the session's account. If r has no valid session, RevokeSession does
// nothing and returns an anonymous Principal.
func (a *Authority) RevokeSession(r *http.Request) (Principal, error) {
	c, err := r.Cookie(sessionCookieName)
	if errors.Is(err, http.ErrNoCookie) {
		return Principal{}, nil
	}
	// The logout must complete even if the user closes the browser right away.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), logoutTimeout)
	defer cancel()
	p, session, err := a.verifySession(ctx, c.Value)
	if errors.Is(err, oci.ErrUnauthorized) {
		return Principal{}, nil
	} else if err != nil {
		return Principal{}, err
	}
	if _, err := a.logoutRates.takeToken(p.name, logoutsPerSecond, logoutBurst, a.now()); err != nil {
		return p, err
	}
	_, err = a.updateSettings(ctx, ActorName(p.name), func(s *snapshot) ([]settings.Change, error) {
		if s.revocations.isRevoked(session) {
			return nil, nil
		}
		value, err := json.Marshal(s.revocations.withEntry(session, a.now()))
		return []settings.Change{{Key: revocationsKey, Value: value, If: &s.revocations.revision}}, err
	})
	return p, err
}
