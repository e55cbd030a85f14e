package link

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// newLimiter returns the links of the only live node of zone a, which is so the limiter of what comes from zone b.
func newLimiter(t *testing.T, rate int64) *Links {
	self, client := peerstest.NewNode(t, "here", peerstest.TwoZones(), nil)
	return New(Config{Self: self, Peers: client, Rate: rate})
}

// countWaiters returns how many wait for bytes from zone b.
func (links *Links) countWaiters() int {
	return links.forZone("b").zoneBucket.Waiting()
}

func constantCause(c Cause) func() Cause { return func() Cause { return c } }

// openBody returns n bytes as node sends them.
func (links *Links) openBody(node string, n int, why func() Cause) Body {
	return links.LimitResponseBody(context.Background(), io.NopCloser(bytes.NewReader(make([]byte, n))), node, int64(n), why, func() {})
}

// TestCrossing: several bodies together take the time that the rate says, and
// none where there is no rate or no border.
func TestCrossing(t *testing.T) {
	const kib = 1 << 10
	for _, row := range []struct {
		name   string
		node   string
		rate   int64
		bodies int
		size   int
		took   time.Duration
	}{
		{"one large", "far", 64 * kib, 1, 640 * kib, 10 * time.Second},
		{"several", "far", 64 * kib, 10, 64 * kib, 10 * time.Second},
		{"many small", "far", 64 * kib, 640, kib, 10 * time.Second},
		{"a higher rate", "far", 64 << 20, 4, 16 << 20, time.Second},
		{"no rate", "far", 0, 10, 64 * kib, 0},
		{"the same zone", "near", 64 * kib, 10, 64 * kib, 0},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				links := newLimiter(t, row.rate)
				began := time.Now()
				var reading sync.WaitGroup
				for range row.bodies {
					reading.Go(func() {
						body := links.openBody(row.node, row.size, constantCause(CausePull))
						defer body.Close()
						if n, err := io.Copy(io.Discard, body); n != int64(row.size) || err != nil {
							t.Errorf("%d bytes, %v", n, err)
						}
					})
				}
				reading.Wait()
				if took := time.Since(began); took < row.took*9/10 || took > row.took*11/10 {
					t.Errorf("took %v, want about %v", took, row.took)
				}
				want := int64(row.bodies * row.size)
				if row.node == "near" {
					want = 0
				}
				if got := links.traffic.Counter("b", "a", CausePull).Load(); got != want {
					t.Errorf("%d bytes counted, want %d", got, want)
				}
			})
		})
	}
}

// TestCrossingRises: what a client comes to wait for goes on with its right.
func TestCrossingRises(t *testing.T) {
	for _, row := range []struct {
		name        string
		rises       bool
		least, most time.Duration
	}{
		{"a repair", false, 14 * time.Second, 18 * time.Second}, // every 16th grant
		{"a repair that a client waits for", true, 3 * time.Second, 7 * time.Second},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				links := newLimiter(t, 64<<10)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				for range 3 { // pulls that have no end
					body := links.LimitResponseBody(ctx, io.NopCloser(endlessReader{}), "far", -1, constantCause(CausePull), func() {})
					go func() { _, _ = io.Copy(io.Discard, body) }()
				}
				synctest.Wait()
				began := time.Now()
				body := links.openBody("far", 64<<10, func() Cause {
					if row.rises && time.Since(began) >= time.Second {
						return CausePull
					}
					return CauseRepair
				})
				_, err := io.Copy(io.Discard, body)
				if took := time.Since(began); err != nil || took < row.least || took > row.most {
					t.Errorf("took %v, %v", took, err)
				}
				repair, pull := links.traffic.Counter("b", "a", CauseRepair).Load(), links.traffic.Counter("b", "a", CausePull).Load()
				if repair == 0 || pull == 0 || row.rises == (repair == 64<<10) {
					t.Errorf("%d bytes count as a repair's, %d as pulls'", repair, pull)
				}
			})
		})
	}
}

// TestCrossingCloses: closing frees a Read that waits for an allowance, which leaves
// nothing behind; while it waits, the body says so.
func TestCrossingCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		links := newLimiter(t, 64<<10)
		body := links.openBody("far", 1<<20, constantCause(CausePull))
		held := func() bool { _, held := body.LinkState(); return held }
		for range 2 { // the first grant is there
			if _, err := body.Read(make([]byte, linkqueue.MinGrant)); err != nil {
				t.Fatal(err)
			}
		}
		if held() {
			t.Error("held back while nobody reads")
		}
		read := make(chan error)
		go func() {
			_, err := body.Read(make([]byte, linkqueue.MinGrant))
			read <- err
		}()
		synctest.Wait()
		if !held() || links.countWaiters() != 1 {
			t.Errorf("held back: %v, %d claims; want one", held(), links.countWaiters())
		}
		_ = body.Close()
		if err := <-read; err == nil || held() || links.countWaiters() != 0 {
			t.Errorf("after Close: %v, held back: %v, %d claims", err, held(), links.countWaiters())
		}
	})
}

