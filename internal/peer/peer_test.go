package peer_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// startPeer serves handler, and returns a client and the ID under which it reaches the server.
func startPeer(t *testing.T, handler http.HandlerFunc) (*http.Client, string) {
	t.Helper()
	server := simnet.Of(t).NewServer(handler)
	simnet.Of(t).StartTLS(server)
	return server.Client(), server.Listener.Addr().String()
}

func respond(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

func TestRequest(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		client, node := startPeer(t, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			_, _ = io.WriteString(w, strings.Join([]string{r.Method, r.RequestURI, r.Header.Get(peer.RequestIDHeader), string(body)}, " "))
		})
		for want, req := range map[string]peer.Request{
			"POST /a?b=c id [1]": {Path: "/a?b=c", JSON: []int{1}},
			"POST /a id raw":     {Path: "/a", Body: strings.NewReader("raw")},
			"GET /a id ":         {Path: "/a", Method: http.MethodGet},
		} {
			req.Node = node
			if got, err := peer.Do(oci.WithRequestID(t.Context(), "id"), client, req); err != nil || string(got) != want {
				t.Errorf("the peer saw %q (%v), want %q", got, err, want)
			}
		}
	})
}

func TestCall(t *testing.T) {
	t.Parallel()
	denied := string(oci.EncodeError(oci.ErrDenied))
	cutOff := func(status int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "100")
			respond(status, "12")(w, r)
		}
	}
	endLate := func(w http.ResponseWriter, r *http.Request) {
		respond(200, "1234")(w, r)
		_ = http.NewResponseController(w).Flush()
		time.Sleep(time.Millisecond)
	}
	for _, c := range []struct {
		name    string
		handler http.HandlerFunc
		req     peer.Request
		want    []error
		status  int
	}{
		{name: "at the limit", handler: respond(200, "1234"), req: peer.Request{MaxResponse: 4}},
		{name: "at the limit, with a late end", handler: endLate, req: peer.Request{MaxResponse: 4}},
		{name: "over the limit", handler: respond(200, "12345"), req: peer.Request{MaxResponse: 4}, want: []error{peer.ErrBadResponse}},
		{name: "over the default limit", handler: respond(200, "1234"+strings.Repeat(" ", peer.DefaultMaxResponse)), want: []error{peer.ErrBadResponse}},
		{name: "the last status of success", handler: respond(299, "1234")},
		{name: "not JSON", handler: respond(200, "<html>"), want: []error{peer.ErrBadResponse}},
		{name: "cut off", handler: cutOff(200), want: []error{peer.ErrBadResponse}},
		{name: "error cut off", handler: cutOff(503), want: []error{peer.ErrBadResponse}, status: 503},
		{name: "no response", handler: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, want: []error{peer.ErrNoResponse}},
		{name: "handler's error", handler: respond(400, denied), want: []error{oci.ErrDenied}, status: 400},
		{name: "unknown path", handler: http.NotFound, want: []error{oci.ErrUnavailable}, status: 404},
		{name: "refused", handler: respond(403, denied), want: []error{oci.ErrUnavailable, peer.ErrRefused}, status: 403},
		{name: "join refused", handler: respond(403, denied), req: peer.Request{Join: true}, want: []error{oci.ErrDenied}, status: 403},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				client, node := startPeer(t, c.handler)
				c.req.Node = node
				var got int
				err := peer.Call(t.Context(), client, c.req, &got)
				if len(c.want) == 0 && (err != nil || got != 1234) {
					t.Fatalf("got %d, %v", got, err)
				}
				for _, kind := range []error{peer.ErrNoResponse, peer.ErrBadResponse, peer.ErrRefused, oci.ErrUnavailable, oci.ErrDenied} {
					if want := errors.Is(errors.Join(c.want...), kind); errors.Is(err, kind) != want {
						t.Errorf("errors.Is(%v, %v) is not %v", err, kind, want)
					}
				}
				if status := peer.StatusCode(err); status != c.status {
					t.Errorf("status %d, want %d", status, c.status)
				}
			})
		})
	}
}

func TestOpenStreams(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		client, node := startPeer(t, func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "first")
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		body, err := peer.Open(ctx, client, peer.Request{Node: node})
		if err != nil {
			t.Fatal(err)
		}
		defer body.Close()
		if _, err := io.ReadFull(body, make([]byte, len("first"))); err != nil {
			t.Fatalf("read before the response has ended: %v", err)
		}
	})
}

func TestOnlyIdempotentRequestsAreSentAgain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for _, idempotent := range []bool{false, true} {
			var requests atomic.Int32
			client, node := startPeer(t, func(http.ResponseWriter, *http.Request) {
				if requests.Add(1) == 2 { // the first request on a reused connection
					panic(http.ErrAbortHandler)
				}
			})
			req := peer.Request{Node: node, JSON: 1, Idempotent: idempotent}
			if err := peer.Call(t.Context(), client, req, nil); err != nil {
				t.Fatal(err)
			}
			if err := peer.Call(t.Context(), client, req, nil); (err == nil) != idempotent {
				t.Errorf("idempotent %v: %v", idempotent, err)
			}
		}
	})
}

func TestCallerIsOnlyWhoWasAuthenticated(t *testing.T) {
	if got := peer.Caller(t.Context()); got != "" {
		t.Errorf("the caller of a request from a non-member is %q, want none", got)
	}
	if got := peer.Caller(peer.WithCaller(t.Context(), "n1")); got != "n1" {
		t.Errorf("the caller of a request from n1 is %q", got)
	}
}

func TestStreamEndsWithAnErrorAtItsLimit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		client, node := startPeer(t, respond(200, "123456789"))
		body, err := peer.Open(t.Context(), client, peer.Request{Node: node, MaxResponse: 4})
		if err != nil {
			t.Fatal(err)
		}
		defer body.Close()

		// A body that reaches the limit may still end there, so only the fifth byte is an error. The error stays.
		for i, want := range []struct {
			text string
			err  error
		}{{text: "12"}, {text: "34"}, {err: peer.ErrBadResponse}, {err: peer.ErrBadResponse}} {
			p := make([]byte, 2)
			if n, err := body.Read(p); string(p[:n]) != want.text || !errors.Is(err, want.err) {
				t.Errorf("read %d of 9 bytes with a limit of 4: got %q and %v, want %q and %v", i+1, p[:n], err, want.text, want.err)
			}
		}
	})
}

// refusingTransport answers every request with 503. It is also the body of that response.
type refusingTransport struct {
	io.Reader
	isClosed bool
}

func (r *refusingTransport) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusServiceUnavailable, Body: r}, nil
}

func (r *refusingTransport) Close() error {
	r.isClosed = true
	return nil
}

func TestOpenClosesTheBodyOfAnError(t *testing.T) {
	t.Parallel()
	transport := &refusingTransport{Reader: strings.NewReader("busy")}

	_, err := peer.Open(t.Context(), &http.Client{Transport: transport}, peer.Request{Node: "127.0.0.1", Path: "/a"})

	if err == nil || !transport.isClosed {
		t.Errorf("a refused request gives %v, and closes the body: %t; want an error and true", err, transport.isClosed)
	}
}
