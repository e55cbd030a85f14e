package bench

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

const (
	readBuffer = 128 << 10 // holds the whole response to a small range request
	bodyBuffer = 512 << 10 // larger than readBuffer, so body reads bypass that buffer
	// A request body of up to maxInlineBody bytes is sent in one write with its headers.
	maxInlineBody = 32 << 10
	writeBuffer   = maxInlineBody + 8<<10

	dialTimeout = 10 * time.Second
	ackTimeout  = time.Minute
	// cancelGraceTimeout is how long a request may continue after its context ends. The cleanup then
	// learns of an upload that the request started, and does not overtake it.
	cancelGraceTimeout = 2 * time.Second

	maxRedirects = 5
	maxErrorText = 512
)

// session is the HTTP client of one worker. It keeps one connection to each host, and is not safe
// for concurrent use.
type session struct {
	base   *url.URL
	dialer *outbound.Transport      // only opens the connections
	conns  map[string]*bufferedConn // keyed by scheme and host
	http2  *outbound.Transport      // replaces conns; nil for HTTP/1.1
	buf    []byte
}

type bufferedConn struct {
	net.Conn
	r *bufio.Reader
	w *bufio.Writer
}

type request struct {
	method     string
	url        *url.URL
	wantStatus int
	header     []string // complete lines, "Name: value"
	body       []byte
	sink       io.Writer // receives the response body; if nil, the bytes are only counted
}

type response struct {
	status int
	header http.Header
	url    *url.URL // URL of the last request, after redirects
	size   int64    // bytes of the body that were received
	text   string   // start of the body, if the status was unexpected
}

// statusError reports a response with an unexpected status.
type statusError struct {
	method, path string
	status       int
	text         string
}

func (e *statusError) Error() string {
	s := fmt.Sprintf("%s %s: %d %s", e.method, e.path, e.status, http.StatusText(e.status))
	if e.text != "" {
		s += ": " + e.text
	}
	return s
}

// newTransport returns a transport for HTTP/1.1. It gives up a connection whose packets are lost, and leaves a slow
// registry to Options.Limit.
func newTransport(o *Options) *outbound.Transport {
	transport := o.network.NewTransport(network.External, &tls.Config{InsecureSkipVerify: o.InsecureTLS, NextProtos: []string{"http/1.1"}})
	transport.Dialer.AckTimeout = ackTimeout
	return transport
}

func newSession(base *url.URL, o *Options) *session {
	return &session{base: base, dialer: newTransport(o), conns: map[string]*bufferedConn{}, buf: make([]byte, bodyBuffer)}
}

// do sends a request and reads the whole response. Any status other than the expected one is an
// error. GET and HEAD follow redirects, such as those to a registry's object storage.
func (s *session) do(ctx context.Context, rq request) (response, error) {
	for hops := 0; ; hops++ {
		if ctx.Err() != nil {
			return response{}, context.Cause(ctx)
		}
		a, err := s.roundTrip(ctx, rq)
		if err != nil {
			if ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			return a, fmt.Errorf("%s %s: %w", rq.method, rq.url.Path, err)
		}
		if a.status == rq.wantStatus {
			return a, nil
		}
		moved := a.status == 301 || a.status == 302 || a.status == 307 || a.status == 308
		if moved && hops < maxRedirects && (rq.method == http.MethodGet || rq.method == http.MethodHead) {
			if rq.url, err = a.location(); err != nil {
				return a, err
			}
			continue
		}
		return a, &statusError{rq.method, rq.url.Path, a.status, a.text}
	}
}

func (a response) location() (*url.URL, error) {
	l := a.header.Get("Location")
	u, err := a.url.Parse(l)
	if l == "" || err != nil || u.Host == "" {
		return nil, fmt.Errorf("%s: answered with Location %q", a.url.Path, l)
	}
	return u, nil
}

// roundTrip sends one request and reads its response. The connection is kept for the next request,
// unless an error occurred or the server will close it.
func (s *session) roundTrip(ctx context.Context, rq request) (response, error) {
	if s.http2 != nil {
		return s.roundTripHTTP2(ctx, rq)
	}
	l, err := s.connFor(ctx, rq.url)
	if err != nil {
		return response{}, err
	}
	stop := context.AfterFunc(ctx, func() { l.SetDeadline(time.Now().Add(cancelGraceTimeout)) })
	a, keep, err := s.roundTripOn(l, rq)
	if !stop() || err != nil || !keep {
		s.closeConn(rq.url)
	}
	return a, err
}

