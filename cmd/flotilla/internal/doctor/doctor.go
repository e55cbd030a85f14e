package doctor

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// machine describes the client's machine for the checks.
type machine struct {
	network     network.Network
	lookupHost  func(ctx context.Context, host string) ([]string, error)
	chooseProxy func(*http.Request) (*url.URL, error)
	now         func() time.Time
	certDirs    []string // the runtimes' directories that have a folder of certificates for each registry
	loginFiles  []loginFile
}

// options say what to check.
type options struct {
	server          url.URL // without credentials
	registryHost    string  // the host as the user wrote it, under which runtimes keep logins
	isSchemeGuessed bool    // the user named none, so the checks try https and then http
	repo, ref       string  // empty without an image
	platform        string
	checksPush      bool // of the image, instead of a pull

	caFile          string
	skipsVerify     bool
	allowsPlaintext bool
	timeout         time.Duration // of each lookup, connection, request and credential helper

	ownLogin      *login                 // from flotilla login or the URL; nil if there is none
	operatorToken func() (string, error) // nil unless the mesh's secret is meant for this server
}

// doctor is one run of the checks. Each check leaves what the later ones need.
type doctor struct {
	options
	machine
	onFinding func(finding)

	findings     []finding
	proxy        *url.URL // the forward proxy; nil for a direct connection
	addresses    []string // of the proxy or else the server; after checkConnection, those that accept connections
	ping         response // to GET /v2/ without credentials
	runtimeRoots *x509.CertPool
	flagRoots    *x509.CertPool // runtimeRoots and --ca
	clientCerts  []tls.Certificate
	client       *http.Client // nil until the server is known to be a registry that may get credentials
	session      session
	site         *admin.EdgeStatus // nil unless the mesh is a site, and a login may read its state
	status       admin.Status      // empty unless checkMesh has read it
}

// check is a step of the diagnosis.
type check struct {
	name string
	run  func(context.Context) []finding
}

func (d *doctor) runChecks(ctx context.Context) {
	image := check{"image", d.checkImage}
	if d.checksPush {
		image = check{"push", d.checkPush}
	}
	// The state of a site explains most of the rest, so it is reported first, although its check needs the login.
	report := d.onFinding
	d.onFinding = func(finding) {}
	isReached := d.runStages(ctx, slices.Concat([][]check{{{"name", d.checkName}}, {{"connection", d.checkConnection}}}, d.listServerStages()))
	if isReached {
		d.runStages(ctx, [][]check{{{"addresses", d.checkOtherAddresses}, {"login", d.checkLogin}}})
		others := d.findings
		d.findings = nil
		d.runStages(ctx, [][]check{{{"site", d.checkSite}}})
		d.findings = append(d.findings, others...)
	}
	for _, f := range d.findings {
		report(f)
	}
	d.onFinding = report
	if isReached {
		d.runStages(ctx, [][]check{{{"proxy", d.checkProxy}, image, {"mesh", d.checkMesh}, {"bucket", d.checkBucket}}})
	} else if d.hasFound(causeClientsRefused) { // such a node may still serve its status, which has the remedy
		d.runStages(ctx, [][]check{{{"mesh", d.checkMesh}}})
	}
}

// listServerStages returns the checks of the server at the first address. They send no credentials.
func (d *doctor) listServerStages() [][]check {
	return [][]check{
		{{"protocol", d.checkProtocol}},
		{{"certificate", d.checkCertificate}, {"clock", d.checkClock}},
		{{"registry", d.checkRegistry}},
	}
}

// runStages stops after the first stage with a fault, because later checks would only repeat its cause. It reports
// whether later checks can follow.
func (d *doctor) runStages(ctx context.Context, stages [][]check) (mayContinue bool) {
	for _, stage := range stages {
		for _, c := range stage {
			found := c.run(ctx)
			if ctx.Err() != nil {
				return false
			}
			for _, f := range found {
				f.Check = c.name
				d.findings = append(d.findings, f)
				d.onFinding(f)
			}
		}
		if slices.ContainsFunc(d.findings, finding.isFault) {
			return false
		}
	}
	return true
}

// hasFound reports whether an earlier check has a finding with this cause.
func (d *doctor) hasFound(cause string) bool {
	return slices.ContainsFunc(d.findings, func(f finding) bool { return f.Cause == cause })
}

