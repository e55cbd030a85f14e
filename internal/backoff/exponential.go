package backoff

import (
	"cmp"
	"time"
)

// Exponential describes delays that grow from First to Max. The caller keeps the last delay, and starts
// again by setting that to 0.
type Exponential struct {
	First, Max time.Duration // Max wins if First is greater
	Factor     float64       // 0 means 2
}

// Next returns the delay that follows last, or the first one if last is 0.
func (e Exponential) Next(last time.Duration) time.Duration {
	return min(max(e.First, time.Duration(float64(last)*cmp.Or(e.Factor, 2))), e.Max)
}
