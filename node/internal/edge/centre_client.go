package edge

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

const (
	// responseTimeout is the least time that the centre has for its headers.
	responseTimeout = 20 * time.Second
	// overdueTimeout is the time for the headers beyond the wait of a poll. With the longest wait and the first retry, a
	// site replaces a dead connection within 70 seconds.
	overdueTimeout = 15 * time.Second
	// bodySilenceTimeout ends a body of which nothing more arrives.
	bodySilenceTimeout = time.Minute
	// bodyTimeout lets the largest list cross a link of 16 kbit/s.
	bodyTimeout      = 10 * time.Minute
	maxResponseBytes = 256 << 10 // of any response but a list or manifests
)

// centreClient speaks the protocol of package sitelist.
type centreClient struct {
	url         string
	connections *centreConnections
	clock       *centreClock
	distance    centreDistance
}

func newCentreClient(on network.Network, baseURL string, ca []byte, clock *centreClock) *centreClient {
	return &centreClient{url: strings.TrimRight(baseURL, "/"), connections: newCentreConnections(on, ca), clock: clock}
}

// credentials identify an enrolled site. The zero value sends none.
type credentials struct{ name, secret string }

// statusError is a response with an unexpected status.
type statusError struct {
	status     int
	message    string // the centre's own; "" if something else has answered, such as a proxy
	retryAfter time.Duration
	meshID     string // of the centre; "" if the answer does not name it
}

func (e *statusError) Error() string {
	if e.message == "" {
		return fmt.Sprintf("the centre, or a proxy in front of it, answers with status %d", e.status)
	}
	return "the centre answers: " + e.message
}

// isPermanent reports whether the same request would fail again.
func (e *statusError) isPermanent() bool {
	return e.status < http.StatusInternalServerError && e.status != http.StatusTooManyRequests
}

// isRefusal reports whether the centre itself has rejected the credentials or the token.
func isRefusal(err error) bool {
	e, ok := errors.AsType[*statusError](err)
	return ok && e.message != "" && (e.status == http.StatusUnauthorized || e.status == http.StatusForbidden)
}

// errCut marks a request that was sent, and ended without an answer from the centre.
var errCut = errors.New("the request was cut off")

var errUnknownAuthority = errors.New("the centre's certificate is from an unknown CA: give its certificate with --edge-ca")

// connectError marks a request that was not sent.
type connectError struct{ error }

func (e connectError) Unwrap() error { return e.error }

// isUnanswered reports whether a request got no answer, or one from something else than a centre, such as a proxy or
// a captive portal.
func isUnanswered(err error) bool {
	_, isUnsent := errors.AsType[connectError](err)
	_, isNotJSON := errors.AsType[*json.SyntaxError](err)
	failure, hasStatus := errors.AsType[*statusError](err)
	return isUnsent || isNotJSON || errors.Is(err, errCut) || (hasStatus && failure.message == "")
}

// call sends one request, and passes a response of status 200 to read. It returns nil for 204. Redirects
// are errors, because the credentials must not follow them.
func (c *centreClient) call(ctx context.Context, method, path string, as credentials, body any, wait time.Duration, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wasSent atomic.Bool
	var connectedAt atomic.Pointer[time.Time] // the handshakes do not count towards the distance
	trace := &httptrace.ClientTrace{
		GotConn:      func(httptrace.GotConnInfo) { connectedAt.Store(new(time.Now())) },
		WroteRequest: func(httptrace.WroteRequestInfo) { wasSent.Store(true) },
	}
	req, err := c.newRequest(httptrace.WithClientTrace(ctx, trace), method, path, as, body)
	if err != nil {
		return err
	}
	timeOut := func() { cancel(timeoutError{}) }
	timer := time.AfterFunc(max(wait+overdueTimeout, responseTimeout), timeOut)
	defer timer.Stop()
	transport := c.connections.own.Load().transport
	resp, err := transport.RoundTrip(req)
	if err != nil {
		transport.CloseIdleConnections()
		err = cmp.Or(context.Cause(ctx), err)
		if wasSent.Load() {
			return fmt.Errorf("%w: %w", errCut, err)
		}
		return connectError{c.explainConnectError(err)}
	}
	defer resp.Body.Close()
	timer.Reset(bodyTimeout)
	watched := &watchedBody{ReadCloser: resp.Body, abort: timeOut}
	resp.Body = watched
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusNoContent {
		return readStatusError(resp)
	}
	if began := connectedAt.Load(); began != nil {
		c.distance.recordAnswer(path, resp, time.Since(*began))
	}
	if date, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		c.clock.set(date)
	}
	if resp.StatusCode == http.StatusNoContent || read == nil {
		return nil
	}
	err = read(resp.Body)
	if err != nil && watched.err != nil {
		return fmt.Errorf("%w: %w", errCut, cmp.Or(context.Cause(ctx), watched.err))
	}
	return err
}

