package auth

import (
	"math"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/time/rate"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These defaults apply to limits that the access policy does not set. They allow a cluster to start
// all its pods at once.
const (
	defaultAccountRequests = 1000
	defaultAddressRequests = 500
	defaultWrongPasswords  = 10 // a check takes about 50 ms of CPU, and one client must not use a whole CPU
	defaultUploads         = 256
)

// maxTrackedClients limits the clients that one rate limiter tracks. An evicted client starts again
// with a full burst.
const maxTrackedClients = 10_000

// Limits returns the limits in effect on this node, with defaults filled in.
func (a *Authority) Limits() Limits {
	s, err := a.currentSnapshot()
	if err != nil {
		return Limits{}.withDefaults()
	}
	return s.document.Limits.withDefaults()
}

func (l Limits) withDefaults() Limits {
	if l.AccountRequests == 0 {
		l.AccountRequests = defaultAccountRequests
	}
	if l.AddressRequests == 0 {
		l.AddressRequests = defaultAddressRequests
	}
	if l.WrongPasswords == 0 {
		l.WrongPasswords = defaultWrongPasswords
	}
	if l.Uploads == 0 {
		l.Uploads = defaultUploads
	}
	return l
}

// Admit counts a request against the rate limit of p's account, or of the client's address if p is
// anonymous. Call it with an anonymous principal for requests that Identify refused, too. Over the
// limit, it returns ErrTooManyRequests and the time until the next request is allowed.
//
// A mesh without accounts applies only the limits that the access policy sets explicitly.
func (a *Authority) Admit(r *http.Request, p Principal) (wait time.Duration, err error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return 0, err
	}
	l := s.document.Limits.withDefaults()
	if p.Anonymous() || p.name == unnamedSubject {
		if a.hasNoAccounts(s) && s.document.Limits.AddressRequests == 0 {
			return 0, nil
		}
		return a.addressRates.takeToken(rateLimitKeyForAddress(r), l.AddressRequests, burstSizeFor(l.AddressRequests), a.now())
	}
	return a.accountRates.takeToken(p.name, l.AccountRequests, burstSizeFor(l.AccountRequests), a.now())
}

// burstSizeFor returns the number of requests allowed in two seconds.
func burstSizeFor(perSecond float64) int { return int(math.Ceil(2 * perSecond)) }

// wrongPasswordLimiter returns the limiter for wrong passwords from the client's address.
func (a *Authority) wrongPasswordLimiter(r *http.Request, s *snapshot) *rate.Limiter {
	return a.failedLoginLimiter(a.wrongPasswordRates, r, s)
}

// failedLoginLimiter returns the limiter of rates for the client's address. Its burst covers five seconds.
func (a *Authority) failedLoginLimiter(rates *clientRateLimiter, r *http.Request, s *snapshot) *rate.Limiter {
	perSecond := s.document.Limits.withDefaults().WrongPasswords
	return rates.limiterFor(rateLimitKeyForAddress(r), perSecond, int(math.Ceil(5*perSecond)), a.now())
}

// rateLimitKeyForAddress returns the IP address in r.RemoteAddr, or for IPv6 its /64 network, which one
// client usually controls entirely. It reads no headers, because package api has already set RemoteAddr from
// the headers of trusted proxies.
func rateLimitKeyForAddress(r *http.Request) string {
	ap, err := netip.ParseAddrPort(r.RemoteAddr)
	addr := ap.Addr()
	if err != nil { // an address from a trusted proxy has no port
		if addr, err = netip.ParseAddr(r.RemoteAddr); err != nil {
			return ""
		}
	}
	addr = addr.Unmap().WithZone("")
	if addr.Is6() {
		if p, err := addr.Prefix(64); err == nil {
			return p.String()
		}
	}
	return addr.String()
}

// clientRateLimiter keeps one token bucket per client, for a bounded number of clients.
type clientRateLimiter struct {
	buckets *lru.Cache[string, *rate.Limiter]
}

func newClientRateLimiter() *clientRateLimiter {
	buckets, _ := lru.New[string, *rate.Limiter](maxTrackedClients)
	return &clientRateLimiter{buckets}
}

// limiterFor returns the client's token bucket, updated to the given rate and burst.
func (s *clientRateLimiter) limiterFor(client string, perSecond float64, burst int, now time.Time) *rate.Limiter {
	limit := rate.Limit(perSecond)
	b, ok := s.buckets.Get(client)
	if !ok {
		b = rate.NewLimiter(limit, burst)
		if concurrent, exists, _ := s.buckets.PeekOrAdd(client, b); exists {
			b = concurrent
		}
	}
	if b.Limit() != limit || b.Burst() != burst { // the access policy has changed the limit
		b.SetLimitAt(now, limit)
		b.SetBurstAt(now, burst)
	}
	return b
}

// takeToken takes one token from the client's bucket. If the bucket is empty, it returns
// ErrTooManyRequests and the time until the next token.
func (s *clientRateLimiter) takeToken(client string, perSecond float64, burst int, now time.Time) (time.Duration, error) {
	res := s.limiterFor(client, perSecond, burst, now).ReserveN(now, 1)
	if wait := res.DelayFrom(now); wait > 0 {
		res.CancelAt(now)
		return wait, oci.ErrTooManyRequests
	}
	return 0, nil
}
