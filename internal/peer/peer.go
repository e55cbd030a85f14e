package peer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// DefaultMaxResponse is the default of Request.MaxResponse. It also bounds the body of an
// error, which may list the missing blobs of a manifest.
const DefaultMaxResponse = 1 << 20

// RequestIDHeader carries the ID of the client request that caused a peer request.
const RequestIDHeader = "X-Request-Id"

var (
	// ErrNoResponse marks a request that got no status. The peer may have carried it out.
	ErrNoResponse = errors.New("no response")

	// ErrBadResponse marks a response body that is cut off, too large or unreadable. The
	// peer may have carried the request out.
	ErrBadResponse = errors.New("unreadable response")

	// ErrRefused marks a 403 from the peer port, which does not know this node as a member.
	// It is wrapped in oci.ErrUnavailable, never in oci.ErrDenied: the refusal is about this
	// node, and says nothing about the client that this node serves.
	ErrRefused = errors.New("this node was refused")
)

// Request describes one request to a peer.
type Request struct {
	Method string // POST if empty
	Node   string // ID of the peer; the HTTP client resolves it to an address
	Path   string // may include a query

	Body io.Reader // sent unchanged; nil for no body
	JSON any       // if not nil, encoded and sent instead of Body

	// MaxResponse is the most bytes that the response body may have. Zero means
	// DefaultMaxResponse.
	MaxResponse int64

	// Idempotent lets the transport send the request again if a reused connection turns
	// out to be closed.
	Idempotent bool

	// IsLong marks a request whose handler uses progress.Serve. It may take as long as the peer's
	// work advances, which counts as progress of the caller's context too.
	IsLong bool

	// Join marks a request from a node that is not a member yet. A 403 is then the peer's
	// decision about that node, and is returned as the error that the peer sent.
	Join bool
}

// Open sends req and returns the body of a 2xx response, which the caller must close.
// Reading it fails with ErrBadResponse if it is cut off or exceeds req.MaxResponse.
func Open(ctx context.Context, client *http.Client, req Request) (io.ReadCloser, error) {
	httpReq, err := req.build(ctx)
	if err != nil {
		return nil, fmt.Errorf("make request for node %s: %w", req.Node, err)
	}
	resp, err := req.send(client, httpReq)
	if err != nil {
		return nil, fmt.Errorf("%w from node %s: %w", ErrNoResponse, req.Node, err)
	}
	if resp.StatusCode/100 != 2 {
		defer resp.Body.Close()
		return nil, readError(resp, req.Join)
	}
	return &boundedBody{body: resp.Body, limit: cmp.Or(req.MaxResponse, DefaultMaxResponse)}, nil
}

// Do sends req and returns the whole body of a 2xx response.
func Do(ctx context.Context, client *http.Client, req Request) ([]byte, error) {
	body, err := Open(ctx, client, req)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	data, err := io.ReadAll(body)
	if err != nil {
		return nil, err
	}
	return data, nil
}

// Call sends req and decodes the JSON response into out. A nil out discards the response.
func Call(ctx context.Context, client *http.Client, req Request, out any) error {
	data, err := Do(ctx, client, req)
	if err != nil || out == nil {
		return err
	}
	if err := json.Unmarshal(data, out); err != nil {
		return fmt.Errorf("%w: %w", ErrBadResponse, err)
	}
	return nil
}

// ResponseError returns the error in a member's response whose status is not 2xx. It is for
// callers that send their own requests, such as blob streams. The caller closes the body.
func ResponseError(resp *http.Response) error { return readError(resp, false) }

// StatusCode returns the HTTP status of the response that caused err, or 0 if err did not
// come from an error status.
func StatusCode(err error) int {
	if status, ok := errors.AsType[*statusError](err); ok {
		return status.code
	}
	return 0
}

// stallTimeout is how long a peer may show no progress on a long request. It is below the minute that
// a command waits, so that the command learns which peer has failed.
const stallTimeout = 45 * time.Second