// timeoutError cancels a request. It matches context.DeadlineExceeded, so that the transport closes the connection.
type timeoutError struct{}

func (timeoutError) Error() string { return "no response in time" }
func (timeoutError) Unwrap() error { return context.DeadlineExceeded }

// watchedBody ends a body that falls silent, and remembers why a body ended.
type watchedBody struct {
	io.ReadCloser
	abort func()
	err   error // why the body ended early
}

func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := outbound.IdleReader{Body: b.ReadCloser, Timeout: bodySilenceTimeout, Abort: b.abort}.Read(p)
	if err != io.EOF {
		b.err = cmp.Or(b.err, err)
	}
	return n, err
}

func (c *centreClient) newRequest(ctx context.Context, method, path string, as credentials, body any) (*http.Request, error) {
	var content io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(text)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.url+path, content)
	if err != nil {
		return nil, err
	}
	req.Header.Set("User-Agent", "flotilla")
	req.Header.Set("Cache-Control", "no-store")
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if as.name != "" {
		req.SetBasicAuth(sitelist.Credentials(as.name, as.secret))
	}
	return req, nil
}

func readStatusError(resp *http.Response) error {
	failure := &statusError{status: resp.StatusCode, meshID: resp.Header.Get("Flotilla-Mesh-Id")}
	var body struct{ Errors []struct{ Message string } }
	if json.NewDecoder(io.LimitReader(resp.Body, maxResponseBytes)).Decode(&body) == nil && len(body.Errors) > 0 {
		failure.message = sitelist.Report{Message: body.Errors[0].Message}.Trim().Message
	}
	if seconds, err := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 16); err == nil {
		failure.retryAfter = time.Duration(seconds) * time.Second
	}
	const proxyTimeout = 524 // Cloudflare's
	switch failure.status {
	case http.StatusRequestTimeout, http.StatusBadGateway, http.StatusGatewayTimeout, proxyTimeout:
		return fmt.Errorf("%w: %w", errCut, failure)
	}
	return failure
}

// explainConnectError turns a connection error into a message, with a remedy if the server has no TLS, or a certificate
// that is outside its validity period or from an unknown authority. A local clock that is years off fails certificate
// validation before the centre can report the correct time.
func (c *centreClient) explainConnectError(err error) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		day := func(t time.Time) string { return t.UTC().Format(time.DateOnly) }
		return fmt.Errorf("this machine's clock shows %s, but the centre's certificate is valid from %s to %s: set the clock, or renew the certificate",
			day(c.clock.local()), day(invalid.Cert.NotBefore), day(invalid.Cert.NotAfter))
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return errUnknownAuthority
	}
	if errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(tls.RecordHeaderError)) {
		return fmt.Errorf("the centre cannot be reached: %w; check the port in its URL, and that the centre has TLS turned on", err)
	}
	return fmt.Errorf("the centre cannot be reached: %w", err)
}

