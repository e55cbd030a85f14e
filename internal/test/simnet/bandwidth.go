package simnet

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// Each packet carries up to packetPayloadSize bytes, behind the headers of Ethernet, IP and TCP.
	packetPayloadSize = 1448
	packetHeaderSize  = 66
	// maxBurstSize is the most bytes that reach a reader together. It is one TLS record, of which a reader can use no part.
	maxBurstSize = 16<<10 + 22
	// The bandwidth is divided whenever the fastest busy link has carried bytesPerDivision, within these bounds.
	bytesPerDivision                       = 256
	minShapingInterval, maxShapingInterval = 100 * time.Microsecond, time.Millisecond
)

// Traffic counts the bytes of a host with a bandwidth, with their packets' headers.
type Traffic struct {
	Requests  int64 // sent on connections that the host has dialed
	Responses int64 // sent on connections that it has accepted
	Datagrams int64 // sent over UDP
	Received  int64
}

// Sent returns all bytes that have left the host.
func (t Traffic) Sent() int64 { return t.Requests + t.Responses + t.Datagrams }

// SetBandwidth limits the host's uplink and downlink, in bits per second, and resets its Traffic. Connections share each
// equally, and what one cannot use goes to the others. There is no loss, no slow start and no acknowledgement.
//
// Only traffic between two hosts with a bandwidth is limited and counted, so a client on any other host is local to all.
// SetBandwidth needs RunSimulated.
func (n *Network) SetBandwidth(uplink, downlink float64) {
	if !n.isSimulated {
		n.t.Fatal("bandwidth needs simulated time: use simnet.RunSimulated")
	}
	n.shaper.mu.Lock()
	defer n.shaper.mu.Unlock()
	n.nic.up.bytesPerSecond = uplink / 8
	n.nic.down.bytesPerSecond = downlink / 8
	n.nic.traffic = Traffic{}
}

// Traffic returns what the host has sent and received since SetBandwidth.
func (n *Network) Traffic() Traffic {
	n.shaper.mu.Lock()
	defer n.shaper.mu.Unlock()
	return n.nic.traffic
}

// SetSourceAddress makes the host's simulated connections come from ip, instead of the loopback address that all hosts
// share. Call it before the host dials.
func (n *Network) SetSourceAddress(ip netip.Addr) { n.nic.source = ip }

// nic is the network interface of a host.
type nic struct {
	source   netip.Addr
	up, down capacity
	traffic  Traffic
}

// capacity is one direction of a nic.
type capacity struct {
	bytesPerSecond float64 // 0 means unlimited
	left           float64 // bytes, in the current interval
	waiting        int     // flows that have yet to take their share of left
}

// flow is the queue of one direction of a connection, or of one datagram.
type flow struct {
	shaper   *shaper
	from, to *nic
	sent     *int64                       // the field of from.traffic that counts this flow
	deliver  func(size int) (isOpen bool) // called without the shaper's lock

	bursts      []int   // sizes of the queued payloads
	queued      int     // their bytes on the wire
	transmitted float64 // the part of queued that has passed both interfaces
}

// shaper divides the bandwidth of all hosts. Its goroutine runs only while a flow has bytes.
type shaper struct {
	mu        sync.Mutex // guards every nic and flow; taken after stream.mu
	flows     []*flow    // those with queued bytes
	isRunning bool
}

// attachFlows subjects a connection that n has dialed to the bandwidth of both hosts.
func (n *Network) attachFlows(c *conn, target string) {
	near := &n.nic
	far := &n.Host(target).nic
	c.out.flow = &flow{shaper: &n.shaper, from: near, to: far, sent: &near.traffic.Requests, deliver: c.out.deliver}
	c.in.flow = &flow{shaper: &n.shaper, from: far, to: near, sent: &far.traffic.Responses, deliver: c.in.deliver}
}

// chargeDatagram takes a datagram's bytes from the bandwidth of both hosts. The datagram itself does not wait.
func (n *Network) chargeDatagram(target string, size int) {
	f := &flow{shaper: &n.shaper, from: &n.nic, to: &n.Host(target).nic, sent: &n.nic.traffic.Datagrams}
	f.deliver = func(int) bool { return true }
	if f.isShaped() {
		f.enqueue(size)
	}
}

