package settings

import (
	"errors"
	"testing"
)

// countingSource is what a Cache loads from. Its value is ten times its version.
type countingSource struct {
	current uint64
	loads   int
}

func (s *countingSource) version() uint64 { return s.current }

func (s *countingSource) load() (uint64, error) {
	s.loads++
	return s.current * 10, nil
}

func TestCacheLoadsOnceForEachVersion(t *testing.T) {
	var cache Cache[uint64]
	var source countingSource
	if got := cache.Last(); got != 0 {
		t.Errorf("Last before the first load returns %d, want 0", got)
	}

	// A restore can lower the version.
	for i, step := range []struct {
		version   uint64
		wantLoads int
	}{{0, 1}, {0, 1}, {2, 2}, {2, 2}, {1, 3}, {0, 4}} {
		source.current = step.version
		want := step.version * 10
		got, err := cache.Get(source.version, source.load)
		if got != want || err != nil || source.loads != step.wantLoads {
			t.Errorf("step %d: Get at version %d returns %d, %v after %d loads; want %d after %d", i, step.version, got, err, source.loads, want, step.wantLoads)
		}
		if got := cache.Last(); got != want {
			t.Errorf("step %d: Last returns %d, want %d", i, got, want)
		}
	}
}

func TestCacheLoadsAgainAfterAChangeDuringTheLoad(t *testing.T) {
	var cache Cache[uint64]
	source := countingSource{current: 1}
	_, err := cache.Get(source.version, func() (uint64, error) {
		value, err := source.load()
		source.current = 2
		return value, err
	})
	if err != nil {
		t.Fatal(err)
	}

	if got, err := cache.Get(source.version, source.load); got != 20 || err != nil {
		t.Errorf("Get after a change during the last load returns %d, %v; want 20", got, err)
	}
}

func TestCacheServesNoOldValueAfterAFailedLoad(t *testing.T) {
	var cache Cache[uint64]
	source := countingSource{current: 1}
	if _, err := cache.Get(source.version, source.load); err != nil {
		t.Fatal(err)
	}

	source.current = 2
	failure := errors.New("injected failure")
	if got, err := cache.Get(source.version, func() (uint64, error) { return 7, failure }); got != 0 || !errors.Is(err, failure) {
		t.Errorf("Get with a failing load returns %d, %v; want only the failure", got, err)
	}
	if got := cache.Last(); got != 10 {
		t.Errorf("Last after a failed load returns %d, want the earlier 10", got)
	}
	if got, err := cache.Get(source.version, source.load); got != 20 || err != nil {
		t.Errorf("Get after a failed load returns %d, %v; want 20", got, err)
	}
}

func TestCacheUsesTheLoadOfAnotherCaller(t *testing.T) {
	var cache Cache[uint64]
	source := countingSource{current: 1}
	if _, err := cache.Get(source.version, source.load); err != nil {
		t.Fatal(err)
	}

	// The other caller loads after this one has found the value stale, and before it takes the lock.
	source.current = 2
	got, err := cache.Get(func() uint64 {
		if cache.loading.TryLock() {
			cache.loading.Unlock()
			if _, err := cache.Get(source.version, source.load); err != nil {
				t.Fatal(err)
			}
		}
		return source.current
	}, source.load)
	if got != 20 || err != nil || source.loads != 2 {
		t.Errorf("Get beside another caller returns %d, %v after %d loads; want 20 after 2", got, err, source.loads)
	}
}

func TestCacheTakesNoLockForACurrentValue(t *testing.T) {
	var cache Cache[uint64]
	source := countingSource{current: 1}
	if _, err := cache.Get(source.version, source.load); err != nil {
		t.Fatal(err)
	}

	_, err := cache.Get(func() uint64 {
		if !cache.loading.TryLock() {
			t.Error("Get of a current value holds the lock, want it free")
			return source.current
		}
		cache.loading.Unlock()
		return source.current
	}, source.load)
	if err != nil {
		t.Fatal(err)
	}
}
