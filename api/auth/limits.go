package auth

import (
	"math"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// What holds where the policy document says nothing: enough for a cluster that
// starts all its pods at once.
const (
	defaultAccountRequests = 1000
	defaultAddressRequests = 500
	defaultWrongPasswords  = 10 // a check costs a CPU some 50 ms, and one client must not have all of it
	defaultUploads         = 256
)

// maxRates bounds how many clients a node tells apart by rate. Who is forgotten
// starts with a full burst.
const maxRates = 10_000

// Limits returns the limits in force here, defaults filled in.
func (a *Authority) Limits() Limits {
	s, err := a.current()
	if err != nil {
		return Limits{}.orDefaults()
	}
	return s.document.Limits.orDefaults()
}

func (l Limits) orDefaults() Limits {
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

// Admit counts a request of p: against its account or, if p is anonymous, against
// the address it comes from. Call it for requests that Identify refused as well, as
// anonymous ones. If there were too many, it returns ErrTooManyRequests, and after
// how long the next may come.
//
// While there are no accounts, only limits that the access policy sets apply.
func (a *Authority) Admit(r *http.Request, p Principal) (wait time.Duration, err error) {
	s, err := a.current()
	if err != nil {
		return 0, err
	}
	l := s.document.Limits.orDefaults()
	if p.Anonymous() {
		if a.open(s) && s.document.Limits.AddressRequests == 0 {
			return 0, nil
		}
		return a.addressRates.take(clientAddress(r), l.AddressRequests, burst(l.AddressRequests), a.now())
	}
	return a.accountRates.take(p.name, l.AccountRequests, burst(l.AccountRequests), a.now())
}

// burst is what comes in two seconds.
func burst(perSecond float64) int { return int(math.Ceil(2 * perSecond)) }

// guesses returns the address's bucket of wrong passwords, which holds those of
// five seconds.
func (a *Authority) guesses(r *http.Request, s *state) *rate.Limiter {
	perSecond := s.document.Limits.orDefaults().WrongPasswords
	return a.guessRates.bucket(clientAddress(r), perSecond, int(math.Ceil(5*perSecond)), a.now())
}

// clientAddress returns what stands for the other end of the connection: its
// address, or the /64 that one IPv6 client commonly has all of. Headers are not
// believed.
func clientAddress(r *http.Request) string {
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

// rates counts what many clients do, in a bounded space: a bucket of tokens for
// each.
type rates struct {
	buckets *lru[string, *rate.Limiter]
}

func newRates() *rates { return &rates{newLRU[string, *rate.Limiter](maxRates)} }

// bucket returns the client's, which fills at perSecond and holds burst.
func (s *rates) bucket(client string, perSecond float64, burst int, now time.Time) *rate.Limiter {
	limit := rate.Limit(perSecond)
	b, ok := s.buckets.get(client)
	if !ok {
		b = s.buckets.add(client, rate.NewLimiter(limit, burst))
	}
	if b.Limit() != limit || b.Burst() != burst { // the document has changed
		b.SetLimitAt(now, limit)
		b.SetBurstAt(now, burst)
	}
	return b
}

// take takes one token of the client's bucket. Where there is none it returns
// how long it will be until there is.
func (s *rates) take(client string, perSecond float64, burst int, now time.Time) (time.Duration, error) {
	res := s.bucket(client, perSecond, burst, now).ReserveN(now, 1)
	if wait := res.DelayFrom(now); wait > 0 {
		res.CancelAt(now)
		return wait, oci.ErrTooManyRequests
	}
	return 0, nil
}
