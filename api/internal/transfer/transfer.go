package transfer

import (
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// desertionDelay is how long a connected client may keep a read or a write waiting before it counts as absent.
const desertionDelay = time.Minute

var (
	errCancelled  = oci.ErrUploadInvalid.Because("the client has cancelled the request")
	errReplaced   = oci.ErrUploadInvalid.Because("the connection broke, or another has taken its place")
	errOutOfReach = oci.ErrConflict.Because("the transfer cannot resume at these offsets")
	errCutShort   = oci.ErrConflict.Because("the transfer has failed at the node, whose log has the cause")
)

// Connection is one HTTP request that carries a transfer.
type Connection struct {
	Writer  http.ResponseWriter
	Request *http.Request
	// Abort makes the current and all later reads and writes fail. It must not block.
	Abort func()
	// BodyOffset is where the request's body goes on, and ResponseOffset where the response does.
	BodyOffset, ResponseOffset int64

	detached  chan struct{}  // closed once it no longer carries the transfer
	users     sync.WaitGroup // the handler's reads and writes
	hasStatus bool           // the header is written; guarded by Transfer.writing
}

// Transfer is a request whose handler outlasts a connection. Afterwards it keeps the end of the response, which the
// client may have missed.
type Transfer struct {
	Account string // the sender

	table    *Table
	id       string
	target   string // path and query of the first request
	kind     Kind
	ctx      context.Context // of the handler; ends when the transfer leaves the table
	cancel   context.CancelCauseFunc
	finished chan struct{} // closed when the handler has returned
	err      error         // its result

	mu        sync.Mutex
	current   *Connection   // nil while the client is away
	attached  chan struct{} // closed and replaced when current is set
	timeout   time.Duration // how long the client may stay away
	expiry    *time.Timer   // runs while it is
	waitBegan time.Time     // of the handler's pending read or write; zero without one

	reading    lock.Mutex // held while a connection's body is read
	received   atomic.Int64
	isBodyRead bool

	writing lock.Mutex // held while a connection is written to, and guards the fields below
	status  int        // 0 until the handler has written its header
	header  http.Header
	sent    Window
	spilled spill
}

func newTransfer(r *http.Request, table *Table, id string, kind Kind, account string) *Transfer {
	t := &Transfer{
		Account: account, table: table, id: id, target: r.RequestURI, kind: kind, timeout: Timeout,
		finished: make(chan struct{}), attached: make(chan struct{}),
	}
	t.ctx, t.cancel = context.WithCancelCause(context.WithoutCancel(r.Context()))
	context.AfterFunc(t.ctx, t.clearSpill)
	return t
}

// Serve runs the handler of the first request, and returns its error.
func (t *Transfer) Serve(first *Connection, handle func(http.ResponseWriter, *http.Request) error) error {
	release := t.attach(first)
	defer release()
	defer close(t.finished)

	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	r := first.Request.WithContext(ctx)
	r.Body = io.NopCloser(requestBody{t})
	t.err = errCutShort // stays after a panic
	t.err = handle(response{t, first}, r)
	return t.err
}

// Received returns how many bytes of the request's body the handler has read.
func (t *Transfer) Received() int64 { return t.received.Load() }

// Cancel ends the transfer for its client.
func (t *Transfer) Cancel() { t.table.remove(t, errCancelled) }

// Resume carries the rest of the transfer over c, and returns the handler's error.
func (t *Transfer) Resume(c *Connection) error {
	t.detach(t.loadCurrent()) // the node may not have noticed the break
	release, err := t.attachAndCatchUp(c)
	if err != nil {
		return err
	}
	defer release()
	progress.HandOver(t.ctx, c.Request.Context())

	select {
	case <-c.detached:
		return errReplaced
	case <-t.finished:
	}
	t.writing.Lock()
	defer t.writing.Unlock()
	if err := t.catchUp(c); err != nil {
		return err
	}
	return t.err
}

// attachAndCatchUp makes c the connection, and sends it what the client has missed. The caller must call release.
func (t *Transfer) attachAndCatchUp(c *Connection) (release func(), _ error) {
	t.reading.Lock()
	defer t.reading.Unlock()
	t.writing.Lock()
	defer t.writing.Unlock()
	switch {
	case t.isFinished() && t.err != nil && t.status != 0:
		return nil, errCutShort
	case c.BodyOffset < 0, c.BodyOffset > t.Received(), !t.canRepeatFrom(c.ResponseOffset):
		return nil, errOutOfReach
	}

	release = t.attach(c)
	err := t.skipKnownBody(c)
	if err == nil {
		err = t.catchUp(c)
	}
	if err != nil {
		t.detach(c)
	}
	return release, nil
}

// attach makes c the connection. The request of c must call release before it ends.
func (t *Transfer) attach(c *Connection) (release func()) {
	c.detached = make(chan struct{})
	c.Writer.Header().Set(Header, t.id)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.abortCurrent()
	t.stopExpiry()
	t.current = c
	close(t.attached)
	t.attached = make(chan struct{})

	stopWatching := context.AfterFunc(c.Request.Context(), func() { t.detach(c) })
	return func() {
		stopWatching()
		t.release(c)
	}
}

// release returns once nothing uses c any more. Unlike detach, it leaves a working connection intact.
func (t *Transfer) release(c *Connection) {
	t.mu.Lock()
	if t.current == c {
		t.clearCurrent()
	}
	t.mu.Unlock()
	c.users.Wait()
}

// detach ends the use of c, which may be nil or replaced already.
func (t *Transfer) detach(c *Connection) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == c {
		t.abortCurrent()
	}
}

