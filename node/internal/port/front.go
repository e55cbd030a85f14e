package port

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// restartWindow is how long requests wait for a restart. The survivors of a failover need a few seconds.
const restartWindow = 30 * time.Second

// frontPollInterval is how often a waiting request looks for a node that is ready.
const frontPollInterval = 20 * time.Millisecond

// Backend is one run of a node.
type Backend struct {
	Handler http.Handler
	Ready   func() error
	// MayRestart reports whether a failover can interrupt a request that begins now. Every request calls it.
	MayRestart func() bool
	// Fail receives the error with which the port has stopped.
	Fail func(error)
}

type attachedBackend struct {
	Backend
	isOpen   atomic.Bool     // it has been ready, or is the first of the port
	detached context.Context // ends with Front.Detach
	detach   context.CancelFunc
}

// Front is the handler of the public port. It outlives a node that restarts for a failover, so that clients keep their
// connections. All survivors restart at nearly the same time, so a load balancer could not hide that. The zero value is
// ready for use.
type Front struct {
	backend      atomic.Pointer[attachedBackend] // nil between Detach and Attach
	windowEnd    atomic.Pointer[time.Time]       // nil unless a restart is expected
	wasReady     atomic.Bool                     // the detached backend served reads
	unrepeatable atomic.Int64                    // running requests that a restart would fail
}

// Attach passes requests to b. After a Detach, they wait until b is ready.
func (f *Front) Attach(b Backend) {
	attached := &attachedBackend{Backend: b}
	attached.detached, attached.detach = context.WithCancel(context.Background())
	attached.isOpen.Store(!f.IsRestartExpected())
	f.backend.Store(attached)
}

// Detach makes new requests wait for the next Attach, and interrupts the reads that can be repeated there. It first waits
// for the other requests, such as those for tokens, until ctx ends. The caller must end the pushes.
func (f *Front) Detach(ctx context.Context) {
	f.ExpectRestart()
	old := f.backend.Swap(nil)
	if old == nil {
		return
	}

	// A node that restarts twice has not been ready in between.
	if old.isOpen.Load() {
		f.wasReady.Store(old.Ready() == nil)
	}
	for f.unrepeatable.Load() > 0 && ctx.Err() == nil {
		backoff.Sleep(ctx, frontPollInterval)
	}
	old.detach()
}

// Fail passes err to the current backend, if there is one.
func (f *Front) Fail(err error) {
	if b := f.backend.Load(); b != nil {
		b.Fail(err)
	}
}

// ExpectRestart says that this node or its neighbours are about to restart. For restartWindow, a pull that fails is repeated.
func (f *Front) ExpectRestart() {
	end := time.Now().Add(restartWindow)
	f.windowEnd.Store(&end)
}

// IsRestartExpected reports whether the last ExpectRestart still holds.
func (f *Front) IsRestartExpected() bool {
	end := f.windowEnd.Load()
	if end != nil && time.Now().After(*end) {
		f.windowEnd.CompareAndSwap(end, nil)
		return false
	}
	return end != nil
}

func (f *Front) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b := f.backend.Load()
	if b != nil && !b.MayRestart() && !f.IsRestartExpected() {
		b.Handler.ServeHTTP(w, r)
		return
	}

	isProbe := r.URL.Path == "/healthz" || r.URL.Path == "/readyz"
	switch {
	case isProbe && f.findOpenBackend() == nil:
		f.answerProbe(w, r)
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		f.serveRepeatably(w, r)
	default:
		f.serveOnce(w, r)
	}
}

// answerProbe keeps the node in the load balancer, because its pulls only wait.
func (f *Front) answerProbe(w http.ResponseWriter, r *http.Request) {
	body := `{"status":"ok"}`
	if r.URL.Path == "/readyz" {
		if r.URL.Query().Has("write") || !f.wasReady.Load() {
			WriteUnavailable(w, errRestarting)
			return
		}
		body = `{"ready":true,"checks":{"read":"ok"}}`
	}

	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Content-Type", "application/json")
	_, _ = io.WriteString(w, body+"\n")
}

var errRestarting = errors.New("this node is restarting for a failover")

func (f *Front) serveOnce(w http.ResponseWriter, r *http.Request) {
	for {
		b := f.awaitBackend(r.Context())
		if b == nil {
			WriteUnavailable(w, errRestarting)
			return
		}

		// A push cannot succeed without a leader, so the restart need not wait for it.
		if isRegistryRequest(r) {
			b.Handler.ServeHTTP(w, r)
			return
		}
		if f.serveUnlessDetached(b, w, r) {
			return
		}
	}
}

func isRegistryRequest(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/v2/") }

// serveUnlessDetached counts the request before it looks at the backend, so that Detach cannot miss it.
func (f *Front) serveUnlessDetached(b *attachedBackend, w http.ResponseWriter, r *http.Request) (isServed bool) {
	f.unrepeatable.Add(1)
	defer f.unrepeatable.Add(-1)
	if f.backend.Load() != b {
		return false
	}
	b.Handler.ServeHTTP(w, r)
	return true
}

// findOpenBackend returns nil while requests must wait. A node that stays unready gives its own reasons after the window.
func (f *Front) findOpenBackend() *attachedBackend {
	b := f.backend.Load()
	if b == nil || b.isOpen.Load() {
		return b
	}
	if b.Ready() != nil && f.IsRestartExpected() {
		return nil
	}
	b.isOpen.Store(true)
	return b
}

// awaitBackend returns nil if ctx ends first, or no node has started within the window.
func (f *Front) awaitBackend(ctx context.Context) *attachedBackend {
	for ctx.Err() == nil {
		isExpected := f.IsRestartExpected()
		if b := f.findOpenBackend(); b != nil || !isExpected {
			return b
		}
		backoff.Sleep(ctx, frontPollInterval)
	}
	return nil
}
