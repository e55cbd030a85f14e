package mesh

import (
	"cmp"
	"slices"
	"sync"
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

// deltaCounters counts delta outcomes on the receiving node. The zero value is ready to use.
type deltaCounters struct {
	mu     sync.Mutex
	layers map[DeltaResult]int64 // keyed by zones and result; the keys' Layers are 0
}

func (c *deltaCounters) add(r DeltaResult) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.layers == nil {
		c.layers = map[DeltaResult]int64{}
	}
	c.layers[r]++
}

// Deltas returns the sorted outcomes for the layers that this node received from other zones, and
// the bytes that deltas saved on each route.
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

// addDeltaResults merges two lists, and adds up the layers of equal results.
func addDeltaResults(a, b []DeltaResult) []DeltaResult {
	return mergeSums(a, b, DeltaResult.compare, func(sum *DeltaResult, r DeltaResult) { sum.Layers += r.Layers })
}