func (s *session) roundTripOn(l *bufferedConn, rq request) (a response, keep bool, err error) {
	writeErr := s.writeRequest(l, rq)
	// A server may refuse a body before reading it, so the response explains a write error.
	resp, err := readResponse(l.r, rq.method)
	if err != nil {
		if writeErr != nil {
			err = writeErr
		}
		if errors.Is(err, io.EOF) {
			err = errors.New("the server closed the connection")
		}
		return a, false, err
	}
	a, isWhole, err := s.readBody(rq, resp)
	return a, isWhole && writeErr == nil && !resp.Close, err
}

// readBody passes the body of an expected response to the request's sink, and keeps the start of any other.
func (s *session) readBody(rq request, resp *http.Response) (a response, isWhole bool, err error) {
	a = response{status: resp.StatusCode, header: resp.Header, url: rq.url}
	if a.status != rq.wantStatus {
		text, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorText))
		a.text = strings.Join(strings.Fields(string(text)), " ")
		return a, err == nil && len(text) < maxErrorText, nil
	}
	a.size, err = s.copyBody(rq.sink, resp.Body)
	return a, err == nil, err
}

func readResponse(r *bufio.Reader, method string) (*http.Response, error) {
	for {
		resp, err := http.ReadResponse(r, &http.Request{Method: method})
		if err != nil || resp.StatusCode >= 200 {
			return resp, err
		}
	}
}

// copyBody works like io.CopyBuffer, but never uses the writer's ReadFrom, which would use a smaller
// buffer of its own.
func (s *session) copyBody(sink io.Writer, body io.Reader) (size int64, err error) {
	for {
		n, err := body.Read(s.buf)
		size += int64(n)
		if n > 0 && sink != nil {
			if _, err := sink.Write(s.buf[:n]); err != nil {
				return size, err
			}
		}
		if err == io.EOF {
			return size, nil
		}
		if err != nil {
			return size, err
		}
	}
}

func (s *session) writeRequest(l *bufferedConn, rq request) error {
	w := l.w // a bufio.Writer keeps its first error, and Flush returns it
	w.WriteString(rq.method)
	w.WriteByte(' ')
	w.WriteString(rq.url.RequestURI())
	w.WriteString(" HTTP/1.1\r\nHost: ")
	w.WriteString(rq.url.Host)
	w.WriteString("\r\nUser-Agent: flotilla-bench\r\n")
	if user := s.base.User; user != nil && rq.url.Host == s.base.Host {
		password, _ := user.Password()
		w.WriteString("Authorization: Basic ")
		w.WriteString(base64.StdEncoding.EncodeToString([]byte(user.Username() + ":" + password)))
		w.WriteString("\r\n")
	}
	for _, line := range rq.header {
		w.WriteString(line)
		w.WriteString("\r\n")
	}
	if rq.method != http.MethodGet && rq.method != http.MethodHead {
		w.WriteString("Content-Length: ")
		w.WriteString(strconv.Itoa(len(rq.body)))
		w.WriteString("\r\n")
	}
	w.WriteString("\r\n")
	if len(rq.body) <= maxInlineBody {
		w.Write(rq.body)
		return w.Flush()
	}
	if err := w.Flush(); err != nil {
		return err
	}
	_, err := l.Write(rq.body)
	return err
}

func connKey(u *url.URL) string { return u.Scheme + "://" + u.Host }

func (s *session) connFor(ctx context.Context, u *url.URL) (*bufferedConn, error) {
	if l := s.conns[connKey(u)]; l != nil {
		return l, nil
	}
	dial := s.dialer.Dialer.DialContext
	defaultPort := "80"
	if u.Scheme == "https" {
		dial = s.dialer.DialTLSContext
		defaultPort = "443"
	}
	conn, err := dial(ctx, "tcp", net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort)))
	if err != nil {
		return nil, err
	}
	l := &bufferedConn{conn, bufio.NewReaderSize(conn, readBuffer), bufio.NewWriterSize(conn, writeBuffer)}
	s.conns[connKey(u)] = l
	return l, nil
}

func (s *session) closeConn(u *url.URL) {
	if l := s.conns[connKey(u)]; l != nil {
		l.Close()
		delete(s.conns, connKey(u))
	}
}

// close closes all connections. The next request opens a new one.
func (s *session) close() {
	if s.http2 != nil {
		s.http2.CloseIdleConnections()
	}
	for key, l := range s.conns {
		l.Close()
		delete(s.conns, key)
	}
}
