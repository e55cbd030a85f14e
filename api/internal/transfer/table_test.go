package transfer

import (
	"context"
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func newNamedRequest(ctx context.Context, target string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, target, nil)
	r.Header.Set(Header, rand.Text())
	return r
}

func TestWhoDisplacesADesertedTransfer(t *testing.T) {
	for name, row := range map[string]struct {
		kind            Kind
		account, target string
		isDisplaced     bool
	}{
		"the table is full":           {Kind{Max: 1}, "bob", "/b", true},
		"the table has room":          {Kind{Max: 2}, "ann", "/a", false},
		"its account needs the place": {Kind{Max: 1, IsPerAccount: true}, "ann", "/b", true},
		"another account needs it":    {Kind{Max: 1, IsPerAccount: true}, "bob", "/b", false},
		"the upload is repeated":      {Kind{Max: 2, IsUpload: true}, "ann", "/a", true},
		"another upload":              {Kind{Max: 2, IsUpload: true}, "ann", "/b", false},
		"another account repeats it":  {Kind{Max: 2, IsUpload: true}, "bob", "/a", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var table Table
			var hasEnded atomic.Bool
			ctx, disconnect := context.WithCancel(t.Context())
			r := newNamedRequest(ctx, "/a")
			first := table.Begin(r, row.kind, "ann")
			connection := &Connection{Writer: httptest.NewRecorder(), Request: r, Abort: func() {}}
			go first.Serve(connection, func(_ http.ResponseWriter, r *http.Request) error {
				<-r.Context().Done()
				time.Sleep(time.Second) // it frees its slot and its files
				hasEnded.Store(true)
				return nil
			})
			disconnect()
			synctest.Wait()

			table.Begin(newNamedRequest(t.Context(), row.target), row.kind, row.account)

			if isGone := table.Find(r) == nil; isGone != row.isDisplaced || hasEnded.Load() != row.isDisplaced {
				t.Errorf("%s: the transfer is gone: %t, and its handler has ended: %t; want %t", name, isGone, hasEnded.Load(), row.isDisplaced)
			}
			first.Cancel()
			<-first.finished
		})
	}
}
