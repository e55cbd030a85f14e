package cached

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// counter caches the number of its loads. Each takes a second, and covers the log up to index 5.
type counter struct {
	Value[int]
	ttl   time.Duration
	count int
}

func (c *counter) load() (Entry[int], error) {
	c.count++
	time.Sleep(time.Second)
	return Entry[int]{Value: c.count, Index: 5, Expiry: time.Now().Add(c.ttl)}, nil
}

func (c *counter) want(t *testing.T, index uint64, want int) {
	t.Helper()
	if got, err := c.Get(t.Context(), index, c.load); got != want || err != nil {
		t.Errorf("got load %d, %v; want load %d", got, err, want)
	}
}

func TestAgeAndIndexOutdateTheValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := counter{ttl: time.Minute}
		c.want(t, 0, 1)
		time.Sleep(time.Minute - 1)
		c.want(t, 5, 1)
		time.Sleep(time.Nanosecond)
		c.want(t, 5, 2)
		c.want(t, 6, 3)
	})
}

// Callers that arrive during a load share it if it is fresh, and otherwise share the next one.
func TestCallersShareLoads(t *testing.T) {
	for ttl, want := range map[time.Duration]int{time.Minute: 1, 0: 2} {
		synctest.Test(t, func(t *testing.T) {
			c := counter{ttl: ttl}
			var callers sync.WaitGroup
			callers.Go(func() { c.want(t, 0, 1) })
			synctest.Wait()
			for range 100 {
				callers.Go(func() { c.want(t, 0, want) })
			}
			callers.Wait()
		})
	}
}

func TestFailedLoadServesNobodyElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c counter
		go func() {
			_, err := c.Get(t.Context(), 0, func() (Entry[int], error) {
				time.Sleep(time.Minute)
				return Entry[int]{Value: -1, Expiry: time.Now().Add(time.Hour)}, io.EOF
			})
			if !errors.Is(err, io.EOF) {
				t.Errorf("the caller of the failed load got %v", err)
			}
		}()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Get(ctx, 0, c.load); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a caller that gave up got %v", err)
		}
		c.want(t, 0, 1)
	})
}

func TestStoreWakesThoseWhoPeeked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var v Value[int]
		_, changed := v.Peek()
		time.AfterFunc(time.Second, func() { v.Store(Entry[int]{Value: 7}) })
		<-changed
		if latest, _ := v.Peek(); latest.Value != 7 {
			t.Errorf("got %d", latest.Value)
		}
	})
}
