package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

const (
	apiPrefix      = "/flotilla/v1"
	defaultTimeout = time.Minute

	// These factors stretch Config.Timeout for callStream. The larger is for request.waitsForCopies.
	backupTimeoutFactor, restoreTimeoutFactor = 10, 60

	// maxResponseSize bounds a buffered response, because the server may not be a flotilla node.
	maxResponseSize = 16 << 20
)

// Config describes how to reach a mesh. Only Server is required.
type Config struct {
	// Server is the URL of any node, such as https://registry.example. It may have a path
	// if a proxy serves the mesh under one. An account and password in the URL take
	// precedence over Account and Password.
	Server string

	// Account and Password are the credentials of a user or a robot.
	Account, Password string

	// Token returns an operator token, made from the mesh's secret, and is called for each
	// request. The token takes precedence over any account. If it cannot be made or sent,
	// calls that may not need an administrator are tried without it, and all other calls
	// fail with a *TokenError.
	Token func() (string, error)

	// AllowPlaintext permits sending credentials over plain HTTP to another machine.
	AllowPlaintext bool

	// HTTPClient sends the requests. The default is http.DefaultClient. To get past a silent address or
	// connection as quickly as the flotilla command does, use a client with a Transport of package api/outbound.
	HTTPClient Doer

	// Timeout is how long the node may show no progress on a request. The default is one minute. A
	// node reports none during an upload, and a proxy may hold the reports back. Until the
	// first report, a backup therefore allows ten times as long, and a restore sixty times.
	Timeout time.Duration

	// PingsWhenSilent ends that longer wait after Timeout, unless the node answers a second request meanwhile.
	// HTTPClient must be able to send both at once.
	PingsWhenSilent bool

	// OnProgress, if set, is called about once a second while the node works on a long request, and
	// with the zero Progress when that ends.
	OnProgress func(Progress)

	// OnWarning, if set, receives the warning of a successful response, such as that the
	// node is disconnected and its data may be stale. The text is safe to print.
	OnWarning func(text string)

	// WrapError, if set, is applied to the errors of sending a request, so that a program
	// can add advice in terms of its own flags or settings.
	WrapError func(error) error
}

// Progress says how far a long request is.
type Progress = progress.Report

// Doer sends HTTP requests. *http.Client implements it.
type Doer interface {
	Do(*http.Request) (*http.Response, error)
}

// Client calls the admin API of one node. It is safe for concurrent use if the functions
// in its Config are.
type Client struct {
	config   Config
	isDryRun bool
	uploads  *atomic.Int64 // running calls that keep their last bytes for a resume
}

// New returns a client. It does not connect, so an invalid Config shows in the first call.
func New(config Config) *Client {
	config.Server = strings.TrimSuffix(config.Server, "/")
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	if config.HTTPClient == nil {
		config.HTTPClient = http.DefaultClient
	}
	if config.WrapError == nil {
		config.WrapError = func(err error) error { return err }
	}
	return &Client{config: config, uploads: new(atomic.Int64)}
}

// DryRun returns a client whose changes get the node's warnings and refusals, but are not made. A node refuses
// operations that have no dry run.
func (c *Client) DryRun() *Client {
	return &Client{config: c.config, isDryRun: true, uploads: c.uploads}
}

// request is one call of the API.
type request struct {
	method  string
	path    string // escaped, and relative to Config.Server
	query   url.Values
	json    any       // encoded as the body, unless nil
	body    io.Reader // sent as it is, if json is nil
	ifMatch string    // value of the If-Match header, if any

	contentType string // value of the Content-Type header, if any

	// tokenOptional marks calls that the mesh may allow without an operator token.
	tokenOptional bool
	// waitsForCopies marks transfers that pause while a blob is copied to other zones, such as a restore or a push.
	waitsForCopies bool
	// isResumable marks transfers that go on after a broken connection; see resume.go.
	isResumable bool
	transferID  string // names such a transfer at the node
	// closesConnection lets a load balancer give the next request to another node.
	closesConnection bool
	onResponse       func(*http.Response) // if set, sees the response before its status is checked
}

// callJSON sends a request and decodes the JSON response.
func callJSON[T any](ctx context.Context, c *Client, r request) (result T, err error) {
	body, err := c.callBytes(ctx, r)
	if err == nil && json.Unmarshal(body, &result) != nil {
		err = c.notFlotillaError()
	}
	return result, err
}

// callNoResult sends a request whose response is an empty JSON object. It decodes the
// response so that a 200 from some other server does not count as success.
func (c *Client) callNoResult(ctx context.Context, r request) error {
	_, err := callJSON[struct{}](ctx, c, r)
	return err
}

// callBytes sends a request and reads the whole response.
func (c *Client) callBytes(ctx context.Context, r request) ([]byte, error) {
	body, err := c.openResponse(ctx, r, c.config.Timeout)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	b, err := io.ReadAll(io.LimitReader(body, maxResponseSize+1))
	if len(b) > maxResponseSize {
		return nil, fmt.Errorf("%w: the response is larger than %d MiB", c.notFlotillaError(), maxResponseSize>>20)
	}
	return b, err
}

