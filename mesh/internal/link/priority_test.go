package link

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// endlessReader has bytes at any time.
type endlessReader struct{}

func (endlessReader) Read(p []byte) (int, error) { return len(p), nil }

// TestGiveWay: while bytes come for clients, repairs get an eighth as many, whatever
// the link carries; and all of it once clients have theirs.
func TestGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		links := newLimiter(t, 0)
		link := &links.forZone("b").priority
		link.recordClientBytes(1)
		var got atomic.Int64
		ctx, cancel := context.WithCancel(t.Context())
		repair := links.LimitResponseBody(ctx, io.NopCloser(endlessReader{}), "far", -1, constantCause(CauseRepair), func() {})
		go func() {
			for ctx.Err() == nil && got.Load() < 10<<20 {
				n, _ := repair.Read(make([]byte, 8<<10))
				got.Add(int64(n))
			}
		}()
		const perSecond, seconds = 250_000, 60
		for range 10 * seconds {
			link.recordClientBytes(perSecond / 10)
			time.Sleep(100 * time.Millisecond)
		}
		if share := float64(got.Load()) / (perSecond * seconds); share < 0.1 || share > 0.13 {
			t.Errorf("repairs had %.2f of what clients had", share)
		}
		time.Sleep(linkIdleDelay + time.Second)
		if got.Load() < 10<<20 {
			t.Errorf("%d bytes where no client waits", got.Load())
		}
		cancel()
		_ = repair.Close()
	})
}

// TestGiveWayInZone: copies to one node give way to the clients of another, which
// tells the limiter of them.
func TestGiveWayInZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		links := newLimiter(t, 0)
		ask := newAllowanceClient(links, "near")
		for _, row := range []struct{ name, body, want string }{
			{"no clients", `{"from":"b","cause":"push","bytes":1048576,"yields":true}`, `{"bytes":65536,"rate":0}`},
			{"a report", `{"from":"b","cause":"pull","bytes":1,"came":80000}`, `{"bytes":0,"rate":0,"busy":true}`},
			{"their share", `{"from":"b","cause":"push","bytes":1048576,"yields":true}`, `{"bytes":10000,"rate":0,"busy":true}`},
			{"no more", `{"from":"b","cause":"repair","bytes":1048576,"yields":true}`, `{"bytes":0,"rate":0,"busy":true}`},
			{"a client", `{"from":"b","cause":"pull","bytes":1048576}`, `{"bytes":1048576,"rate":0}`},
		} {
			if status, answer := ask(t.Context(), row.body); status != http.StatusOK || answer != row.want {
				t.Errorf("%s: %d %s, want %s", row.name, status, answer, row.want)
			}
		}
	})
}
