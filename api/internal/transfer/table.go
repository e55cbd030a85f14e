package transfer

import (
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Kind is a group of requests that share a limit.
type Kind struct {
	Name string
	// Max is how many transfers of the kind a node keeps. Beyond it, one whose client is absent gives way to a new request.
	// If there is none, the request runs, but cannot be resumed.
	Max int
	// IsPerAccount keeps a transfer from giving way to another account. It is for requests that need no administrator.
	IsPerAccount bool
	// IsUpload lets a request replace an equal one of its account whose client is absent. The handler of a command that was
	// killed would otherwise keep the disk space that its repetition needs.
	IsUpload bool
}

// displacementTimeout is how long a request waits for the handler whose place it takes.
const displacementTimeout = 5 * time.Second

// Table holds the transfers of a node. It is safe for concurrent use.
type Table struct {
	NewScratch NewScratch // required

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
	t, displaced := tb.add(r, kind, account)
	if displaced != nil {
		select {
		case <-displaced.finished:
		case <-r.Context().Done():
		case <-time.After(displacementTimeout):
		}
	}
	return t
}

// add returns the new transfer, and the one that has given way to r. Either may be nil.
func (tb *Table) add(r *http.Request, kind Kind, account string) (t, displaced *Transfer) {
	id := r.Header.Get(Header)
	isNamed := len(id) >= minIDLength && len(id) <= maxIDLength

	tb.mu.Lock()
	defer tb.mu.Unlock()
	others := slices.DeleteFunc(slices.Clone(tb.transfers), func(t *Transfer) bool { return t.kind != kind })
	displaced = chooseDisplaced(others, r, kind, account)
	if displaced != nil {
		tb.removeLocked(displaced, errDisplaced)
	}

	hasRoom := displaced != nil || len(others) < kind.Max
	if !hasRoom || !isNamed || tb.isStopping || tb.findLocked(id) != nil {
		return nil, displaced
	}
	t = newTransfer(r, tb, id, kind, account)
	tb.transfers = append(tb.transfers, t)
	return t, displaced
}

// chooseDisplaced returns the one of the transfers of a kind that gives way to r, or nil.
func chooseDisplaced(others []*Transfer, r *http.Request, kind Kind, account string) *Transfer {
	isRepeated := func(t *Transfer) bool {
		return kind.IsUpload && t.Account == account && t.target == r.RequestURI && !t.isFinished() && t.isDeserted()
	}
	mayGiveWay := func(t *Transfer) bool { return (!kind.IsPerAccount || t.Account == account) && t.isDeserted() }

	choices := []func(*Transfer) bool{isRepeated}
	if len(others) >= kind.Max {
		choices = append(choices, (*Transfer).isFinished, mayGiveWay)
	}
	for _, isChosen := range choices {
		if i := slices.IndexFunc(others, isChosen); i >= 0 {
			return others[i]
		}
	}
	return nil
}

// shareOfMemory returns how many bytes of its response a transfer may keep in memory.
func (tb *Table) shareOfMemory() int64 {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	var downloads int64
	for _, t := range tb.transfers {
		if !t.kind.IsUpload {
			downloads++
		}
	}
	return max(responseWindowSize/max(downloads, 1), minResponseMemory)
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