// callStream sends a transfer request and returns the body of a 2xx response, which the caller must close. It
// uses a longer timeout, because the first report of progress may take minutes; see Config.Timeout.
func (c *Client) callStream(ctx context.Context, r request) (io.ReadCloser, error) {
	factor := time.Duration(backupTimeoutFactor)
	if r.waitsForCopies {
		factor = restoreTimeoutFactor
	}
	timeout := factor * min(c.config.Timeout, math.MaxInt64/factor)
	if r.isResumable && !c.isDryRun {
		return c.openResumable(ctx, r, timeout)
	}
	return c.openResponse(ctx, r, timeout)
}

// openResponse sends a request with credentials and returns the body of a 2xx response. unframedTimeout
// replaces Config.Timeout until the node reports progress.
func (c *Client) openResponse(ctx context.Context, r request, unframedTimeout time.Duration) (io.ReadCloser, error) {
	req, err := c.newHTTPRequest(ctx, r)
	if err != nil {
		return nil, err
	}
	tokenErr, err := c.addCredentials(req, r.tokenOptional)
	if err != nil {
		return nil, c.config.WrapError(err)
	}
	options := progress.Options{Timeout: c.config.Timeout, UnframedTimeout: unframedTimeout, OnReport: c.reportProgress}
	if c.config.PingsWhenSilent {
		options.Ping = func(ctx context.Context) { _ = c.Ping(ctx) } // a refusal is an answer too
	}
	resp, err := progress.Do(c.send, req, options)
	if err != nil {
		return nil, c.explainInterruption(err)
	}
	if r.onResponse != nil {
		r.onResponse(resp)
	}
	if resp.StatusCode/100 != 2 {
		defer resp.Body.Close()
		err = c.config.WrapError(responseError(req, resp))
		if tokenErr != nil && StatusCode(err) == http.StatusUnauthorized {
			err = fmt.Errorf("%w: %w", err, c.config.WrapError(tokenErr))
		}
		return nil, err
	}
	if text, ok := parseWarning(resp.Header); ok && c.config.OnWarning != nil {
		c.config.OnWarning(text)
	}
	return explainedBody{resp.Body, c}, nil
}

// reportProgress calls Config.OnProgress with a text that is safe to print.
func (c *Client) reportProgress(p Progress) {
	if c.config.OnProgress != nil {
		p.Step, p.Done = quoteIfUnprintable(p.Step), max(p.Done, 0)
		c.config.OnProgress(p)
	}
}

// explainInterruption names the server in the error of a stalled request or a broken connection. It returns others unchanged.
func (c *Client) explainInterruption(err error) error {
	server := displayURL(c.config.Server)
	switch {
	case errors.As(err, new(progress.StallError)):
		return c.config.WrapError(fmt.Errorf("%s: %w", server, err))
	case isBrokenConnection(err):
		return fmt.Errorf("the connection to %s broke before the answer was complete (%w): check that the node is running, and try again", server, err)
	}
	return err
}

// explainedBody is the body of a response, whose errors pass explainInterruption.
type explainedBody struct {
	io.ReadCloser
	client *Client
}

func (b explainedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == nil || err == io.EOF {
		return n, err
	}
	return n, b.client.explainInterruption(err)
}

// newHTTPRequest builds the HTTP request, without credentials other than those in the URL.
func (c *Client) newHTTPRequest(ctx context.Context, r request) (*http.Request, error) {
	if r.json != nil {
		b, err := json.Marshal(r.json)
		if err != nil {
			return nil, err
		}
		r.body = bytes.NewReader(b)
	}
	if c.isDryRun && r.method != http.MethodGet && r.method != http.MethodHead {
		r.path = admin.DryRunPrefix + strings.TrimPrefix(r.path, apiPrefix)
	}
	target := c.config.Server + r.path
	if len(r.query) > 0 {
		target += "?" + r.query.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, r.method, target, r.body)
	if err != nil {
		return nil, c.config.WrapError(invalidServerError(c.config.Server, err))
	}
	if r.ifMatch != "" {
		req.Header.Set("If-Match", r.ifMatch)
	}
	if r.contentType != "" {
		req.Header.Set("Content-Type", r.contentType)
	}
	if r.transferID != "" {
		req.Header.Set(transfer.Header, r.transferID)
	}
	req.Close = r.closesConnection
	return req, nil
}

// send returns the response to req, whatever its status.
func (c *Client) send(req *http.Request) (*http.Response, error) {
	resp, err := c.config.HTTPClient.Do(req)
	if err == nil {
		return resp, nil
	}
	if errors.As(err, new(*url.Error)) && hasUnescapedPassword(c.config.Server) { // the error would show it
		err = errors.New("could not connect to the server; " + encodePasswordHint)
	}
	return nil, c.config.WrapError(err)
}

// parseWarning returns the text of the first Warning header (distribution specification,
// "Warnings"). Text with control characters is quoted.
func parseWarning(h http.Header) (string, bool) {
	quoted, ok := strings.CutPrefix(h.Get("Warning"), "299 - ")
	text, err := strconv.Unquote(quoted)
	if !ok || err != nil {
		return "", false
	}
	return quoteIfUnprintable(text), true
}

func quoteIfUnprintable(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}

// nonEmptyQuery builds a query from the parameters that have a value.
func nonEmptyQuery(parameters map[string]string) url.Values {
	query := url.Values{}
	for name, value := range parameters {
		if value != "" {
			query.Set(name, value)
		}
	}
	return query
}

// boolFlagQuery returns a query with one parameter that has no value, or no query if on is false.
func boolFlagQuery(name string, on bool) url.Values {
	if !on {
		return nil
	}
	return url.Values{name: {""}}
}
