package work

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
)

func TestCacheExpiresAndStaysBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := Cache[int, string]{MaxEntries: 10}
		cache.Put(0, "lasting", time.Hour)
		for i := 1; i < 10; i++ {
			cache.Put(i, "brief", time.Minute)
		}
		time.Sleep(time.Minute)
		if _, isFound := cache.Get(1); isFound {
			t.Error("an entry outlasts its time")
		}
		cache.Put(10, "new", time.Hour)
		if got := slices.Sorted(slices.Values(cache.Values())); !slices.Equal(got, []string{"lasting", "new"}) {
			t.Errorf("a full cache must evict expired entries first, but has %q", got)
		}
		for i := range 100 {
			cache.Put(i, "many", time.Hour)
		}
		cache.PutSized(99, "huge", MaxCacheBytes, time.Hour)
		if old, isFound := cache.Get(99); isFound || len(cache.entries) > 10 {
			t.Errorf("%d entries; in place of a value that is too large: %q", len(cache.entries), old)
		}
	})
}

func TestFlightOutlastsItsFirstCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(tasks.Group)
		defer g.Close()
		var flights Flights[string, int64]
		var calls atomic.Int64
		lookUp := func(ctx context.Context) (int64, error) {
			number := calls.Add(1)
			time.Sleep(time.Minute)
			return number, ctx.Err()
		}
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := flights.Do(impatient, g, "tag", time.Hour, lookUp); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("the first caller: %v", err)
		}
		_, _ = flights.Do(oci.WithPassed(impatient, []string{"another mesh"}), g, "tag", time.Hour, lookUp)
		if got, err := flights.Do(t.Context(), g, "tag", time.Hour, lookUp); got != 1 || err != nil || calls.Load() != 2 {
			t.Errorf("the next caller got call %d of %d, want the first, and a second for the other mesh: %v", got, calls.Load(), err)
		}
		if _, err := flights.Do(t.Context(), g, "tag", time.Second, lookUp); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a lookup beyond its timeout: %v", err)
		}
		g.Close()
		if _, err := flights.Do(t.Context(), g, "tag", time.Hour, lookUp); !errors.Is(err, ErrStopping) {
			t.Errorf("after Close: %v", err)
		}
	})
}

func TestTasksRunOnceForEachKeyUntilClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(tasks.Group)
		var tasks Tasks[int]
		var ended atomic.Int64
		block := func(ctx context.Context) {
			<-ctx.Done()
			ended.Add(1)
		}
		tasks.TryStart(t.Context(), g, 0, func(context.Context) {})
		synctest.Wait()
		if !tasks.TryStart(t.Context(), g, 0, block) || tasks.TryStart(t.Context(), g, 0, block) {
			t.Error("a key must be free after its task, and taken during it")
		}
		for key := range 2 * maxTasks {
			tasks.TryStart(t.Context(), g, key, block)
		}
		g.Close()
		if ended.Load() != maxTasks || tasks.TryStart(t.Context(), g, -1, block) {
			t.Errorf("Close has waited for %d tasks, or another has started", ended.Load())
		}
	})
}
