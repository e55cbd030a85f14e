package mirror

import (
	"bytes"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestTurns: while clients wait for other blobs, one that nobody waits for comes slowly,
// until a client wants it too.
func TestTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, client := &fetchJob{}, new(atomic.Int64)
		body := throttledBody{io.NopCloser(bytes.NewReader(make([]byte, 1<<20))), t.Context(), j.interest.IsAwaited, client, nil}
		for _, row := range []struct {
			what   string
			before func()
			bytes  int
			after  time.Duration
		}{
			{"nobody else", func() {}, 64 << 10, 0},
			{"a client", func() { client.Store(time.Now().UnixNano()) }, yieldReadBytes, maxYieldDelay},
			{"a client just now", func() {}, 64 << 10, clientPriorityTTL - maxYieldDelay},
			{"a client for the same", func() {
				client.Store(time.Now().UnixNano())
				j.interest.SetAwaited(true)
			}, 64 << 10, 0},
		} {
			row.before()
			began := time.Now()
			n, err := body.Read(make([]byte, 64<<10))
			if took := time.Since(began); err != nil || n != row.bytes || took != row.after {
				t.Errorf("%s: %d bytes after %v, %v", row.what, n, took, err)
			}
		}
	})
}
