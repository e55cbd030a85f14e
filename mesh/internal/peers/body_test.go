package peers

import (
	"context"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestOutgoingHeldBack: a peer that says that it is alive may take its time.
func TestOutgoingHeldBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		var slow atomic.Int64
		o := NewOutgoingBody(strings.NewReader("x"), SendTimeouts{
			Stall: 10 * time.Second, Answer: 15 * time.Second,
			IsPeerDown: func() bool { return false }, OnSlow: func() { slow.Add(1) },
		}, cancel)
		wait := func() {
			for range 20 {
				time.Sleep(9 * time.Second)
				_ = o.onInterimResponse(http.StatusProcessing, nil)
			}
			if ctx.Err() != nil || slow.Load() > 0 {
				t.Fatalf("given up: %v; called slow %d times", context.Cause(ctx), slow.Load())
			}
		}
		wait()
		_, _ = io.ReadAll(o)
		wait()
		o.onRequestWritten(httptrace.WroteRequestInfo{})
		wait()
		time.Sleep(time.Minute)
		if context.Cause(ctx) != ErrNoAnswer {
			t.Errorf("one that says nothing any more: %v", context.Cause(ctx))
		}
	})
}
