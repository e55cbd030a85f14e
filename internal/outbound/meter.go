package outbound

import (
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
)

// Meter counts the bytes of connections in both directions. On Linux that includes the headers of TCP and IP, repeated
// packets, and bytes that have arrived but are never read. The zero value is ready to use.
type Meter struct {
	total atomic.Int64

	mu   sync.Mutex // guards open
	open map[*MeteredConn]bool
}

// Load returns the count. It is cheap, and has what only the kernel knows as of the last call of Sample.
func (m *Meter) Load() int64 { return m.total.Load() }

// Add counts bytes that another Meter has measured.
func (m *Meter) Add(bytes int64) { m.total.Add(bytes) }

// Sample asks the kernel about the open connections, and returns the count.
func (m *Meter) Sample() int64 {
	m.mu.Lock()
	open := slices.Collect(maps.Keys(m.open))
	m.mu.Unlock()

	for _, conn := range open {
		conn.sample()
	}
	return m.Load()
}

// Wrap returns a connection that counts the bytes of a new socket.
func (m *Meter) Wrap(socket net.Conn) *MeteredConn {
	conn := &MeteredConn{Conn: socket, meter: m}
	m.add(conn)
	return conn
}

func (m *Meter) add(conn *MeteredConn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open == nil {
		m.open = map[*MeteredConn]bool{}
	}
	m.open[conn] = true
}

func (m *Meter) remove(conn *MeteredConn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.open, conn)
}

// MeteredConn is a connection of a Meter.
type MeteredConn struct {
	net.Conn // the socket

	mu       sync.Mutex // guards the fields below; it is taken before that of a Meter
	meter    *Meter
	isClosed bool
	passed   int64 // bytes that were read or written
	kernel   socketCounts
	counted  int64
}

// socketCounts is what the kernel has sent and received for a connection, in bytes.
type socketCounts struct{ payload, headers int64 }

// Read implements net.Conn.
func (c *MeteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.count(n, socketCounts{})
	return n, err
}

// Write implements net.Conn.
func (c *MeteredConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.count(n, socketCounts{})
	return n, err
}

// Close implements net.Conn.
func (c *MeteredConn) Close() error {
	c.sample()

	c.mu.Lock()
	c.isClosed = true
	c.meter.remove(c)
	c.mu.Unlock()
	return c.Conn.Close()
}

// MoveTo makes the further bytes of c count for another Meter.
func (c *MeteredConn) MoveTo(m *Meter) {
	c.sample()

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isClosed {
		c.meter.remove(c)
		c.meter = m
		m.add(c)
	}
}

func (c *MeteredConn) sample() { c.count(0, readSocketCounts(c.Conn)) }

func (c *MeteredConn) count(passed int, kernel socketCounts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.passed += int64(passed)
	c.kernel.payload = max(c.kernel.payload, kernel.payload)
	c.kernel.headers = max(c.kernel.headers, kernel.headers)

	// Both count the same bytes, and either may be ahead.
	total := max(c.passed, c.kernel.payload) + c.kernel.headers
	c.meter.total.Add(total - c.counted)
	c.counted = total
}
