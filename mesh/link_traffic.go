package mesh

import (
	"cmp"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Cause is the reason for a transfer between zones.
type Cause string

// The causes, from highest to lowest priority. Pulls and pushes have the same priority.
const (
	CausePull      Cause = "pull"      // a client waits for the bytes
	CausePush      Cause = "push"      // uploads, and the replication of a push
	CauseRepair    Cause = "repair"    // a blob has too few copies
	CauseRebalance Cause = "rebalance" // a blob has enough copies, but not on its owners
)

// priority returns the priority of c on a link, where 0 is the highest. It returns -1 for an invalid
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

// causeHeader tells a node in another zone the Cause of the request's or the response's body.
const causeHeader = "Flotilla-Cause"

// Traffic is the number of blob bytes sent from one zone to another for one cause.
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

// trafficCounters counts the bytes between this zone and others. It has at most one entry per zone,
// direction and cause. The zero value is ready to use.
type trafficCounters struct {
	mu    sync.Mutex
	bytes map[Traffic]*atomic.Int64 // keyed by route; the keys' Bytes are 0
}

// counter returns the counter of a route, and creates it on first use.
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

// Traffic returns the bytes that this node has received from other zones and sent to them, sorted by
// route. Each byte is received by one node and sent by one, so the sum of either list over all nodes
// is the mesh's total.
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

// list returns all counters, sorted by route.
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

// addTraffic merges two lists, and adds up the bytes of equal routes.
func addTraffic(a, b []Traffic) []Traffic {
	return mergeSums(a, b, Traffic.compare, func(sum *Traffic, t Traffic) { sum.Bytes += t.Bytes })
}

// mergeSums returns the sorted entries of a and b, with entries that compare equal combined by add.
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

// remoteZoneOf returns the zone of node, and whether that is a known zone other than this node's. An
// upstream counts as a zone of its own.
func (b *Blobs) remoteZoneOf(node string) (string, bool) {
	if node == upstreamID {
		return upstreamID, true
	}
	n, known := b.members.Ring().Node(node)
	return n.Zone, known && n.Zone != b.zone
}

// hasOtherZones reports whether the mesh has a member outside this node's zone.
func (b *Blobs) hasOtherZones() bool {
	return slices.ContainsFunc(b.members.Ring().Nodes(), func(n ring.Node) bool { return n.Zone != b.zone })
}

// setCauseHeader sets causeHeader on a request to a node in another zone, and returns the counter
// for bytes sent there. For a node in this zone it does nothing and returns nil.
func (b *Blobs) setCauseHeader(h http.Header, node string, cause Cause) *atomic.Int64 {
	zone, other := b.remoteZoneOf(node)
	if !other {
		return nil
	}
	h.Set(causeHeader, string(cause))
	return b.traffic.counter(b.zone, zone, cause)
}

// remoteZoneAndCause returns the zone of r's sender and its causeHeader. ok is false if the sender
// is in this zone or sent no cause. A sender without the header is too old to know rate limits, and
// would take throttling for a failure.
func (b *Blobs) remoteZoneAndCause(r *http.Request) (zone string, cause Cause, ok bool) {
	zone, other := b.remoteZoneOf(peer.Caller(r.Context()))
	cause = Cause(r.Header.Get(causeHeader))
	return zone, cause, other && cause.priority() >= 0
}

// isKnownZone reports whether zone has a member, or is upstreamID.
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

// blobResponseWriter returns the writer for sending a blob in the response to r. For a requester in another
// zone, the writer counts the bytes and uses a longer timeout, because that zone's rate limit may pause the
// transfer.
func (b *Blobs) blobResponseWriter(w http.ResponseWriter, r *http.Request) io.Writer {
	out := deadlineWriter{w, http.NewResponseController(w), b.timeouts.Stall}
	if zone, cause, ok := b.remoteZoneAndCause(r); ok {
		out.timeout = b.timeouts.Persist
		out.w = countingWriter{w, b.traffic.counter(b.zone, zone, cause)}
	}
	return out
}

// countingWriter adds the number of bytes written to n.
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
