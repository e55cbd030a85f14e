package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"strings"
	"sync/atomic"

	lru "github.com/hashicorp/golang-lru/v2"
)

const (
	maxCachedHeaders = 2048 // in each part of a loginCache
	// maxPasswordHeaderLength leaves room for the longest name and password of an account.
	maxPasswordHeaderLength = 256
)

// loginCache maps verified Authorization headers to their senders.
type loginCache struct {
	salt [32]byte // random per process
	// workloads has the headers with a workload's token. Other logins must not evict them, because
	// their signatures are slow to verify.
	workloads *lru.Cache[headerKey, *cachedLogin]
	others    *lru.Cache[headerKey, *cachedLogin]
}

// headerKey has either a header itself, or its salted hash.
type headerKey struct {
	text string
	sum  [sha256.Size]byte
}

// cachedLogin is the sender of a verified header. It is immutable.
type cachedLogin struct {
	principal       Principal
	mesh            string // ID of the mesh at the verification
	keyringRevision uint64 // of the keys that verified principal.token
}

func newLoginCache() *loginCache {
	c := new(loginCache)
	c.workloads, _ = lru.New[headerKey, *cachedLogin](maxCachedHeaders)
	c.others, _ = lru.New[headerKey, *cachedLogin](maxCachedHeaders)
	rand.Read(c.salt[:])
	return c
}

// selectPartAndKey returns the part of the cache and the key for a header. A header that is short enough for
// an account's password is hashed, so that the cache holds no password. For a long token, SHA-256 would be a
// large part of the request's time.
func (c *loginCache) selectPartAndKey(header string) (*lru.Cache[headerKey, *cachedLogin], headerKey) {
	switch {
	case strings.HasPrefix(header, "Bearer "):
		return c.others, headerKey{text: header}
	case len(header) > maxPasswordHeaderLength:
		return c.workloads, headerKey{text: header}
	}
	var buf [len(c.salt) + maxPasswordHeaderLength]byte
	return c.others, headerKey{sum: sha256.Sum256(append(append(buf[:0], c.salt[:]...), header...))}
}

// isCacheable reports whether header, which has proved p, may enter the cache. Sites stay out, because thousands
// of them would evict everything else, and their secrets are quick to check. Whether a token of the external
// token server counts depends on the path of the request.
func isCacheable(header string, p Principal) bool {
	switch _, isSite := p.SiteName(); {
	case isSite, p.external != nil, p.byCertificate:
		return false
	case p.token != nil:
		return strings.HasPrefix(header, "Bearer ") && len(header) <= maxCachedTokenLength
	case p.workload != nil: // an exchanged password is quick to check, and ends with the key that has signed it
		return !p.workload.isByPassword && len(header) <= maxBasicCredentialsLength
	}
	return len(header) <= maxPasswordHeaderLength
}

// cacheLogin records that header proves p. s must be no newer than the snapshot with which it was verified.
func (a *Authority) cacheLogin(s *snapshot, header string, p Principal) {
	if isCacheable(header, p) {
		p.lastDecision = new(atomic.Pointer[policyDecision])
		part, key := a.logins.selectPartAndKey(header)
		part.Add(key, &cachedLogin{p, a.meshID(), s.keys.revision})
	}
}

// findCachedLogin returns the principal that header has proved before, if that login is still valid. Otherwise
// the caller must verify the header again, which also gives the reason for a refusal.
func (a *Authority) findCachedLogin(s *snapshot, header string) (p Principal, ok bool) {
	part, key := a.logins.selectPartAndKey(header)
	c, ok := part.Get(key)
	if !ok || c.mesh != a.meshID() {
		return Principal{}, false
	}
	var err error
	p = c.principal
	switch {
	case p.token != nil:
		ok = c.keyringRevision == s.keys.revision && p.token.checkTime(a.now(), 0) == nil
	case p.workload != nil: // this login rests on no secret of the robot, so it follows the robot's generation
		p, err = a.principalOfWorkload(s, p.name, p.workload)
		p.lastDecision = c.principal.lastDecision
		ok = err == nil && !p.workload.hasExpired(a.now())
	}
	if ok {
		_, err = a.revalidatePrincipal(s, p)
	}
	return p, ok && err == nil
}

// policyDecision holds the actions that one account may perform in one repository, under the access policy of
// one snapshot. It is immutable.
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