// identify returns the ID of the mesh that serves sites at c's URL, or "" if it does not tell. It sends no credentials.
func (c *centreClient) identify(ctx context.Context) (meshID string, err error) {
	err = c.call(ctx, http.MethodGet, sitelist.ListPath, credentials{}, nil, 0, nil)
	if failure, ok := errors.AsType[*statusError](err); ok && isRefusal(err) {
		return failure.meshID, nil
	}
	return "", cmp.Or(err, errors.New("the server that answers is not a centre"))
}

func (c *centreClient) enrol(ctx context.Context, request sitelist.EnrolRequest) (response sitelist.EnrolResponse, err error) {
	err = c.call(ctx, http.MethodPost, sitelist.EnrolPath, credentials{}, request, 0, func(r io.Reader) error {
		return json.NewDecoder(io.LimitReader(r, maxResponseBytes)).Decode(&response)
	})
	if failure, ok := errors.AsType[*statusError](err); ok && failure.status == http.StatusNotFound {
		err = fmt.Errorf("%w; --edge-of may have a wrong path, a proxy may not pass on %s, or the centre may run an earlier version", err, sitelist.EnrolPath)
	}
	if err == nil && sitelist.CheckName(response.Name) != nil {
		err = errors.New("the answer to the enrolment has no valid name: check that --edge-of names a flotilla mesh")
	}
	return response, err
}

// poll returns the site's list, or its difference from the list with the hash have. It returns nil if neither
// the list nor the directives change within wait.
func (c *centreClient) poll(ctx context.Context, as credentials, have, directives, linkRules string, wait time.Duration) (list *sitelist.List, err error) {
	query := url.Values{sitelist.WaitParameter: {wait.String()}, sitelist.DirectivesParameter: {directives}}
	if have != "" {
		query.Set(sitelist.HaveParameter, have)
		query.Set(sitelist.LinkRulesParameter, linkRules)
	}
	err = c.call(ctx, http.MethodGet, sitelist.ListPath+"?"+query.Encode(), as, nil, wait, func(r io.Reader) error {
		decoded, err := sitelist.Decode(r)
		if err != nil {
			return unusableListError{err}
		}
		list = &decoded
		return nil
	})
	return list, err
}

// fetchManifests returns sitelist.ManifestsResponse.Manifests for refs.
func (c *centreClient) fetchManifests(ctx context.Context, as credentials, refs []sitelist.ManifestRef) ([]sitelist.Manifest, error) {
	const maxBytes = 4 * sitelist.MaxAnsweredBytes // with names, and with the escapes of JSON
	var response sitelist.ManifestsResponse
	request := sitelist.ManifestsRequest{Manifests: refs}
	err := c.call(ctx, http.MethodPost, sitelist.ManifestsPath, as, request, 0, func(r io.Reader) error {
		return json.NewDecoder(io.LimitReader(r, maxBytes)).Decode(&response)
	})
	return response.Manifests, err
}

func (c *centreClient) report(ctx context.Context, as credentials, report sitelist.Report) (response sitelist.ReportResponse, err error) {
	const timePerImage = 250 * time.Millisecond // lets the longest name cross a link of 16 kbit/s
	uploadTime := time.Duration(len(report.Use.Images)) * timePerImage
	err = c.call(ctx, http.MethodPut, sitelist.ReportPath, as, report, uploadTime, func(r io.Reader) error {
		_ = json.NewDecoder(io.LimitReader(r, maxResponseBytes)).Decode(&response) // a proxy may turn 204 into an empty 200
		return nil
	})
	return response, err
}

func (c *centreClient) uploadLogbook(ctx context.Context, as credentials, entries []byte) error {
	const timePerByte = time.Millisecond // base64 on a link of 16 kbit/s
	uploadTime := time.Duration(len(entries)) * timePerByte
	return c.call(ctx, http.MethodPut, sitelist.LogbookPath, as, sitelist.LogbookUpload{Entries: entries}, uploadTime, nil)
}
