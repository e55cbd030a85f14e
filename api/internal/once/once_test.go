package once

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// counter is a Table with the number of its requests that have acted.
type counter struct {
	Table[int]
	acts int
}

// send returns the number of the request that has acted for key.
func (c *counter) send(t *testing.T, key Key) int {
	earlier, err := c.Do(t.Context(), key, func() *int {
		time.Sleep(time.Second)
		c.acts++
		return new(c.acts)
	})
	if err != nil {
		t.Error(err)
	}
	if earlier != nil {
		return *earlier
	}
	return c.acts
}

func TestRepeatsGetTheFirstResultUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c counter
		var requests sync.WaitGroup
		for range 3 {
			requests.Go(func() {
				if got := c.send(t, Key{1}); got != 1 {
					t.Errorf("a concurrent request got the result %d, want 1", got)
				}
			})
		}
		requests.Wait()

		time.Sleep(ResultTTL - time.Second)
		if got := c.send(t, Key{1}); got != 1 {
			t.Errorf("a late repeat got the result %d, want 1", got)
		}
		time.Sleep(2 * time.Second)
		c.mu.Lock()
		defer c.mu.Unlock()
		if n := c.results.Len(); n != 0 {
			t.Errorf("%d results outlast their time, want none", n)
		}
	})
}

func TestTheOldestResultMakesRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c counter
		for i := range MaxResults + 1 {
			c.send(t, Key{byte(i), byte(i >> 8)})
		}
		if got := c.send(t, Key{1}); got != 2 || c.results.Contains(Key{}) {
			t.Errorf("the second of too many requests has the result %d, want it kept and the first one dropped", got)
		}
	})
}

func TestARepeatActsAfterAFailureAndMayGiveUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c counter
		go c.Do(t.Context(), Key{}, func() *int {
			time.Sleep(time.Minute)
			return nil
		})
		synctest.Wait()

		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Do(impatient, Key{}, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a repeat whose client has left got %v, want the end of its context", err)
		}
		if got := c.send(t, Key{}); got != 1 {
			t.Errorf("the repeat of a failed request has acted %d times, want once", got)
		}
	})
}

func TestARecorderKeepsOnlySmallResponses(t *testing.T) {
	for size, isKept := range map[int]bool{maxBodySize: true, maxBodySize + 1: false} {
		r := Recorder{ResponseWriter: httptest.NewRecorder()}
		r.WriteHeader(http.StatusOK)
		_, _ = r.Write(make([]byte, size))
		if got := r.Result("ann") != nil; got != isKept {
			t.Errorf("a response of %d bytes is kept: %t, want %t", size, got, isKept)
		}
	}
}
