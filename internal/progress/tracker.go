package progress

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// MaxWait is the limit for a step of BeginWait whose time grows with the size of the metadata.
const MaxWait = 30 * time.Minute

// Report says how far a request is.
type Report struct {
	Step  string `json:"step,omitempty"`  // what the server is doing, for the user
	Done  int64  `json:"done,omitempty"`  // in a unit of the step's choice
	Total int64  `json:"total,omitempty"` // 0 if unknown
}

// tracker holds the progress of one request.
type tracker struct {
	mu          sync.Mutex
	report      Report
	hasAdvanced bool      // since the last call of take
	waitsUntil  time.Time // the step counts as advancing until then
	successor   *tracker  // sends the reports in place of this one; see HandOver
}

type trackerKey struct{}

// update changes the tracker of ctx, if it has one, and notes that the work has advanced.
func update(ctx context.Context, change func(*tracker)) {
	t, ok := ctx.Value(trackerKey{}).(*tracker)
	if !ok {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	change(t)
	t.hasAdvanced = true
	t.updateSuccessor()
}

// HandOver sends the reports of the work under from to the client of to, which has taken over from a broken connection.
func HandOver(from, to context.Context) {
	successor, _ := to.Value(trackerKey{}).(*tracker)
	update(from, func(t *tracker) { t.successor = successor })
}

// updateSuccessor copies the progress to the successor, if there is one. The caller holds t.mu.
func (t *tracker) updateSuccessor() {
	if t.successor == nil {
		return
	}
	t.successor.mu.Lock()
	defer t.successor.mu.Unlock()
	t.successor.report = t.report
	t.successor.waitsUntil = t.waitsUntil
	t.successor.hasAdvanced = true
}

// pollProgress returns the current report, and whether the work has advanced since the last call.
func (t *tracker) pollProgress() (_ Report, hasAdvanced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hasAdvanced, t.hasAdvanced = t.hasAdvanced || time.Now().Before(t.waitsUntil), false
	return t.report, hasAdvanced && t.successor == nil
}

// IsWatched reports whether the client of ctx receives reports, and so waits as long as they come.
func IsWatched(ctx context.Context) bool { return ctx.Value(trackerKey{}) != nil }

// Begin starts a step, such as "checking the blobs of node2". Like the other functions, it does nothing
// unless IsWatched.
func Begin(ctx context.Context, step string) { BeginWait(ctx, step, 0) }

// BeginWait starts a step that cannot call Set. It counts as advancing for at most limit.
func BeginWait(ctx context.Context, step string, limit time.Duration) {
	update(ctx, func(t *tracker) { t.report, t.waitsUntil = Report{Step: step}, time.Now().Add(limit) })
}

// Set records that the current step has advanced. done never falls within a step, so parallel workers
// may each report their own.
func Set(ctx context.Context, done, total int64) {
	update(ctx, func(t *tracker) {
		t.report.Done, t.report.Total = max(t.report.Done, done), max(t.report.Total, total)
	})
}

// Advance records that the current step has advanced by work that its unit does not measure. It also
// tells the Observer of ctx, if there is one.
func Advance(ctx context.Context) {
	if o, ok := ctx.Value(observerKey{}).(Observer); ok {
		o.Advance()
	}
	update(ctx, func(*tracker) {})
}

// Observer follows a request whose client cannot receive reports, to tell a long wait from a hang.
type Observer interface {
	// Advance may be called by any goroutine, also after the request has ended.
	Advance()
}

type observerKey struct{}

// WithObserver returns a context in which Advance tells o.
func WithObserver(ctx context.Context, o Observer) context.Context {
	return context.WithValue(ctx, observerKey{}, o)
}

// SetDigest is Set for a scan in digest order that has reached d, which may be "". Digests are
// uniformly distributed, so their first digits tell the share that is done.
func SetDigest(ctx context.Context, d digest.Digest) {
	const prefix, digits = len("sha256:"), 4
	var done int64
	if len(d) >= prefix+digits {
		done, _ = strconv.ParseInt(string(d[prefix:prefix+digits]), 16, 64) // 0 for a malformed digest
	}
	Set(ctx, done, 1<<(4*digits))
}
