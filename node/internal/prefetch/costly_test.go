package prefetch

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestCostlyTasksRunOneAtATimeBesideCheapOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		finishedAt := map[string]time.Duration{}
		began := time.Now()
		isCostly := func(_ context.Context, t task) bool { return t.repo == "costly" }
		handle := serializeCostly(isCostly, func(_ context.Context, t task, _ bool) error {
			time.Sleep(time.Second)
			mu.Lock()
			defer mu.Unlock()
			finishedAt[t.repo] = time.Since(began)
			return nil
		})

		q := newQueue()
		for i := range 5 {
			q.add(task{kind: taskImage, repo: "costly", tag: fmt.Sprint(i)})
			q.add(task{kind: taskImage, repo: "cheap", tag: fmt.Sprint(i)})
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		q.serve(ctx, taskImage, parallelImages, time.Second, handle)

		if want := map[string]time.Duration{"costly": 5 * time.Second, "cheap": time.Second}; !maps.Equal(finishedAt, want) {
			t.Errorf("five tasks of a second each have ended after %v; want %v", finishedAt, want)
		}
	})
}
