package lock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestClockMovesWhileWriterWaitsForReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu Mutex
		start := time.Now()
		for _, held := range []time.Duration{time.Minute, time.Hour} {
			mu.RLock()
			time.AfterFunc(held, mu.RUnlock)
		}
		mu.Lock()
		if waited := time.Since(start); waited != time.Hour || mu.TryLock() {
			t.Errorf("the writer waited %v, or is not alone", waited)
		}
		mu.Unlock()
		if !mu.TryLock() {
			t.Error("the mutex stays locked")
		}
	})
}
