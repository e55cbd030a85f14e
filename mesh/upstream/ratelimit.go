package upstream

import (
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Budget is the state of a registry's rate limit. It applies to all clients that share an account or
// an address, so they should pass it to each other.
type Budget struct {
	// Told is when the registry last reported the remaining pulls. It is zero if it never did.
	Told time.Time `json:"told"`
	// Limit and Remaining count manifest downloads in a sliding Window.
	Limit     int           `json:"limit"`
	Remaining int           `json:"remaining"`
	Window    time.Duration `json:"window"`
	// Until is the end of the registry's last Retry-After. Before that time, requests fail at once
	// with ErrTooManyRequests.
	Until time.Time `json:"until"`
}

// maxRetryAfter caps the wait that a Retry-After can impose. It equals Docker Hub's rate limit
// window.
const maxRetryAfter = 6 * time.Hour

// budgetTracker is a Budget that is safe for concurrent use.
type budgetTracker struct {
	mu sync.Mutex
	Budget
}

// Budget returns the latest known rate limit state, from this client's responses or from Heed.
func (r *Registry) Budget() Budget {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	return r.budget.Budget
}

// Heed merges another client's budget into this client's, keeping the newer values.
func (r *Registry) Heed(b Budget) {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	own := &r.budget.Budget
	if b.Told.After(own.Told) {
		own.Told = b.Told
		own.Limit = b.Limit
		own.Remaining = b.Remaining
		own.Window = b.Window
	}
	own.extendWait(b.Until, time.Now())
}

// extendWait moves b.Until to t if that is later, but never beyond maxRetryAfter from now.
func (b *Budget) extendWait(t, now time.Time) {
	if most := now.Add(maxRetryAfter); t.After(most) {
		t = most
	}
	if t.After(b.Until) {
		b.Until = t
	}
}

// update applies the rate limit headers of the response to a request that was sent at sentAt.
//
// Responses to concurrent requests arrive in any order. So only a request that was sent after the
// last report can raise the count: an earlier one may have missed a pull.
func (b *budgetTracker) update(resp *http.Response, sentAt time.Time) {
	now := time.Now()
	remaining, window, hasLimit := parseRateLimit(resp.Header.Get("RateLimit-Remaining"))
	b.mu.Lock()
	defer b.mu.Unlock()
	if hasLimit && (remaining < b.Remaining || !sentAt.Before(b.Told)) {
		b.Told = now
		b.Remaining = remaining
		b.Window = window
		b.Limit, _, _ = parseRateLimit(resp.Header.Get("RateLimit-Limit"))
	}
	if resp.StatusCode == http.StatusTooManyRequests || (resp.StatusCode == http.StatusServiceUnavailable && !isMeshVerdict(resp)) {
		b.extendWait(ParseRetryAfter(resp.Header, now), now)
	}
}

// checkRetryAfter returns ErrTooManyRequests while the registry's Retry-After is in force.
func (b *budgetTracker) checkRetryAfter(host string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !time.Now().Before(b.Until) {
		return nil
	}
	return oci.ErrTooManyRequests.Because("%s is rate-limiting or overloaded", host).After(time.Until(b.Until)).Wrap(&statusError{status: http.StatusTooManyRequests, retryAt: b.Until})
}

// parseRateLimit parses a header value such as "76;w=21600": a count, and a window in seconds.
func parseRateLimit(s string) (n int, window time.Duration, ok bool) {
	number, parameters, _ := strings.Cut(s, ";")
	n, err := strconv.Atoi(strings.TrimSpace(number))
	if err != nil || n < 0 {
		return 0, 0, false
	}
	for p := range strings.SplitSeq(parameters, ";") {
		if text, is := strings.CutPrefix(strings.TrimSpace(p), "w="); is {
			window = parseSeconds(text)
		}
	}
	return n, window, true
}

// ParseRetryAfter returns the time that the Retry-After header names, or the zero time. A date is
// read relative to the response's own, because this machine's clock may be wrong.
func ParseRetryAfter(h http.Header, now time.Time) time.Time {
	text := strings.TrimSpace(h.Get("Retry-After"))
	if wait := parseSeconds(text); wait > 0 {
		return now.Add(wait)
	}
	t, err := http.ParseTime(text)
	if sent, dateErr := http.ParseTime(h.Get("Date")); dateErr == nil {
		t = now.Add(t.Sub(sent))
	}
	if err != nil || !t.After(now) {
		return time.Time{}
	}
	return t
}

// parseSeconds parses a whole number of seconds, capped at one year. Invalid input yields 0.
func parseSeconds(s string) time.Duration {
	n, err := strconv.ParseUint(s, 10, 63)
	if err != nil {
		return 0
	}
	return time.Duration(min(n, 365*24*3600)) * time.Second
}