// deliver makes the next size bytes of a shaped stream readable, after the link's delay.
func (s *stream) deliver(size int) (isOpen bool) {
	s.update(func() {
		s.segments = append(s.segments, segment{size, time.Now().Add(time.Duration(s.link.delay.Load()))})
		isOpen = !s.isReaderClosed && !s.isReset
	})
	return isOpen
}

// isShaped reports whether f, which may be nil, runs between two hosts with a bandwidth.
func (f *flow) isShaped() bool {
	if f == nil {
		return false
	}
	f.shaper.mu.Lock()
	defer f.shaper.mu.Unlock()
	return f.from != f.to && f.from.up.bytesPerSecond > 0 && f.to.down.bytesPerSecond > 0
}

func (f *flow) enqueue(size int) {
	s := f.shaper
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.queued == 0 {
		s.flows = append(s.flows, f)
	}
	for ; size > 0; size -= maxBurstSize {
		burst := min(size, maxBurstSize)
		f.bursts = append(f.bursts, burst)
		f.queued += sizeOnWire(burst)
	}
	if !s.isRunning {
		s.isRunning = true
		go s.run()
	}
}

// sizeOnWire adds the headers to a payload. A large one shares its last packet with the next.
func sizeOnWire(payload int) int {
	return payload + max(packetHeaderSize, payload*packetHeaderSize/packetPayloadSize)
}

// run transmits until all queues are empty.
func (s *shaper) run() {
	for isRunning := true; isRunning; {
		interval := s.chooseInterval()
		time.Sleep(interval)
		var closed []*flow
		for _, a := range s.transmit(interval) {
			if !a.flow.deliver(a.size) {
				closed = append(closed, a.flow)
			}
		}
		s.mu.Lock()
		for _, f := range closed {
			s.flows = slices.DeleteFunc(s.flows, func(other *flow) bool { return other == f })
		}
		isRunning = len(s.flows) > 0
		s.isRunning = isRunning
		s.mu.Unlock()
	}
}

// chooseInterval returns the time until the next division. Each costs processor time, and slow links need fewer.
func (s *shaper) chooseInterval() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	fastest := 1.0
	for _, f := range s.flows {
		fastest = max(fastest, f.from.up.bytesPerSecond, f.to.down.bytesPerSecond)
	}
	interval := time.Duration(bytesPerDivision / fastest * float64(time.Second))
	return min(max(interval, minShapingInterval), maxShapingInterval)
}

// arrival is a burst that has passed both interfaces.
type arrival struct {
	flow *flow
	size int
}

// transmit spends the bandwidth of one interval.
func (s *shaper) transmit(interval time.Duration) (arrivals []arrival) {
	s.mu.Lock()
	defer s.mu.Unlock()
	divideBandwidth(slices.Clone(s.flows), interval)
	for _, f := range s.flows {
		for len(f.bursts) > 0 && f.transmitted >= float64(sizeOnWire(f.bursts[0])) {
			size := sizeOnWire(f.bursts[0])
			arrivals = append(arrivals, arrival{f, f.bursts[0]})
			f.bursts = f.bursts[1:]
			f.queued -= size
			f.transmitted -= float64(size)
			*f.sent += int64(size)
			f.to.traffic.Received += int64(size)
		}
	}
	s.flows = slices.DeleteFunc(s.flows, func(f *flow) bool { return f.queued == 0 })
	return arrivals
}

// divideBandwidth gives each flow an equal share of its busier interface, and repeats that with what is left. It modifies flows.
func divideBandwidth(flows []*flow, interval time.Duration) {
	for _, f := range flows {
		f.from.up.left = f.from.up.bytesPerSecond * interval.Seconds()
		f.to.down.left = f.to.down.bytesPerSecond * interval.Seconds()
	}
	for len(flows) > 0 {
		for _, f := range flows {
			f.from.up.waiting++
			f.to.down.waiting++
		}
		for _, f := range flows {
			share := min(f.from.up.share(), f.to.down.share(), float64(f.queued)-f.transmitted)
			f.from.up.take(share)
			f.to.down.take(share)
			f.transmitted += share
		}
		flows = slices.DeleteFunc(flows, func(f *flow) bool {
			return f.transmitted >= float64(f.queued) || f.from.up.left < 1 || f.to.down.left < 1
		})
	}
}

func (c *capacity) share() float64 { return c.left / float64(c.waiting) }

func (c *capacity) take(bytes float64) {
	c.left -= bytes
	c.waiting--
}
