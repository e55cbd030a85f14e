package simnet

import (
	"sync/atomic"
	"time"
)

// link is the state of the path between two hosts, in both directions.
type link struct {
	isCut  atomic.Bool
	isHeld atomic.Bool
	delay  atomic.Int64 // nanoseconds, one way
}

func (f *fabric) findLink(a, b string) *link {
	key := [2]string{min(a, b), max(a, b)}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.links[key] == nil {
		f.links[key] = &link{}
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

// Heal undoes Cut and Hold.
func (n *Network) Heal(a, b string) {
	l := n.findLink(a, b)
	l.isCut.Store(false)
	l.isHeld.Store(false)
	for _, c := range n.listConns() {
		c.in.update(func() {})
	}
}