func (r Request) send(client *http.Client, req *http.Request) (*http.Response, error) {
	if !r.IsLong {
		return client.Do(req)
	}
	return progress.Do(client.Do, req, progress.Options{
		Timeout:  stallTimeout,
		OnReport: func(report progress.Report) { progress.Set(req.Context(), report.Done, report.Total) },
	})
}

func (r Request) build(ctx context.Context) (*http.Request, error) {
	body := r.Body
	if r.JSON != nil {
		data, err := json.Marshal(r.JSON)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(data)
	}
	req, err := http.NewRequestWithContext(ctx, cmp.Or(r.Method, http.MethodPost), "https://"+r.Node+r.Path, body)
	if err != nil {
		return nil, err
	}
	if id := oci.RequestID(ctx); id != "" {
		req.Header.Set(RequestIDHeader, id)
	}
	if r.Idempotent {
		req.Header["Idempotency-Key"] = nil // a nil value informs the transport and is not sent
	}
	return req, nil
}

// readError decodes the error in resp. A 403 becomes ErrRefused unless isJoin is set.
func readError(resp *http.Response, isJoin bool) error {
	data, err := io.ReadAll(io.LimitReader(resp.Body, DefaultMaxResponse))
	if err != nil {
		return &statusError{resp.StatusCode, fmt.Errorf("%w: %w", ErrBadResponse, err)}
	}
	err = oci.DecodeError(data)
	if resp.StatusCode == http.StatusForbidden && !isJoin {
		// %v keeps the peer's ErrDenied out of the chain, where errors.Is would find it.
		err = oci.ErrUnavailable.Because("another member refuses this node").Wrap(fmt.Errorf("%w: %v", ErrRefused, err))
	}
	return &statusError{resp.StatusCode, err}
}

// statusError attaches a response's HTTP status to an error, for StatusCode.
type statusError struct {
	code int
	err  error
}

func (e *statusError) Error() string { return e.err.Error() }
func (e *statusError) Unwrap() error { return e.err }

// boundedBody is a response body that fails at its limit. A silent cut, as by
// io.LimitReader, would let a truncated list pass for a complete one.
type boundedBody struct {
	body  io.ReadCloser
	limit int64 // bytes
	read  int64 // bytes; at most one more than limit
}

func (b *boundedBody) Read(p []byte) (int, error) {
	if b.read > b.limit {
		return 0, b.tooLargeError()
	}
	if remaining := b.limit - b.read; int64(len(p)) > remaining {
		p = p[:remaining+1] // the extra byte shows whether the body exceeds the limit
	}
	n, err := b.body.Read(p)
	b.read += int64(n)
	switch {
	case b.read > b.limit:
		return n - 1, b.tooLargeError()
	case err != nil && err != io.EOF:
		return n, fmt.Errorf("%w: %w", ErrBadResponse, err)
	}
	return n, err
}

func (b *boundedBody) Close() error { return b.body.Close() }

func (b *boundedBody) tooLargeError() error {
	return fmt.Errorf("%w: it is larger than %d bytes", ErrBadResponse, b.limit)
}

// callerKey is the context key under which WithCaller stores the node ID.
type callerKey struct{}

// WithCaller returns a context that tells handlers the UUID of the member that sent a request. Only
// the code that has authenticated the connection may call it.
func WithCaller(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, callerKey{}, id)
}

// Caller returns the UUID that WithCaller stored, or "" for a request from a non-member.
func Caller(ctx context.Context) string {
	id, _ := ctx.Value(callerKey{}).(string)
	return id
}

type sharedConnectionKey struct{}

// WithSharedConnection returns a context whose requests use the connection to their node that has this number, from 1.
// That spares small requests their handshakes, but each may wait behind the bodies of others.
func WithSharedConnection(ctx context.Context, number int) context.Context {
	return context.WithValue(ctx, sharedConnectionKey{}, number)
}

// SharedConnection returns the number that WithSharedConnection stored, or 0 if a request needs its own connection.
func SharedConnection(ctx context.Context) int {
	number, _ := ctx.Value(sharedConnectionKey{}).(int)
	return number
}
