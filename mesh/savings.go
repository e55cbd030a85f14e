package mesh

import (
	"cmp"
	"slices"
	"sync"
)

// DeltaResult is how many layers crossed from one zone to another with a delta, or
// why without one.
type DeltaResult struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Result string `json:"result"` // made, reused, or a reason such as no_base
	Layers int64  `json:"layers"`
}

func (r DeltaResult) compare(o DeltaResult) int {
	return cmp.Or(cmp.Compare(r.From, o.From), cmp.Compare(r.To, o.To), cmp.Compare(r.Result, o.Result))
}

// deltaCounters counts them where the layers arrive. The zero value is ready.
type deltaCounters struct {
	mu     sync.Mutex
	layers map[DeltaResult]int64 // by the result, whose Layers are 0
}

func (s *deltaCounters) add(r DeltaResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.layers == nil {
		s.layers = map[DeltaResult]int64{}
	}
	s.layers[r]++
}

// Deltas returns how layers came here from other zones, in order, and how many bytes of
// each kind did not have to cross.
func (b *Blobs) Deltas() (list []DeltaResult, saved []Traffic) {
	b.deltaResults.mu.Lock()
	for r, n := range b.deltaResults.layers {
		r.Layers = n
		list = append(list, r)
	}
	b.deltaResults.mu.Unlock()
	slices.SortFunc(list, DeltaResult.compare)
	return list, b.deltaSavings.list()
}

// addDeltaResults adds up two lists.
func addDeltaResults(a, b []DeltaResult) []DeltaResult {
	return mergeSums(a, b, DeltaResult.compare, func(sum *DeltaResult, r DeltaResult) { sum.Layers += r.Layers })
}
