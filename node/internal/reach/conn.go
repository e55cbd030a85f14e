package reach

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

// conn is an outbound connection to a member. It records whether the member responds, which is the
// evidence that costs no traffic.
type conn struct {
	net.Conn
	monitor *Monitor
	link    *link
	relay   string // "" for a direct connection

	waitingSince atomic.Int64 // Monitor.uptime of the first write since the last read; 0 if there is none
	isStalled    atomic.Bool  // a write has had no response for Timing.Stall
	activeAt     atomic.Int64 // Monitor.uptime of the last read or write
	unneededAt   int64        // Monitor.uptime when a tunnel's link had returned, or 0; guarded by Monitor.mu
}

// Connect opens a connection to the peer port of member id, which listens at addr. If the link is
// broken and another member reaches both ends, the connection is a tunnel through that member. The
// caller authenticates the other end.
func (m *Monitor) Connect(ctx context.Context, id, addr string) (net.Conn, error) {
	m.mu.Lock()
	l := m.links[id]
	isHopeless := l != nil && l.dropsLargePackets && l.member.IsUp // probes find the link's return
	m.mu.Unlock()
	if l == nil {
		return m.connectWithoutLink(ctx, id, addr)
	}
	if c := m.connectThroughRelay(ctx, l, id); c != nil {
		return c, nil
	}
	if isHopeless {
		return nil, errHandshakeStalled
	}
	slow := time.AfterFunc(m.cfg.Timing.Stall, func() { m.suspect(l) })
	began := time.Now()
	c, err := m.dialAddr(ctx, id, addr, m.cfg.Timing.Connect)
	slow.Stop()
	if err == nil {
		m.recordRoundTrip(id, time.Since(began))
		return m.track(c, l, ""), nil
	}
	m.suspect(l)
	if c := m.connectThroughRelay(ctx, l, id); c != nil { // a relay may have been found during the dial
		return c, nil
	}
	return nil, err
}

// connectWithoutLink opens a direct connection to a node that the last tick did not list. It registers that all the same,
// because Raft keeps using the connections that it opens in a member's first second.
func (m *Monitor) connectWithoutLink(ctx context.Context, id, addr string) (net.Conn, error) {
	began := time.Now()
	raw, err := m.dialAddr(ctx, id, addr, m.cfg.Timing.Connect)
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &conn{Conn: raw, monitor: m, link: m.findOrCreateLink(id)}
	c.link.recordRoundTrip(time.Since(began))
	m.conns[c] = struct{}{}
	return c, nil
}

// findOrCreateLink returns the link that all connections to a node share. The caller holds m.mu.
func (m *Monitor) findOrCreateLink(id string) *link {
	if l := m.links[id]; l != nil {
		return l
	}
	for c := range m.conns {
		if c.link.member.ID == id {
			return c.link
		}
	}
	return &link{member: Member{ID: id}}
}

