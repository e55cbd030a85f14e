package progress_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/progress"
)

// pipeListener connects a server and its clients in memory, so that minutes pass at once in a bubble.
type pipeListener struct {
	conns chan net.Conn
	close func()
}

func (l pipeListener) Close() error   { l.close(); return nil }
func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// idleConn fails after a minute without traffic, as the connections of a proxy do.
type idleConn struct{ net.Conn }

func (c idleConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return c.Conn.Read(p)
}

func (c idleConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return c.Conn.Write(p)
}

// listen serves h, and returns a transport that reaches it through wrap.
func listen(t *testing.T, h http.Handler, wrap func(net.Conn) net.Conn) *http.Transport {
	conns := make(chan net.Conn)
	server := &http.Server{Handler: h}
	go server.Serve(pipeListener{conns, sync.OnceFunc(func() { close(conns) })})
	t.Cleanup(func() { _ = server.Close() })
	return &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		conns <- far
		return wrap(near), nil
	}}
}

// proxiedClient serves h with reports, behind a proxy whose idle limit is a minute.
func proxiedClient(t *testing.T, h http.HandlerFunc) *http.Client {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "node"})
	proxy.Transport = listen(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w, r, finish := progress.Serve(w, r)
		defer finish(true)
		h(w, r)
	}), func(c net.Conn) net.Conn { return idleConn{c} })
	return &http.Client{Transport: listen(t, proxy, func(c net.Conn) net.Conn { return c })}
}

// work advances for five minutes.
func work(ctx context.Context) {
	progress.Begin(ctx, "working")
	for i := range int64(30) {
		time.Sleep(10 * time.Second)
		progress.Set(ctx, i+1, 30)
	}
}

// slowReader yields a byte every 50 s.
type slowReader struct{ io.Reader }

func (r slowReader) Read(p []byte) (int, error) {
	time.Sleep(50 * time.Second)
	return r.Reader.Read(p[:1])
}

func TestLongRequests(t *testing.T) {
	const timeout = 30 * time.Second
	for _, row := range []struct {
		name    string
		body    io.Reader
		handler func(ctx context.Context, w http.ResponseWriter)
		want    string        // status, Warning header, body and error
		within  time.Duration // if not 0
	}{
		{name: "a quick error", want: "404  no <nil>", handler: func(_ context.Context, w http.ResponseWriter) {
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, "no")
		}},
		{name: "a late error", want: "503 stale no <nil>", handler: func(ctx context.Context, w http.ResponseWriter) {
			work(ctx)
			w.Header().Set("Warning", "stale")
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, "no")
		}},
		{name: "a stream with a long gap", want: "200  one\ntwo <nil>", handler: func(ctx context.Context, w http.ResponseWriter) {
			fmt.Fprint(w, "one\n")
			work(ctx)
			fmt.Fprint(w, "two")
		}},
		{name: "a slow upload", body: slowReader{strings.NewReader("abc")}, want: "200   <nil>", handler: func(ctx context.Context, _ http.ResponseWriter) {
			work(ctx)
		}},
		{name: "a step that cannot report", want: "200   <nil>", handler: func(ctx context.Context, _ http.ResponseWriter) {
			progress.BeginWait(ctx, "waiting", 5*time.Minute)
			time.Sleep(5 * time.Minute)
		}},
		{name: "a handler that hangs at once", want: "the server showed no progress for 30s", within: timeout, handler: func(ctx context.Context, _ http.ResponseWriter) {
			<-ctx.Done()
		}},
		{name: "a wait that never ends", want: "the server showed no progress for 30s", within: 91 * time.Second, handler: func(ctx context.Context, _ http.ResponseWriter) {
			progress.BeginWait(ctx, "waiting", time.Minute)
			<-ctx.Done()
		}},
		{name: "a stream that hangs", want: "200  one the server showed no progress for 30s", within: 31 * time.Second, handler: func(ctx context.Context, w http.ResponseWriter) {
			progress.Begin(ctx, "working")
			fmt.Fprint(w, "one")
			<-ctx.Done()
		}},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := proxiedClient(t, func(w http.ResponseWriter, r *http.Request) { row.handler(r.Context(), w) })
				req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://proxy/", row.body)
				var last progress.Report
				began := time.Now()
				got := describe(progress.Do(c.Do, req, progress.Options{Timeout: timeout, OnReport: func(r progress.Report) { last = r }}))
				if took := time.Since(began); got != row.want || (row.within > 0 && took > row.within) || last != (progress.Report{}) {
					t.Errorf("got %q after %v, want %q; last report %+v", got, took, row.want, last)
				}
			})
		})
	}
}

func describe(resp *http.Response, err error) string {
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return fmt.Sprintf("%d %s %s %v", resp.StatusCode, resp.Header.Get("Warning"), body, err)
}

func TestClientThatDoesNotAskGetsPlainResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := proxiedClient(t, func(w http.ResponseWriter, r *http.Request) {
			progress.Begin(r.Context(), "working")
			time.Sleep(10 * time.Second)
			fmt.Fprint(w, progress.IsWatched(r.Context()))
		})
		if got := describe(c.Get("http://proxy/")); got != "200  false <nil>" {
			t.Errorf("got %q", got)
		}
	})
}

// FuzzFrames: a framed body succeeds only if it has its last frame.
func FuzzFrames(f *testing.F) {
	const whole = "{\"progress\":{\"done\":1}}\n{\"status\":200}\n{\"data\":2}\nab{\"end\":true}\n"
	for n := range len(whole) + 1 {
		f.Add(whole[:n])
	}
	f.Add("{\"status\":200}\n{\"data\":-1}\n")
	f.Add(strings.Repeat(" ", 70_000))
	f.Fuzz(func(t *testing.T, frames string) {
		resp, err := progress.Do(func(*http.Request) (*http.Response, error) {
			return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {progress.ContentType}}, Body: io.NopCloser(strings.NewReader(frames))}, nil
		}, httptest.NewRequest(http.MethodGet, "/", nil), progress.Options{Timeout: time.Hour})
		if err == nil {
			_, err = io.ReadAll(resp.Body)
			err = errors.Join(err, resp.Body.Close())
		}
		if strings.HasPrefix(whole, frames) && (err == nil) != (frames == whole) {
			t.Errorf("%q: %v", frames, err)
		}
	})
}

// A report between a handler's deadline and its write must not let a client that has stopped reading
// hold the handler forever.
func TestReportLeavesWriteLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		written := make(chan error, 1)
		transport := listen(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w, r, finish := progress.Serve(w, r)
			defer finish(false)
			w.WriteHeader(http.StatusOK)
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Minute))
			progress.Begin(r.Context(), "reading")
			time.Sleep(1500 * time.Millisecond)
			_, err := w.Write(make([]byte, 1<<20))
			written <- err
		}), func(c net.Conn) net.Conn { return c })
		req, _ := http.NewRequest(http.MethodGet, "http://node/", nil)
		req.Header.Set(progress.RequestHeader, "1")
		resp, err := transport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		select {
		case err := <-written:
			if err == nil {
				t.Error("a write that nobody read has succeeded")
			}
		case <-time.After(time.Hour):
			t.Error("the write has no deadline")
		}
	})
}
