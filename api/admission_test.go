package api_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// stalledClient reports its first write, and then reads nothing of a successful response until done is closed.
type stalledClient struct {
	*httptest.ResponseRecorder
	onWrite func(size int)
	done    <-chan struct{}
}

func (c stalledClient) Write(p []byte) (int, error) {
	c.onWrite(len(p))
	if c.Code == http.StatusOK {
		<-c.done
	}
	return 0, http.ErrAbortHandler
}

// stallDownloads starts stalled downloads until one is refused or it has most. It returns the size of each one's
// copy buffer.
func (n *node) stallDownloads(t *testing.T, account, address, path string, most int) (buffers []int) {
	t.Helper()
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for len(buffers) < most {
		r := httptest.NewRequest("GET", path, nil)
		r.RemoteAddr = address
		for k, v := range as(account) {
			r.Header.Set(k, v)
		}
		wrote, ended := make(chan int, 1), make(chan struct{})
		w := stalledClient{httptest.NewRecorder(), func(size int) { wrote <- size }, t.Context().Done()}
		running.Go(func() { n.handler.ServeHTTP(w, r); close(ended) })
		size := <-wrote
		if w.Code != http.StatusOK {
			<-ended
			if w.Code != 429 || w.Header().Get("Retry-After") == "" || w.Header().Get("Connection") != "close" {
				t.Fatalf("refused with %d and %v", w.Code, w.Header())
			}
			break
		}
		buffers = append(buffers, size)
	}
	return buffers
}

func TestAccountsShareTheMemory(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guardedWithMemory(t, 4<<20)
		_, blob := n.stock(t, "team-a/app", "v1")
		path := "/v2/team-a/app/blobs/" + blob.String()
		if got := len(n.stallDownloads(t, alice, "127.0.0.1:1", path, 100)); got != 32 {
			t.Errorf("one account holds %d of 64 requests, want half", got)
		}
		if got := len(n.stallDownloads(t, alice, "192.0.2.1:1", path, 1)); got > 0 {
			t.Error("the account has another share at another address")
		}
		n.do(t, "GET", path, as(root), nil).want(t, 200, nil)
		n.do(t, "GET", "/flotilla/v1/status", as(alice), nil).want(t, 200, nil)
	})
}

// Requests for the status stay in the share of their address, as all do until their sender is known.
func TestAccountPassesABusyAddress(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guardedWithMemory(t, 1<<20)
		_, blob := n.stock(t, "team-a/app", "v1")
		n.stallDownloads(t, bob, "192.0.2.1:1", "/flotilla/v1/status", 100)
		if got := len(n.stallDownloads(t, alice, "192.0.2.1:1", "/v2/team-a/app/blobs/"+blob.String(), 100)); got != 4 {
			t.Errorf("the account holds %d requests, want half of the 8 that were free", got)
		}
	})
}

func TestFullNodeAnswersProbes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.RequestFiles = 64 })
		path := "/v2/app/blobs/" + n.pushBlob(t, "app", "content").String()
		for i := range 8 {
			if got := len(n.stallDownloads(t, "", fmt.Sprintf("[2001:db8:%d::1]:1", i), path, 100)); got > 8 || (i < 3 && got == 0) {
				t.Errorf("address %d holds %d of 16 requests", i, got)
			}
		}
		n.do(t, "GET", path, nil, nil).refused(t, 429, "TOOMANYREQUESTS")
		for _, path := range []string{"/healthz", "/readyz", "/readyz?write", "/metrics", "/flotilla/v1/status"} {
			n.do(t, "GET", path, nil, nil).want(t, 200, nil)
		}
	})
}

func TestTheScarcerOfMemoryAndFilesDecides(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		memory, files int64
		scheme        string
		want          int
	}{
		"memory":          {768 << 10, 80, "http", 6},
		"files":           {768 << 10, 40, "http", 5},
		"memory with TLS": {768 << 10, 40, "https", 3},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
					cfg.RequestMemory = row.memory
					cfg.RequestFiles = row.files
				})
				url := row.scheme + "://registry.example/v2/app/blobs/" + n.pushBlob(t, "app", "content").String()
				n.observed(t, 0) // the push has returned its lease

				if got := len(n.stallDownloads(t, "", "[2001:db8::1]:1", url, 20)); got != row.want {
					t.Errorf("one address holds %d requests, want %d", got, row.want)
				}
				if got := len(n.stallDownloads(t, "", "[2001:db8::2]:1", url, 1)); got != 0 {
					t.Error("another address of the same /64 is admitted, want one share for both")
				}
			})
		})
	}
}

func TestCrowdIsAdmittedWithSmallBuffers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.RequestMemory = 32 << 20 })
		path := "/v2/app/blobs/" + n.pushBlob(t, "app", strings.Repeat("x", 4<<20+1)).String()
		buffers := n.stallDownloads(t, "", "192.0.2.1:1", path, 200)
		if len(buffers) != 200 || buffers[0] != 124<<10 || buffers[20] != 16<<10 {
			t.Errorf("%d of 200 readers were admitted, with buffers of %v", len(buffers), buffers)
		}
	})
}

func TestATagOnALargeManifestNeedsMemoryForIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guardedWithMemory(t, 4<<20)
		_, blob := n.stock(t, "team-a/app", "small")
		pushIndex(t, n, "large", oci.TypeImage, "absent", strings.Repeat("x", n.catalog.InlineLimit()))

		n.stallDownloads(t, alice, "127.0.0.1:1", "/v2/team-a/app/blobs/"+blob.String(), 8)

		n.do(t, "PUT", "/flotilla/v1/tags?repo=team-a/app&ref=small&tag=next", as(alice), nil).want(t, 200, nil)
		n.do(t, "PUT", "/flotilla/v1/tags?repo=team-a/app&ref=large&tag=next", as(alice), nil).refused(t, 429, "TOOMANYREQUESTS")
	})
}
