package link

import (
	"cmp"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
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

// IsBackground reports whether no client waits for a transfer of cause c.
func IsBackground(c Cause) bool { return c.priority() > 0 }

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

// TrafficCounters counts the bytes between this zone and others. It has at most one entry per zone,
// direction and cause. The zero value is ready to use.
type TrafficCounters struct {
	mu    sync.Mutex
	bytes map[Traffic]*atomic.Int64 // keyed by route; the keys' Bytes are 0
}

// Counter returns the counter of a route, and creates it on first use.
func (t *TrafficCounters) Counter(from, to string, cause Cause) *atomic.Int64 {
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
func (l *Links) Traffic() (received, sent []Traffic) {
	for _, route := range l.traffic.List() {
		if route.To == l.self.Zone {
			received = append(received, route)
		} else {
			sent = append(sent, route)
		}
	}
	return received, sent
}

// List returns all counters, sorted by route.
func (t *TrafficCounters) List() []Traffic {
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

// AddTraffic merges two lists, and adds up the bytes of equal routes.
func AddTraffic(a, b []Traffic) []Traffic {
	return MergeSums(a, b, Traffic.compare, func(sum *Traffic, t Traffic) { sum.Bytes += t.Bytes })
}

// MergeSums returns the sorted entries of a and b, with entries that compare equal combined by add.
func MergeSums[T any](a, b []T, compare func(T, T) int, add func(sum *T, one T)) []T {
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

// SetCauseHeader sets causeHeader on a request to a node in another zone, and returns the counter
// for bytes sent there. For a node in this zone it does nothing and returns nil.
func (l *Links) SetCauseHeader(h http.Header, node string, cause Cause) *atomic.Int64 {
	zone, other := l.self.RemoteZoneOf(node)
	if !other {
		return nil
	}
	h.Set(causeHeader, string(cause))
	return l.traffic.Counter(l.self.Zone, zone, cause)
}

// RemoteZoneAndCause returns the zone of r's sender and its causeHeader. ok is false if the sender
// is in this zone or sent no cause. A sender without the header is too old to know rate limits, and
// would take throttling for a failure.
func (l *Links) RemoteZoneAndCause(r *http.Request) (zone string, cause Cause, ok bool) {
	zone, other := l.self.RemoteZoneOf(peer.Caller(r.Context()))
	cause = Cause(r.Header.Get(causeHeader))
	return zone, cause, other && cause.priority() >= 0
}

// BlobResponseWriter returns the writer for sending a blob in the response to r. For a requester in another
// zone, the writer counts the bytes and uses a longer timeout, because that zone's rate limit may pause the
// transfer.
func (l *Links) BlobResponseWriter(w http.ResponseWriter, r *http.Request) io.Writer {
	if zone, cause, ok := l.RemoteZoneAndCause(r); ok {
		return countingWriter{peers.NewDeadlineWriter(w, l.self.Timeouts.Persist), l.traffic.Counter(l.self.Zone, zone, cause)}
	}
	return peers.NewDeadlineWriter(w, l.self.Timeouts.Stall)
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
