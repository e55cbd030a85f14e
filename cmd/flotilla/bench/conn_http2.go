package bench

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// newHTTP2Transport returns the transport that all sessions of a target share, with one connection to each host.
func newHTTP2Transport(o *Options) *outbound.Transport {
	transport := newTransport(o)
	transport.ForceAttemptHTTP2 = true
	transport.DisableCompression = true
	transport.MaxConnsPerHost = 1
	transport.HTTP2.PingTimeout = ackTimeout - transport.HTTP2.SendPingTimeout // a ping may queue behind uploads
	return transport
}

// roundTripHTTP2 is roundTrip with the client of net/http.
func (s *session) roundTripHTTP2(ctx context.Context, rq request) (response, error) {
	graceful, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cancelGraceTimeout, func() { cancel(ctx.Err()) }) })()
	req, err := http.NewRequestWithContext(graceful, rq.method, rq.url.String(), bytes.NewReader(rq.body))
	if err != nil {
		return response{}, err
	}
	req.Header.Set("User-Agent", "flotilla-bench")
	if user := s.base.User; user != nil && rq.url.Host == s.base.Host {
		password, _ := user.Password()
		req.SetBasicAuth(user.Username(), password)
	}
	for _, line := range rq.header {
		name, value, _ := strings.Cut(line, ": ")
		req.Header.Add(name, value)
	}
	resp, err := s.http2.RoundTrip(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	if resp.ProtoMajor != 2 && rq.url.Host == s.base.Host { // the target of a redirect may lack it
		return response{}, fmt.Errorf("the registry answered with %s; HTTP/2 needs https:// and a server that offers it", resp.Proto)
	}
	a, _, err := s.readBody(rq, resp)
	return a, err
}
