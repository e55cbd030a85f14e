package trust

import (
	"context"
	"net"
	"net/http"

	"github.com/flotilla-registry/flotilla/node/internal/tlsbatch"
)

// ConnContext is the http.Server.ConnContext that BatchLargeWrites requires.
func ConnContext(ctx context.Context, conn net.Conn) context.Context {
	return tlsbatch.ConnContext(ctx, conn)
}

// BatchLargeWrites returns a handler for the peer port whose large writes take fewer system calls. No
// byte is held back after a Write has returned.
func BatchLargeWrites(h http.Handler) http.Handler { return tlsbatch.Handler(h) }

// NetConn returns the underlying connection, which gathers the records.
func (c *peerConn) NetConn() net.Conn { return c.Conn }