// abortCurrent breaks the connection, if there is one. The caller holds t.mu.
func (t *Transfer) abortCurrent() {
	if t.current != nil {
		t.current.Abort()
		t.clearCurrent()
	}
}

// clearCurrent begins the wait for another connection. The caller holds t.mu.
func (t *Transfer) clearCurrent() {
	close(t.current.detached)
	t.current = nil
	if t.ctx.Err() == nil {
		t.expiry = t.table.removeAfter(t, t.timeout)
	}
}

// stopExpiry ends that wait. The caller holds t.mu.
func (t *Transfer) stopExpiry() {
	if t.expiry != nil {
		t.expiry.Stop()
		t.expiry = nil
	}
}

func (t *Transfer) loadCurrent() *Connection {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.current
}

// useCurrent returns the connection, or nil. The caller must call Done on its users.
func (t *Transfer) useCurrent() *Connection {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current != nil {
		t.current.users.Add(1)
	}
	return t.current
}

// awaitConnection returns nil once the transfer has one.
func (t *Transfer) awaitConnection() error {
	t.mu.Lock()
	isAttached := t.current != nil
	attached := t.attached
	t.mu.Unlock()
	if isAttached {
		return context.Cause(t.ctx)
	}

	select {
	case <-attached:
		return nil
	case <-t.finished:
		return http.ErrBodyReadAfterClose
	case <-t.ctx.Done():
		return context.Cause(t.ctx)
	}
}

// end cancels the handler. A response that is complete may still reach its client.
func (t *Transfer) end(cause error) {
	t.cancel(cause)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopExpiry()
	if !t.isFinished() {
		t.abortCurrent()
	}
}

// stopWaiting ends the transfer as soon as it has no connection.
func (t *Transfer) stopWaiting() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timeout = 0
	if t.expiry != nil {
		t.expiry.Reset(0)
	}
}

func (t *Transfer) isFinished() bool {
	select {
	case <-t.finished:
		return true
	default:
		return false
	}
}

// isDeserted reports whether the client is away, or may be behind a connection that has broken silently.
func (t *Transfer) isDeserted() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	isStalled := !t.waitBegan.IsZero() && time.Since(t.waitBegan) >= desertionDelay
	return t.expiry != nil || isStalled
}

func (t *Transfer) setWaitBegan(at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waitBegan = at
}
