package trust

import (
	"compress/flate"
	"io"
	"net"
)

// deflateConn compresses a connection with one DEFLATE stream in each direction, so that later
// messages can refer to earlier ones. Raft entries repeat the same digests, repositories and media
// types, and a link to another zone carries each entry once per node there.
//
// Every Write is flushed. As with TLS, the connection is unusable after any error, including a
// timeout.
type deflateConn struct {
	net.Conn
	r io.Reader
	w *flate.Writer
}

func newDeflateConn(conn net.Conn) *deflateConn {
	w, _ := flate.NewWriter(conn, flate.DefaultCompression) // fails only for an invalid level
	return &deflateConn{Conn: conn, r: flate.NewReader(conn), w: w}
}

// Read implements net.Conn.
func (c *deflateConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// Write implements net.Conn.
func (c *deflateConn) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	if err == nil {
		err = c.w.Flush()
	}
	return n, err
}