// connectThroughRelay returns a tunnel through the link's relay, or nil if it has none. A relay that
// fails is dropped, which starts the search for another.
func (m *Monitor) connectThroughRelay(ctx context.Context, l *link, id string) net.Conn {
	m.mu.Lock()
	relay := l.relay
	m.mu.Unlock()
	if relay == "" {
		return nil
	}
	c, err := m.openTunnel(ctx, relay, id)
	if err == nil {
		return m.track(c, l, relay)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if ctx.Err() == nil && l.relay == relay {
		m.cfg.Log.Debug("a relay has failed", "member", id, "relay", relay, "error", err)
		l.relay = ""
	}
	return nil
}

func (m *Monitor) dialAddr(ctx context.Context, id, addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return m.cfg.DialTCP(ctx, id, addr)
}

// dialMember opens a direct TCP connection to the member's current address.
func (m *Monitor) dialMember(ctx context.Context, id string, timeout time.Duration) (net.Conn, error) {
	addr, ok := m.cfg.Resolve(id)
	if !ok {
		return nil, errNoAddress
	}
	return m.dialAddr(ctx, id, addr, timeout)
}

// suspect schedules a probe of l, unless it is known to be broken.
func (m *Monitor) suspect(l *link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l.isSuspect = l.isSuspect || !l.isBroken()
}

// track wraps a new connection and registers it until it is closed.
func (m *Monitor) track(raw net.Conn, l *link, relay string) net.Conn {
	c := &conn{Conn: raw, monitor: m, link: l, relay: relay}
	c.activeAt.Store(m.uptime())
	m.mu.Lock()
	defer m.mu.Unlock()
	m.conns[c] = struct{}{}
	if relay == "" && !l.dropsLargePackets {
		m.markWorking(l)
	}
	return c
}

// flagStalledAndListObsolete marks a link as suspect if a connection over it has waited too long for a
// response. It returns the connections that should be closed, so that their users reconnect on a better
// route. The caller holds m.mu.
func (m *Monitor) flagStalledAndListObsolete() (obsolete []*conn) {
	now := m.uptime()
	timing := m.cfg.Timing
	isOlder := func(at int64, age time.Duration) bool { return now-at > int64(age) }
	for c := range m.conns {
		l := c.link
		firstHop := l
		if c.relay != "" {
			firstHop = m.links[c.relay]
		}
		if since := c.waitingSince.Load(); since != 0 && isOlder(since, timing.Stall) && firstHop != nil && c.waitingSince.CompareAndSwap(since, 0) {
			firstHop.isSuspect = firstHop.isSuspect || !firstHop.isBroken()
			firstHop.needsHandshake = true
			c.isStalled.Store(true)
		}
		var isObsolete bool
		switch {
		case c.relay == "" && l.dropsLargePackets && l.isConfirmed: // its heartbeats would keep a leader that cannot replicate
			isObsolete = true
		case c.relay == "" && !l.isBroken(): // a firewall or NAT may have forgotten this one connection
			isObsolete = c.isStalled.Load() && c.countRetransmissions() >= maxRetransmissions
		case c.relay == "": // established connections survive a firewall that only blocks new ones
			isObsolete = l.relay != "" && isOlder(l.heardAt.Load(), timing.Stall)
		case firstHop == nil || firstHop.isBroken():
			isObsolete = true
		case l.isBroken():
			c.unneededAt = 0
			isObsolete = l.relay != "" && l.relay != c.relay
		case c.unneededAt == 0:
			c.unneededAt = now
		default: // a request in progress gets time to finish
			isObsolete = isOlder(c.activeAt.Load(), timing.Connect) || isOlder(c.unneededAt, timing.Confirm)
		}
		if isObsolete {
			obsolete = append(obsolete, c)
		}
	}
	return obsolete
}

// maxRetransmissions is how often in a row a packet may be lost over a link that works. That takes at least 13 seconds,
// and longer on a slow link. The kernel would go on for a quarter of an hour, and a push waits minutes for a slow disk.
const maxRetransmissions = 6

func (c *conn) countRetransmissions() int {
	if own, ok := c.Conn.(interface{ Retransmissions() int }); ok { // a network stack other than the kernel's
		return own.Retransmissions()
	}
	return readRetransmissions(c.Conn)
}

func (c *conn) Write(p []byte) (int, error) {
	now := c.monitor.uptime()
	c.activeAt.Store(now)
	c.waitingSince.CompareAndSwap(0, now)
	return c.Conn.Write(p)
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		now := c.monitor.uptime()
		c.activeAt.Store(now)
		c.waitingSince.Store(0)
		c.isStalled.Store(false)
		if c.relay == "" {
			c.link.heardAt.Store(now)
		}
	}
	return n, err
}

// Close implements net.Conn. Like closing a TCP connection, it neither blocks nor calls back into the
// caller, which may hold a lock. A tunnel is a TLS connection whose Close does both, for at most five
// seconds, so it is closed in the background.
func (c *conn) Close() error {
	c.monitor.mu.Lock()
	_, isOpen := c.monitor.conns[c]
	delete(c.monitor.conns, c)
	c.monitor.mu.Unlock()
	if c.relay == "" {
		return c.Conn.Close()
	}
	if isOpen {
		_ = c.SetDeadline(time.Now()) // ends reads and writes at once
		time.AfterFunc(0, func() { _ = c.Conn.Close() })
	}
	return nil
}
