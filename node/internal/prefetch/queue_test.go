package prefetch

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestQueueBackoff: a failed task runs again with growing delays. An event makes it run at once,
// and does not cost it its retry.
func TestQueueBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, image, began := newQueue(), task{kind: taskImage, repo: "app"}, time.Now()
		var runs []string
		go q.serve(t.Context(), taskImage, 1, 2*time.Minute, func(_ context.Context, _ task, isRetry bool) error {
			runs = append(runs, fmt.Sprint(time.Since(began).Minutes(), isRetry))
			if len(runs) < 6 {
				return errNotYet
			}
			return nil
		})
		q.add(image)
		time.Sleep(3 * time.Minute)
		q.add(image)
		time.Sleep(time.Hour)
		synctest.Wait()
		if got, want := strings.Join(runs, ", "), "0 false, 2 true, 3 true, 11 true, 21 true, 31 true"; got != want || len(q.entries) > 0 {
			t.Errorf("runs at minutes %s, want %s; %d tasks are left", got, want, len(q.entries))
		}
	})
}

// TestQueueDelays: one run covers a burst of delayed events, and an event during a run causes another.
func TestQueueDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, release, began := newQueue(), task{kind: taskRelease, repo: "app"}, time.Now()
		runs := make(chan float64, 10)
		go q.serve(t.Context(), taskRelease, 1, time.Hour, func(context.Context, task, bool) error {
			runs <- time.Since(began).Seconds()
			time.Sleep(4 * time.Second)
			return nil
		})
		for range 3 { // at seconds 0, 3 and 6
			if !q.addAfter(release, 5*time.Second, 1) || q.addAfter(task{kind: taskRelease, repo: "other"}, time.Second, 1) {
				t.Error("the limit must drop only the other task")
			}
			time.Sleep(3 * time.Second)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(runs) != 2 || len(q.entries) > 0 {
			t.Fatalf("%d runs; %d tasks are left", len(runs), len(q.entries))
		}
		if first, second := <-runs, <-runs; first != 5 || second != 14 {
			t.Errorf("runs at seconds %v and %v, want 5 and 14", first, second)
		}
	})
}

// TestQueueCoalesces: a task is queued once, runs again if it was added while running, and is
// dropped beyond the limit. Other kinds do not wait for it.
func TestQueueCoalesces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, proceed, runs := newQueue(), make(chan struct{}), make(chan string, 10)
		for _, kind := range []taskKind{taskImage, taskBlob} {
			go q.serve(t.Context(), kind, 1, time.Second, func(_ context.Context, t task, _ bool) error {
				runs <- t.repo
				<-proceed
				return nil
			})
		}
		var accepted []bool
		for _, repo := range []string{"a", "a", "a", "b", "b", "c"} {
			accepted = append(accepted, q.addWithLimit(task{kind: taskImage, repo: repo}, 1))
			synctest.Wait()
		}
		q.add(task{kind: taskBlob, repo: "blob"})
		synctest.Wait()
		close(proceed)
		synctest.Wait()
		close(runs)
		got := fmt.Sprint(accepted)
		for repo := range runs {
			got += " " + repo
		}
		if want := "[true true true true true false] a blob b a"; got != want {
			t.Errorf("%s, want %s", got, want)
		}
	})
}
