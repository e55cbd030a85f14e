package port

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// TestRequestsAreBounded: many requests on few connections wait for each other.
func TestRequestsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const most = 3
		var running atomic.Int32
		release := make(chan struct{})
		h := NewConnLimiter(most*FilesPerClient, countNoPolls).LimitRequests(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			running.Add(1)
			<-release
		}))
		for range 2 * most {
			go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
		}
		synctest.Wait()
		if n := running.Load(); n != most {
			t.Errorf("%d requests are under way, want %d", n, most)
		}
		close(release)
		synctest.Wait()
		if n := running.Load(); n != 2*most {
			t.Errorf("%d requests were served, want %d", n, 2*most)
		}
	})
}

func countNoPolls() int64 { return 0 }

// With 20,000 open files, one node holds 10,000 polls and still serves 2,500 other clients.
func TestPollsUseOneFile(t *testing.T) {
	var polls int64
	clients := NewConnLimiter(20_000, func() int64 { return polls })
	if got := clients.maxConns(); got != 5000 {
		t.Errorf("without polls, the limit is %d connections, want 5000", got)
	}
	polls = int64(clients.MaxSitePolls())
	if got := clients.maxConns(); polls != 10_000 || got != 12_500 {
		t.Errorf("with all %d polls, the limit is %d connections, want 10000 and 12500", polls, got)
	}

	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int32
		release := make(chan struct{})
		defer close(release)
		h := NewConnLimiter(2*FilesPerClient, countNoPolls).LimitRequests(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			running.Add(1)
			<-release
		}))
		for _, path := range append(slices.Repeat([]string{sitelist.ListPath}, FilesPerClient), "/v2/", "/v2/") {
			go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil))
			synctest.Wait()
		}
		if n := running.Load(); n != FilesPerClient+1 {
			t.Errorf("%d requests are in progress, want %d polls and one other", n, FilesPerClient)
		}
	})
}

func TestReceiveWindowFitsMemory(t *testing.T) {
	for limit, want := range map[int64]int{1 << 20: 64 << 10, 128 << 20: 256 << 10, 1 << 30 / 3 * 2: HTTP2ReceiveWindow} {
		if got := receiveWindowFor(limit); got != want {
			t.Errorf("a window of %d for a limit of %d, want %d", got, limit, want)
		}
	}
}
