package auth

import (
	"crypto/sha256"
	"strings"
	"sync/atomic"
	"time"
)

// These constants limit the cache of Authorization headers. maxPasswordHeaderLength leaves room for the longest
// name and password.
const (
	maxCachedHeaders        = 2048
	maxCachedHeaderLength   = maxBasicCredentialsLength
	maxPasswordHeaderLength = 256
)

// headerKey identifies an Authorization header. One that may have a password is kept only as a salted hash.
// A token is kept as it is, because SHA-256 of some kilobytes would be a large part of a request.
type headerKey struct {
	sum  [sha256.Size]byte
	text string
}

func (a *Authority) keyOfHeader(header string) headerKey {
	if len(header) > maxPasswordHeaderLength || strings.HasPrefix(header, "Bearer ") {
		return headerKey{text: header}
	}
	var buf [len(a.headerSalt) + maxPasswordHeaderLength]byte
	return headerKey{sum: sha256.Sum256(append(append(buf[:0], a.headerSalt[:]...), header...))}
}

// cachedLogin is the principal that a header has proved, with what that proof rests on besides the account
// and the trust entries. It is immutable.
type cachedLogin struct {
	principal       Principal
	mesh            string
	keyringRevision uint64
}

// findCachedLogin returns the principal that header has proved before, if that login is still valid. Otherwise
// the caller must check the header again, which also gives the reason for a refusal.
func (a *Authority) findCachedLogin(s *snapshot, header string) (Principal, bool) {
	c, ok := a.logins.Get(a.keyOfHeader(header))
	if !ok || c.keyringRevision != s.keys.revision || c.mesh != a.meshID() || c.principal.hasOutlivedToken(a.now) {
		return Principal{}, false
	}
	_, err := a.revalidatePrincipal(s, c.principal)
	return c.principal, err == nil
}

// hasOutlivedToken reports whether p has logged in with a token that is not valid now.
func (p Principal) hasOutlivedToken(now func() time.Time) bool {
	if p.token != nil {
		return p.token.checkTime(now()) != nil
	}
	return p.workload != nil && now().Unix() >= p.workload.Expiry
}

// policyDecision is what the access policy of one snapshot allows an account in a repository. It is immutable.
type policyDecision struct {
	snapshotNumber uint64
	repo           string
	actions        Action
}

// allowedActionsCached is allowedActions with the policy of s. It remembers the last result for a cached login,
// because a client sends many requests for one repository, and a policy may have hundreds of rules.
func (a *Authority) allowedActionsCached(s *snapshot, p Principal, isAdmin bool, repo string) Action {
	if p.lastDecision == nil || isAdmin {
		return a.allowedActions(s.policy, p, isAdmin, repo)
	}
	d := p.lastDecision.Load()
	if d == nil || d.snapshotNumber != s.number || d.repo != repo {
		d = &policyDecision{s.number, strings.Clone(repo), a.allowedActions(s.policy, p, false, repo)}
		p.lastDecision.Store(d)
	}
	return d.actions
}

// cacheLogin records that header proves p. s must be no newer than the snapshot with which it was checked.
//
// Sites are left out, because thousands of them would evict everything else, and their secrets are quick to
// check. Whether a token of the external token server counts depends on the path of the request.
func (a *Authority) cacheLogin(s *snapshot, header string, p Principal) {
	_, isSite := p.SiteName()
	isPassword := p.token == nil && p.workload == nil
	if isSite || p.external != nil || p.byCertificate || len(header) > maxCachedHeaderLength || isPassword && len(header) > maxPasswordHeaderLength {
		return
	}
	p.lastDecision = new(atomic.Pointer[policyDecision])
	a.logins.Put(a.keyOfHeader(header), &cachedLogin{p, a.meshID(), s.keys.revision})
}
