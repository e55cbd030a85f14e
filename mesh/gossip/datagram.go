package gossip

import "github.com/hashicorp/memberlist"

// SendDatagram sends a short, encrypted message to the node id, at its last known address. The message may be lost.
// SendDatagram does not block.
func (m *Members) SendDatagram(id string, datagram []byte) {
	to := memberlist.Address{Name: id}
	m.mu.Lock()
	if e, isKnown := m.entries[id]; isKnown {
		to.Addr = e.Gossip
	}
	m.mu.Unlock()
	if to.Addr != "" {
		_ = m.list.SendToAddress(to, datagram) // the caller must expect losses anyway
	}
}

// HandleDatagrams makes handle receive the messages of SendDatagram from now on. It must neither block nor keep them.
func (m *Members) HandleDatagrams(handle func(datagram []byte)) { m.datagramHandler.Store(&handle) }

// NotifyMsg is called for each datagram, without memberlist's lock.
func (c delegate) NotifyMsg(datagram []byte) {
	if handle := c.m.datagramHandler.Load(); handle != nil {
		(*handle)(datagram)
	}
}
