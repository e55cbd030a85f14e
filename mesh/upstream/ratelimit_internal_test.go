package upstream

import (
	"net/http"
	"testing"
	"time"
)

// TestBudgetOutOfOrder: a response that was overtaken does not bring back a pull that is spent.
func TestBudgetOutOfOrder(t *testing.T) {
	var b budgetTracker
	for _, step := range []struct {
		name       string
		remaining  string
		sentOffset time.Duration // of the request, from the last report
		want       int
	}{
		{"the first report", "2", 0, 2},
		{"a concurrent pull", "1", -time.Second, 1},
		{"a HEAD that the pull overtook", "2", -time.Second, 1},
		{"a later HEAD, after the window has moved", "20", time.Nanosecond, 20},
	} {
		resp := &http.Response{StatusCode: http.StatusOK, Header: http.Header{}}
		resp.Header.Set("RateLimit-Remaining", step.remaining)
		b.update(resp, b.Told.Add(step.sentOffset))
		if b.Remaining != step.want {
			t.Errorf("%s: %d pulls remain, want %d", step.name, b.Remaining, step.want)
		}
	}
}
