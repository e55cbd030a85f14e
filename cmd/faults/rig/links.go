package rig

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	tunDevice = "/dev/net/tun"
	// maxQueueDelay is the size of a link's buffer. A packet that would wait longer is dropped.
	maxQueueDelay = 100 * time.Millisecond
	// maxPacketsInFlight bounds the packets that one direction of a link holds.
	maxPacketsInFlight = 1 << 14
)

// Link describes the network between any two zones. Each direction of each pair of zones has
// the whole rate.
type Link struct {
	RoundTrip time.Duration
	Mbit      int // per second, IP headers included
}

// TransferTime is how long the link needs to send so many bytes, without its delay.
func (l Link) TransferTime(size int64) time.Duration {
	return time.Duration(size * 8 * int64(time.Microsecond) / int64(l.Mbit))
}

// links carries the packets between zones. The router sends them into a TUN device, and
// gets them back when they are due: not every kernel has netem.
type links struct {
	tun     *os.File
	shape   atomic.Pointer[Link]
	offered atomic.Int64 // bytes of all packets, dropped ones included
	running sync.WaitGroup
}

// packet is an IP packet in transit across a link.
type packet struct {
	data []byte
	due  time.Time
}

// linkQueue is one direction of a link.
type linkQueue struct {
	idleAt  time.Time // when the link will have sent all that it has accepted
	packets chan packet
}

// ShapeLinks gives all links between zones this delay and rate. A later call changes them.
func (r *Rig) ShapeLinks(ctx context.Context, shape Link) error {
	if r.links != nil {
		r.links.shape.Store(&shape)
		return nil
	}
	device := fmt.Sprint("links", r.cfg.Network)
	tun, err := openTun(device)
	if err != nil {
		return err
	}
	l := &links{tun: tun}
	l.shape.Store(&shape)
	r.links = l
	zones := map[netip.Addr]string{}
	var script strings.Builder
	fmt.Fprintf(&script, "link set %s txqueuelen %d up\n", device, maxPacketsInFlight)
	for _, n := range r.nodes {
		zones[netip.MustParseAddr(n.Host)] = n.Zone
		fmt.Fprintf(&script, "rule add iif %s lookup %d\n", n.line(), n.routingTable())
		for _, other := range r.nodes {
			if other.Zone != n.Zone {
				fmt.Fprintf(&script, "route add %s dev %s table %d\n", other.Host, device, n.routingTable())
			}
		}
	}
	l.running.Go(func() { l.receive(zones) })
	// Packets return from the device with a source address that is routed elsewhere.
	for _, name := range []string{"all", device} {
		if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+name+"/rp_filter", []byte("0"), 0); err != nil {
			return err
		}
	}
	return command(ctx, script.String(), "ip", "-batch", "-")
}

// LinkBytes returns how many bytes the nodes have sent to other zones since ShapeLinks.
func (r *Rig) LinkBytes() int64 { return r.links.offered.Load() }

// routingTable holds the router's routes from the node to other zones.
func (n *Node) routingTable() int { return 1000*(n.rig.cfg.Network+1) + n.number }

func (r *Rig) removeLinks(ctx context.Context) error {
	if r.links == nil {
		return nil
	}
	err := r.links.tun.Close()
	r.links.running.Wait()
	var script strings.Builder
	for _, n := range r.nodes {
		fmt.Fprintf(&script, "rule del iif %s lookup %d\n", n.line(), n.routingTable())
	}
	return errors.Join(err, command(ctx, script.String(), "ip", "-batch", "-"))
}

// receive puts each packet into the queue of its link, until the device is closed.
func (l *links) receive(zones map[netip.Addr]string) {
	queues := map[[2]string]*linkQueue{}
	buffer := make([]byte, 1<<16)
	for {
		size, err := l.tun.Read(buffer)
		if err != nil {
			break
		}
		if size < 20 || buffer[0]>>4 != 4 { // the kernel also sends IPv6 router solicitations
			continue
		}
		direction := [2]string{zones[netip.AddrFrom4([4]byte(buffer[12:]))], zones[netip.AddrFrom4([4]byte(buffer[16:]))]}
		q := queues[direction]
		if q == nil {
			q = &linkQueue{packets: make(chan packet, maxPacketsInFlight)}
			queues[direction] = q
			l.running.Go(func() { q.deliver(l.tun) })
		}
		l.offered.Add(int64(size))
		q.add(buffer[:size], *l.shape.Load(), time.Now())
	}
	for _, q := range queues {
		close(q.packets)
	}
}

// add queues a copy of a packet that arrives now, or drops it if the link's buffer is full.
func (q *linkQueue) add(data []byte, shape Link, now time.Time) {
	wait := max(0, q.idleAt.Sub(now))
	if wait > maxQueueDelay || len(q.packets) == cap(q.packets) {
		return
	}
	q.idleAt = now.Add(wait + shape.TransferTime(int64(len(data))))
	q.packets <- packet{bytes.Clone(data), q.idleAt.Add(shape.RoundTrip / 2)}
}

// deliver writes each packet when it is due, until the queue is closed.
func (q *linkQueue) deliver(to io.Writer) {
	for p := range q.packets {
		time.Sleep(time.Until(p.due))
		_, _ = to.Write(p.data) // a link may lose a packet
	}
}
