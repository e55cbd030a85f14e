package state

import (
	"fmt"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
)

// The scheduler of pebbleOptions has no timer, so a compaction that it forgot would wait forever.
func TestQueuedCompactionsRun(t *testing.T) {
	const writers, rounds = 4, 10
	r := newReplica(t)
	var running sync.WaitGroup
	for w := range writers {
		running.Go(func() {
			key := repoKey(fmt.Sprint("repo", w), kindTag, "latest")
			for range rounds {
				err := r.db.Set(key, nil, pebble.NoSync)
				if err == nil {
					err = r.db.Compact(t.Context(), key, append(key, 0), false)
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	running.Wait()
	if m := r.db.Metrics(); m.Levels[0].TablesCount > 0 || m.Compact.Count < rounds {
		t.Errorf("%d tables remain in level 0 after %d compactions", m.Levels[0].TablesCount, m.Compact.Count)
	}
}
