package simnet

import (
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// link is the state of the path between two hosts, in both directions.
type link struct {
	hosts         [2]string
	maxPacketSize atomic.Int64 // bytes with headers; 0 if there is no limit
	isCut         atomic.Bool
	isHeld        atomic.Bool
	delay         atomic.Int64 // nanoseconds, one way
	lossPercent   atomic.Int64 // of the packets in each direction
}

func (f *fabric) findLink(a, b string) *link {
	key := [2]string{min(a, b), max(a, b)}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.links[key] == nil {
		f.links[key] = &link{hosts: key}
	}
	return f.links[key]
}

// Cut resets the connections between two hosts, refuses new ones and drops datagrams, like a firewall that rejects.
func (n *Network) Cut(a, b string) {
	l := n.findLink(a, b)
	l.isCut.Store(true)
	for _, c := range n.listConns() {
		if c.link == l {
			c.reset()
		}
	}
}

// Hold makes two hosts silent to each other, like a link that drops all packets. Dials and streams wait until Heal, and
// datagrams are lost.
func (n *Network) Hold(a, b string) { n.findLink(a, b).isHeld.Store(true) }

// Delay sets the time that data takes from one host to the other.
func (n *Network) Delay(a, b string, oneWay time.Duration) {
	n.findLink(a, b).delay.Store(int64(oneWay))
}

// LosePackets drops this share of the packets between two hosts at random, in both directions. Datagrams are lost. Dials, and
// the first bytes of each request and response, wait for TCP's retransmissions.
func (n *Network) LosePackets(a, b string, percent int) {
	n.findLink(a, b).lossPercent.Store(int64(percent))
}

// These are Linux's first timeouts for a lost packet. Each further one is twice as long.
const (
	synTimeout               = time.Second
	dataTimeout              = 200 * time.Millisecond
	maxRetransmissionTimeout = 2 * time.Minute
)

// drawLoss decides whether any of so many packets is lost.
func (l *link) drawLoss(packets int) bool {
	for range packets {
		if rand.Int64N(100) < l.lossPercent.Load() {
			return true
		}
	}
	return false
}

// drawLossDelay returns the time until so many packets in a row get through.
func (l *link) drawLossDelay(packets int, timeout time.Duration) (delay time.Duration) {
	for ; timeout < maxRetransmissionTimeout && l.drawLoss(packets); timeout *= 2 {
		delay += timeout
	}
	return delay
}

// These are the sizes of packets over IPv4 and Ethernet, in bytes.
const (
	interfaceMTU  = 1500
	tcpHeaderSize = 52
	udpHeaderSize = 28
)

// LimitPacketSize drops larger packets between two hosts without telling the sender, as some VPNs do. A stream stops at
// its first write that needs such a packet, until Heal.
func (n *Network) LimitPacketSize(a, b string, bytes int) {
	n.findLink(a, b).maxPacketSize.Store(int64(bytes))
}

func (l *link) isTooLarge(bytes int) bool {
	limit := int(l.maxPacketSize.Load())
	return limit > 0 && min(bytes, interfaceMTU) > limit
}

// DropConnections permanently silences the open connections between two hosts, like a router that has lost its NAT state.
// New connections work.
func (n *Network) DropConnections(a, b string) {
	l := n.findLink(a, b)
	for _, c := range n.listConns() {
		if c.link == l {
			c.in.isDropped.Store(true)
		}
	}
}

// Heal undoes Cut, Hold, LosePackets and LimitPacketSize.
func (n *Network) Heal(a, b string) {
	l := n.findLink(a, b)
	l.isCut.Store(false)
	l.isHeld.Store(false)
	l.lossPercent.Store(0)
	l.maxPacketSize.Store(0)
	for _, c := range n.listConns() {
		c.in.update(func() {})
	}
}
