package peers

import (
	"context"
	"errors"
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

// deadPeer is a transport whose pooled connections are broken, and whose dials are refused.
type deadPeer struct{ pooled, dials int }

func (d *deadPeer) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(time.Millisecond)
	if d.pooled > 0 {
		d.pooled--
		httptrace.ContextClientTrace(r.Context()).GotConn(httptrace.GotConnInfo{Reused: true})
		return nil, io.ErrClosedPipe
	}
	d.dials++
	return nil, errors.New("connection refused")
}

func TestRetriesEndWithPooledConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dead := &deadPeer{pooled: 2}
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, "https://dead/", nil)
		if err != nil {
			t.Fatal(err)
		}
		body := NewOutgoingBody(strings.NewReader("x"), SendTimeouts{Stall: time.Second}, cancel)
		_, err = NewClient(&Self{}, &http.Client{Transport: dead}, nil).DoWithBody(req, body, 1, false)
		if err == nil || dead.dials != 1 {
			t.Errorf("%d dials: %v", dead.dials, err)
		}
	})
}
