package simnet

import (
	"errors"
	"io"
	"math/bits"
	"net"
	"sync/atomic"
	"time"
)

// latency returns the time that the first bytes of each request and response take. It keeps the clock moving while
// clients are busy, and makes round trips measurable.
func (f *fabric) latency() time.Duration {
	if !f.isSimulated {
		return 0
	}
	return 100 * time.Microsecond
}

// conn is one end of a TCP connection in memory.
type conn struct {
	fabric        *fabric
	link          *link
	in, out       *stream
	local, remote net.Addr
	isSending     atomic.Bool // nothing was read since the last write
	isClosed      atomic.Bool // set before either stream ends, so that a reader that Close wakes cannot write any more
}

func (f *fabric) newConnPair(l *link, from, to net.Addr) (near, far *conn) {
	near = &conn{fabric: f, link: l, in: f.newStream(l), out: f.newStream(l), local: from, remote: to}
	far = &conn{fabric: f, link: l, in: near.out, out: near.in, local: to, remote: from}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.conns[near] = true
	f.conns[far] = true
	if l.isCut.Load() { // Cut may have listed the connections already
		near.reset()
	}
	return near, far
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.in.read(p)
	if n > 0 {
		c.isSending.Store(false)
	}
	return n, c.wrapError("read", err)
}

func (c *conn) Write(p []byte) (int, error) {
	if c.isClosed.Load() {
		return 0, c.wrapError("write", net.ErrClosed)
	}
	c.fabric.writes.Add(1)
	var latency time.Duration
	if !c.isSending.Swap(true) { // net/http holds a mutex while it reads a body, so the rest must not need the clock
		latency = c.fabric.latency() + c.link.drawLossDelay(1, dataTimeout)
	}
	n, err := c.out.write(p, latency)
	return n, c.wrapError("write", err)
}

func (c *conn) wrapError(op string, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.local, Addr: c.remote, Err: err}
}

func (c *conn) Close() error {
	c.isClosed.Store(true)
	c.in.update(func() { c.in.isReaderClosed = true })
	c.out.update(func() { c.out.isWriterClosed = true })
	c.fabric.mu.Lock()
	defer c.fabric.mu.Unlock()
	delete(c.fabric.conns, c)
	return nil
}

// CloseWrite ends only this side's stream, as net.TCPConn does.
func (c *conn) CloseWrite() error {
	c.out.update(func() { c.out.isWriterClosed = true })
	return nil
}

// Retransmissions returns how often Linux would have repeated the first packet that a dropped connection has lost.
func (c *conn) Retransmissions() int {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	if !c.out.isDropped.Load() || len(c.out.segments) == 0 {
		return 0
	}
	waited := max(time.Since(c.out.segments[0].arrival), 0)
	return bits.Len64(uint64(waited/dataTimeout)+1) - 1
}

func (c *conn) reset() {
	c.in.update(func() { c.in.isReset = true })
	c.out.update(func() { c.out.isReset = true })
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.update(func() { c.in.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.update(func() { c.out.writeDeadline = t })
	return nil
}
