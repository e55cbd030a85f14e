package deltas

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
)

// DeltaResult counts the layers sent from one zone to another with the same outcome: as a delta, or
// whole for one reason.
type DeltaResult struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Result string `json:"result"` // "made", "reused", or the reason for no delta, such as "no_base"
	Layers int64  `json:"layers"`
}

func (r DeltaResult) compare(o DeltaResult) int {
	return cmp.Or(cmp.Compare(r.From, o.From), cmp.Compare(r.To, o.To), cmp.Compare(r.Result, o.Result))
}

// deltaCounters counts delta outcomes on the receiving node, and those for other meshes on the sending one. The zero value is ready to use.
type deltaCounters struct {
	mu     sync.Mutex
	layers map[DeltaResult]int64   // keyed by zones and result; the keys' Layers are 0
	served map[string]ServedDeltas // by result

	onUpstreamResult func(d digest.Digest, result string) // may be nil
}

func (c *deltaCounters) add(r DeltaResult) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.layers == nil {
		c.layers = map[DeltaResult]int64{}
	}
	c.layers[r]++
}

// ObserveUpstreamResults has fn called with the result of each download from an upstream that is a mesh. It must precede
// the first download.
func (s *Service) ObserveUpstreamResults(fn func(d digest.Digest, result string)) {
	s.deltaResults.onUpstreamResult = fn
}

// Results returns the sorted outcomes for the layers that this node received from other zones, and
// the bytes that deltas saved on each route.
func (s *Service) Results() (list []DeltaResult, saved []link.Traffic) {
	s.deltaResults.mu.Lock()
	for r, n := range s.deltaResults.layers {
		r.Layers = n
		list = append(list, r)
	}
	s.deltaResults.mu.Unlock()
	slices.SortFunc(list, DeltaResult.compare)
	return list, s.deltaSavings.List()
}

// AddResults merges two lists, and adds up the layers of equal results.
func AddResults(a, b []DeltaResult) []DeltaResult {
	return link.MergeSums(a, b, DeltaResult.compare, func(sum *DeltaResult, r DeltaResult) { sum.Layers += r.Layers })
}

// ServedDeltas counts the requests of other meshes for a delta that have had the same result.
type ServedDeltas = struct {
	Layers     int64
	SavedBytes int64
}

// countServed counts the result of a client's request for a delta.
func (c *deltaCounters) countServed(result string, savedBytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.served == nil {
		c.served = map[string]ServedDeltas{}
	}
	sum := c.served[result]
	sum.Layers++
	sum.SavedBytes += savedBytes
	c.served[result] = sum
}

// ServedResults returns what ServeClient has answered, by delta result. A request that was deferred or interrupted is
// repeated, and counts only then.
func (s *Service) ServedResults() map[string]ServedDeltas {
	s.deltaResults.mu.Lock()
	defer s.deltaResults.mu.Unlock()
	return maps.Clone(s.deltaResults.served)
}

// countResult counts the answer to a client. m is the delta that it has got, or nil.
func (s *Service) countResult(x exchange, m *cachedDelta, result string) {
	switch {
	case !x.isForClient, x.r.Context().Err() != nil:
	case m == nil:
		s.deltaResults.countServed(result, 0)
	case s.cache.failureOf(m) != "":
		s.deltaResults.countServed(s.cache.failureOf(m), m.countSavings())
	default:
		s.deltaResults.countServed(m.correctResult(result), max(0, x.size-m.spool.length()))
	}
}
