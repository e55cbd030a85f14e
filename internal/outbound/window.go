package outbound

import (
	"context"
	"net"
	"sync"
)

// Window controls how much of a response the kernel buffers. Linux lets that grow to megabytes, so a reader that
// slows down would slow its link only seconds later. It has no effect on a connection that several requests share.
type Window struct {
	mu        sync.Mutex
	socket    net.Conn // of the response that is being read, or nil
	isLimited bool
}

type windowKey struct{}

// WithWindow returns a context whose latest request through a Transport is controlled by the returned Window.
func WithWindow(ctx context.Context) (context.Context, *Window) {
	w := new(Window)
	return context.WithValue(ctx, windowKey{}, w), w
}

// Limit lets the sender go on only until so many bytes are unread. It must be repeated as they are read. 0 ends
// the limit, as does the end of the response.
func (w *Window) Limit(bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.limitLocked(bytes)
}

func (w *Window) limitLocked(bytes int) {
	if w.socket != nil && (bytes > 0 || w.isLimited) {
		limitUnreadBytes(w.socket, bytes)
		w.isLimited = bytes > 0
	}
}

// attach moves w to socket. It accepts a nil Window.
func (w *Window) attach(socket net.Conn) {
	if w == nil {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	w.limitLocked(0)
	w.socket = socket
}