// one is the result of a check that has a single finding.
func one(f finding) []finding { return []finding{f} }

// newHTTPClient returns a client that follows no redirect, so that a check sees it, and credentials stay where they
// were sent. The timeout of a request ends before that of its dial, so all silence has the same finding.
func (d *doctor) newHTTPClient(skipsVerify bool) *http.Client {
	transport := outbound.NewTransport(&outbound.Dialer{Stack: checkedStack{d.network.Stack(), d}, Timeout: 2 * d.timeout})
	transport.Proxy = d.chooseProxy
	transport.ForceAttemptHTTP2 = true
	transport.DisableKeepAlives = true
	transport.DisableCompression = true
	transport.TLSClientConfig = &tls.Config{RootCAs: d.flagRoots, Certificates: d.clientCerts, InsecureSkipVerify: skipsVerify}
	transport.OnProxyConnectResponse = func(_ context.Context, _ *url.URL, _ *http.Request, resp *http.Response) error {
		if resp.StatusCode != http.StatusOK {
			return tunnelError{resp.StatusCode}
		}
		return nil
	}
	return &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// newAPIClient returns a client of the admin API with the credentials of s.
func (d *doctor) newAPIClient(s session) *client.Client {
	return client.New(client.Config{
		Server: d.server.String(), HTTPClient: d.client, Timeout: d.timeout, AllowPlaintext: d.allowsPlaintext,
		Account: s.account, Password: s.password, Token: s.token,
	})
}

// response is an HTTP response with the beginning of its body.
type response struct {
	*http.Response
	body []byte
}

// maxBodySize is more than any token needs.
const maxBodySize = 256 << 10

// newRequest returns a request for a path of the server.
func (d *doctor) newRequest(method, path string) *http.Request {
	u := d.server
	u.Path += path
	return &http.Request{Method: method, URL: &u, Header: http.Header{}}
}

// send returns the response to req, whatever its status. Its errors omit the URL.
func (d *doctor) send(ctx context.Context, via *http.Client, req *http.Request) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	req.Header.Set("User-Agent", "flotilla-doctor")
	resp, err := via.Do(req.WithContext(ctx))
	var body []byte
	if err == nil {
		defer resp.Body.Close()
		body, err = io.ReadAll(io.LimitReader(resp.Body, maxBodySize))
	}
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		err = withURL.Err
	}
	if err != nil && ctx.Err() != nil {
		err = timeoutError{d.timeout}
	}
	return response{resp, body}, err
}

type timeoutError struct{ after time.Duration }

func (e timeoutError) Error() string { return fmt.Sprintf("no answer within %s", e.after) }

// isFromNode reports whether a flotilla node has answered, and not a proxy in its place.
func (r response) isFromNode() bool { return r.Header.Get("Flotilla-Node") != "" }

// registryError returns the message of an error in the format of the distribution specification, or "".
func (r response) registryError() string {
	var body struct {
		Errors []struct{ Code, Message string }
	}
	if json.Unmarshal(r.body, &body) != nil || len(body.Errors) == 0 {
		return ""
	}
	return fmt.Sprintf("%.300s", cmp.Or(body.Errors[0].Message, body.Errors[0].Code))
}

// describe returns the status, with the registry's message if there is one.
func (r response) describe() string {
	status := strings.TrimSpace(fmt.Sprintf("%d %s", r.StatusCode, http.StatusText(r.StatusCode)))
	if message := r.registryError(); message != "" {
		return status + " (" + message + ")"
	}
	return status
}

// displayURL omits the credentials and the query, which may have a token.
func displayURL(u *url.URL) string {
	return fmt.Sprintf("%.200s", (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String())
}

// hostAndPort returns the address of u, with the default port of its scheme.
func hostAndPort(u *url.URL) string {
	standard := map[string]string{"https": "443", "socks5": "1080", "socks5h": "1080"}[u.Scheme]
	return net.JoinHostPort(strings.ToLower(u.Hostname()), cmp.Or(u.Port(), standard, "80"))
}

func isSameOrigin(a, b *url.URL) bool {
	return a.Scheme == b.Scheme && hostAndPort(a) == hostAndPort(b)
}

// maySendCredentials reports whether a password or token may go to u.
func (d *doctor) maySendCredentials(u *url.URL) bool { return d.allowsPlaintext || client.IsSecure(u) }
