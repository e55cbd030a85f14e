package mesh

import (
	"cmp"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Cause is what bytes go from one zone to another for.
type Cause string

// The causes, in order of their right of way; pulls and pushes have the same.
const (
	CausePull      Cause = "pull"      // a client waits for them
	CausePush      Cause = "push"      // uploads, and the copies that a push makes
	CauseRepair    Cause = "repair"    // there are fewer copies than there should be
	CauseRebalance Cause = "rebalance" // there are enough, but they have other owners
)

// priority returns the right of way of c, the lowest first, or -1 for what is no
// cause.
func (c Cause) priority() int {
	switch c {
	case CausePull, CausePush:
		return 0
	case CauseRepair:
		return 1
	case CauseRebalance:
		return 2
	}
	return -1
}

// causeHeader is the header by which a node says to one of another zone what the
// body of a request, or of its answer, crosses for.
const causeHeader = "Flotilla-Cause"

// Traffic is how many bytes of blobs went from one zone to another.
type Traffic struct {
	From  string `json:"from"`
	To    string `json:"to"`
	Cause Cause  `json:"cause"`
	Bytes int64  `json:"bytes"`
}

func (t Traffic) compare(o Traffic) int {
	return cmp.Or(cmp.Compare(t.From, o.From), cmp.Compare(t.To, o.To),
		cmp.Compare(t.Cause.priority(), o.Cause.priority()), cmp.Compare(t.Cause, o.Cause))
}

// trafficCounters counts the bytes between this zone and others. It has an entry per
// zone, direction and cause at most; the zero value is ready.
type trafficCounters struct {
	mu    sync.Mutex
	bytes map[Traffic]*atomic.Int64 // by the route, whose Bytes are 0
}

// counter returns the counter of a route.
func (t *trafficCounters) counter(from, to string, cause Cause) *atomic.Int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	route := Traffic{From: from, To: to, Cause: cause}
	n := t.bytes[route]
	if n == nil {
		if t.bytes == nil {
			t.bytes = map[Traffic]*atomic.Int64{}
		}
		n = new(atomic.Int64)
		t.bytes[route] = n
	}
	return n
}

// Traffic returns the bytes that this node received from other zones and sent
// to them, in order. A byte is received at one node and sent by one: sums of
// either over all nodes are those of the mesh.
func (b *Blobs) Traffic() (received, sent []Traffic) {
	for _, route := range b.traffic.list() {
		if route.To == b.zone {
			received = append(received, route)
		} else {
			sent = append(sent, route)
		}
	}
	return received, sent
}

// list returns all that was counted, in order.
func (t *trafficCounters) list() []Traffic {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []Traffic
	for route, n := range t.bytes {
		route.Bytes = n.Load()
		all = append(all, route)
	}
	slices.SortFunc(all, Traffic.compare)
	return all
}

// addTraffic adds up two lists.
func addTraffic(a, b []Traffic) []Traffic {
	return mergeSums(a, b, Traffic.compare, func(sum *Traffic, t Traffic) { sum.Bytes += t.Bytes })
}

// mergeSums returns the entries of two lists in order, with those that are equal added up.
func mergeSums[T any](a, b []T, compare func(T, T) int, add func(sum *T, one T)) []T {
	var sum []T
	all := slices.Concat(a, b)
	slices.SortStableFunc(all, compare)
	for _, one := range all {
		if n := len(sum); n > 0 && compare(sum[n-1], one) == 0 {
			add(&sum[n-1], one)
		} else {
			sum = append(sum, one)
		}
	}
	return sum
}

// remoteZoneOf returns the zone of node, if that is another one than this node's. What is
// outside counts as a zone.
func (b *Blobs) remoteZoneOf(node string) (string, bool) {
	if node == upstreamID {
		return upstreamID, true
	}
	n, known := b.members.Ring().Node(node)
	return n.Zone, known && n.Zone != b.zone
}

// hasOtherZones reports whether the mesh has other zones.
func (b *Blobs) hasOtherZones() bool {
	return slices.ContainsFunc(b.members.Ring().Nodes(), func(n ring.Node) bool { return n.Zone != b.zone })
}

// setCauseHeader says on a request to node what its body, or that of the answer, is
// for; and returns the counter of what is sent there, if that is another zone.
func (b *Blobs) setCauseHeader(h http.Header, node string, cause Cause) *atomic.Int64 {
	zone, other := b.remoteZoneOf(node)
	if !other {
		return nil
	}
	h.Set(causeHeader, string(cause))
	return b.traffic.counter(b.zone, zone, cause)
}

// remoteZoneAndCause returns the zone of the sender of r, where it is another one, and
// what it said with announce. A node that said nothing knows nothing of rates yet, and
// would take being held back for a failure.
func (b *Blobs) remoteZoneAndCause(r *http.Request) (zone string, cause Cause, ok bool) {
	zone, other := b.remoteZoneOf(callerID(r.Context()))
	cause = Cause(r.Header.Get(causeHeader))
	return zone, cause, other && cause.priority() >= 0
}

// isKnownZone reports whether zone is one of the mesh, or what is outside.
func (b *Blobs) isKnownZone(zone string) bool {
	if zone == upstreamID {
		return true
	}
	for _, n := range b.members.Ring().Nodes() {
		if n.Zone == zone {
			return true
		}
	}
	return false
}

// blobResponseWriter is the way of a blob to the node that sent r. A node of another zone may
// be held back by that zone's rate, and then takes no bytes for a while.
func (b *Blobs) blobResponseWriter(w http.ResponseWriter, r *http.Request) io.Writer {
	out := deadlineWriter{w, http.NewResponseController(w), b.timeouts.Stall}
	if zone, cause, ok := b.remoteZoneAndCause(r); ok {
		out.timeout = b.timeouts.Persist
		out.w = countingWriter{w, b.traffic.counter(b.zone, zone, cause)}
	}
	return out
}

// countingWriter counts what is written.
type countingWriter struct {
	io.Writer
	n *atomic.Int64
}

// Write implements io.Writer.
func (c countingWriter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.n.Add(int64(n))
	return n, err
}