// TestAllowance: what is no wish is refused, and an asker that goes leaves nothing.
func TestAllowance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		links := newLimiter(t, 1) // one grant, and then none for an hour
		ask := newAllowanceClient(links, "near")
		for _, other := range []string{"", "far", "unknown"} {
			if status, answer := newAllowanceClient(links, other)(t.Context(), `{"from":"b","cause":"pull","bytes":1}`); status != http.StatusBadRequest {
				t.Errorf("asked by node %q: %d %s", other, status, answer)
			}
		}
		for _, row := range []struct{ name, body string }{
			{"nothing", ""},
			{"no JSON", "x"},
			{"no cause", `{"from":"b","bytes":1}`},
			{"another cause", `{"from":"b","cause":"fun","bytes":1}`},
			{"no bytes", `{"from":"b","cause":"pull"}`},
			{"fewer bytes", `{"from":"b","cause":"pull","bytes":-1}`},
			{"too many bytes", `{"from":"b","cause":"pull","bytes":9223372036854775808}`},
			{"waited in the future", `{"from":"b","cause":"pull","bytes":1,"waited":-1}`},
			{"this zone", `{"from":"a","cause":"pull","bytes":1}`},
			{"no zone of the mesh", `{"from":"c","cause":"pull","bytes":1}`},
			{"a long zone", fmt.Sprintf(`{"from":"%s","cause":"pull","bytes":1}`, strings.Repeat("z", 1<<20))},
		} {
			if status, answer := ask(t.Context(), row.body); status != http.StatusBadRequest {
				t.Errorf("%s: %d %s", row.name, status, answer)
			}
		}
		if n := len(links.byZone); n != 0 {
			t.Errorf("%d quotas after that", n)
		}
		for _, want := range []string{`{"bytes":4096,"rate":1}`, `{"bytes":0,"rate":1}`} {
			if status, answer := ask(t.Context(), `{"from":"b","cause":"pull","bytes":9223372036854775807,"waited":9223372036854775807}`); status != http.StatusOK || answer != want {
				t.Errorf("%d %s, want %s", status, answer, want)
			}
		}
		for range maxAllowanceRequests {
			links.requestSlots <- struct{}{}
		}
		if status, answer := ask(t.Context(), `{"from":"b","cause":"pull","bytes":1}`); status != http.StatusServiceUnavailable {
			t.Errorf("beyond the bound: %d %s", status, answer)
		}
	})
}

// TestAllowanceCancelled: an asker that goes leaves nothing at the limiter.
func TestAllowanceCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		links := newLimiter(t, 1)
		ask := newAllowanceClient(links, "near")
		ctx, cancel := context.WithCancel(t.Context())
		var asking sync.WaitGroup
		for range 10 {
			asking.Go(func() { _, _ = ask(ctx, `{"from":"b","cause":"repair","bytes":4096}`) })
		}
		synctest.Wait()
		if n := links.countWaiters(); n != 9 { // one has a grant
			t.Errorf("%d requests wait", n)
		}
		cancel()
		asking.Wait()
		if links.countWaiters() != 0 || len(links.requestSlots) != 0 {
			t.Errorf("%d requests wait, and %d have a slot", links.countWaiters(), len(links.requestSlots))
		}
	})
}

// newAllowanceClient returns what asks links for an allowance as node.
func newAllowanceClient(links *Links, node string) func(ctx context.Context, body string) (status int, answer string) {
	client := peerstest.NewClient(node, links.ServeAllowance)
	return func(ctx context.Context, body string) (int, string) {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://here/blobs/allowance", strings.NewReader(body))
		if err != nil {
			return 0, err.Error()
		}
		resp, err := client.Do(req)
		if err != nil {
			return 0, err.Error()
		}
		defer resp.Body.Close()
		answer, _ := io.ReadAll(resp.Body)
		return resp.StatusCode, strings.TrimSpace(string(answer))
	}
}

// TestAddTraffic: lists of several nodes add up by route.
func TestAddTraffic(t *testing.T) {
	var sum []Traffic
	for range 3 {
		sum = AddTraffic(sum, []Traffic{{"a", "b", CausePull, 1}, {"a", "b", CauseRepair, 2}, {"b", "a", CausePull, 4}})
	}
	want := []Traffic{{"a", "b", CausePull, 3}, {"a", "b", CauseRepair, 6}, {"b", "a", CausePull, 12}}
	if fmt.Sprint(sum) != fmt.Sprint(want) {
		t.Errorf("%v, want %v", sum, want)
	}
}

// TestRateLimiterNode: all nodes of a zone name the same limiter, which is alive, and
// each pair of zones may have another one.
func TestRateLimiterNode(t *testing.T) {
	nodes := peerstest.Members{{ID: "x", Zone: "b"}}
	for i := range 5 {
		nodes = append(nodes, ring.Node{ID: fmt.Sprint(i), Zone: "a"})
	}
	pair := digest.FromString("b a")
	first := nodes.Ring().Gateway(pair, "a")[0].ID
	for _, down := range []bool{false, true} {
		for i := range nodes {
			nodes[i].Down = down && nodes[i].ID == first
		}
		named := map[string]bool{}
		for _, n := range nodes[1:] {
			if n.Down {
				continue
			}
			links := New(Config{Self: &peers.Self{ID: n.ID, Zone: "a", Members: nodes}})
			limiter, live := links.rateLimiterNode("b")
			named[limiter] = true
			if (limiter == first) == down || (down && live != 4) || (!down && live != 5) {
				t.Errorf("node %s names %s of %d, the first of them down: %v", n.ID, limiter, live, down)
			}
		}
		if len(named) != 1 {
			t.Errorf("limiters: %v", named)
		}
	}
	alone := New(Config{Self: &peers.Self{ID: "new", Zone: "c", Members: nodes}})
	if limiter, live := alone.rateLimiterNode("b"); limiter != "new" || live != 1 {
		t.Errorf("a node that is no member yet names %s of %d", limiter, live)
	}
}
