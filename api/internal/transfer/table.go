package transfer

import (
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Kind is a group of requests that share a limit.
type Kind struct {
	Name string
	// Max is how many transfers of the kind a node keeps. Beyond it, one whose client is absent gives way to a new request.
	// If there is none, the request runs, but cannot be resumed.
	Max int
}

// Table holds the transfers of a node. The zero value is ready to use, and is safe for concurrent use.
type Table struct {
	watchServer sync.Once

	mu         sync.Mutex
	transfers  []*Transfer // oldest first
	isStopping bool
}

var (
	errDisplaced  = oci.ErrUploadInvalid.Because("the client was absent, and another request has taken its place")
	errNotResumed = oci.ErrUploadInvalid.Because("the connection broke, and the client has not returned")
)

// Begin returns the Transfer for r, which the caller must Serve, or nil if r cannot be resumed. account is its sender.
func (tb *Table) Begin(r *http.Request, kind Kind, account string) *Transfer {
	if server, ok := r.Context().Value(http.ServerContextKey).(*http.Server); ok {
		tb.watchServer.Do(func() { server.RegisterOnShutdown(tb.stop) })
	}
	id := r.Header.Get(Header)
	isNamed := len(id) >= minIDLength && len(id) <= maxIDLength

	tb.mu.Lock()
	defer tb.mu.Unlock()
	hasRoom := tb.makeRoom(kind)
	if !hasRoom || !isNamed || tb.isStopping || tb.findLocked(id) != nil {
		return nil
	}
	t := newTransfer(r.Context(), tb, id, kind, account)
	tb.transfers = append(tb.transfers, t)
	return t
}

// makeRoom reports whether another transfer of a kind fits, if need be in place of a finished or deserted one. The
// caller holds tb.mu.
func (tb *Table) makeRoom(kind Kind) bool {
	others := slices.DeleteFunc(slices.Clone(tb.transfers), func(t *Transfer) bool { return t.kind != kind })
	if len(others) < kind.Max {
		return true
	}

	i := slices.IndexFunc(others, (*Transfer).isFinished)
	if i < 0 {
		i = slices.IndexFunc(others, (*Transfer).isDeserted)
	}
	if i < 0 {
		return false
	}
	tb.removeLocked(others[i], errDisplaced)
	return true
}

// Find returns the transfer that r names, or nil.
func (tb *Table) Find(r *http.Request) *Transfer {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return tb.findLocked(r.Header.Get(Header))
}

func (tb *Table) findLocked(id string) *Transfer {
	if i := slices.IndexFunc(tb.transfers, func(t *Transfer) bool { return t.id == id }); i >= 0 {
		return tb.transfers[i]
	}
	return nil
}

func (tb *Table) remove(t *Transfer, cause error) {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	tb.removeLocked(t, cause)
}

func (tb *Table) removeLocked(t *Transfer, cause error) {
	tb.transfers = slices.DeleteFunc(tb.transfers, func(other *Transfer) bool { return other == t })
	t.end(cause)
}

// stop ends each transfer with its connection, because the node accepts no other.
func (tb *Table) stop() {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	tb.isStopping = true
	for _, t := range tb.transfers {
		t.stopWaiting()
	}
}

// removeAfter returns the timer that ends a transfer whose client does not return.
func (tb *Table) removeAfter(t *Transfer, timeout time.Duration) *time.Timer {
	return time.AfterFunc(timeout, func() { tb.remove(t, errNotResumed) })
}
