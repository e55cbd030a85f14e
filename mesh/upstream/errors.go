package upstream

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// statusError describes an HTTP error response. It is the wrapped cause of the oci error.
type statusError struct {
	status        int
	retryAt       time.Time // from Retry-After; zero if that header is absent
	message       string
	refused       refusal // refusedRepository until explainRefusal knows better
	isTokenServer bool
	isOtherHost   bool // the response came from a host to which the registry had referred
	isWebPage     bool // see errWebPage
	isMeshVerdict bool // an upstream mesh cannot serve this name, which says nothing about its others
	isPullLimit   bool // the registry reported that no pulls are left, which a short wait does not change
}

// Is reports where the response came from, if target is errOtherHost or errWebPage.
func (a *statusError) Is(target error) bool {
	return (target == errOtherHost && a.isOtherHost) || (target == errWebPage && a.isWebPage)
}

// errWebPage is wrapped if a redirect led to a host that is no registry, and that host sent an
// unusable page or a 4xx status. Such a host never has the list, even if it answers 429. Transport
// errors, 408 and 5xx are not included, because the next attempt may succeed.
var errWebPage = errors.New("not a registry")

// isFromWebHost reports whether resp came from another host that shows no sign of the registry API.
func (r *Registry) isFromWebHost(resp *http.Response) bool {
	u := resp.Request.URL
	return !r.transport.isRegistryURL(u) && !strings.HasPrefix(u.Path, "/v2/") && resp.Header.Get("Docker-Distribution-Api-Version") == ""
}

// errOtherHost is wrapped by the failures of hosts to which the registry refers, such as blob
// storage. They say nothing about the registry itself.
var errOtherHost = errors.New("at another host")

func isMeshVerdictError(err error) bool {
	a, ok := errors.AsType[*statusError](err)
	return ok && a.isMeshVerdict
}

func isFromTokenServer(err error) bool {
	a, ok := errors.AsType[*statusError](err)
	return ok && a.isTokenServer
}

func (a *statusError) Error() string {
	if a.message == "" {
		return fmt.Sprintf("the answer was %d %s", a.status, http.StatusText(a.status))
	}
	return fmt.Sprintf("the answer was %d %s: %q", a.status, http.StatusText(a.status), a.message)
}

// reason returns the registry's message in a form that clients may see.
func (a *statusError) reason() string { return stripUnprintable(cmp.Or(a.message, "no reason given")) }

// errNoResponse is wrapped by the error of every request that got no complete response.
var errNoResponse = errors.New("no answer")

// IsSilent reports whether err means that the whole registry is down: it cannot be reached, or a
// gateway in front of it answers 502, 503 or 504. It is false if only this request failed, or if the
// registry said when to retry.
func IsSilent(err error) bool {
	if errors.Is(err, oci.ErrTooManyRequests) || errors.Is(err, errOtherHost) || isMeshVerdictError(err) {
		return false
	}
	switch statusCode(err) {
	case 0:
		return errors.Is(err, errNoResponse)
	case http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

// statusCode returns the HTTP status of the response behind err, or 0.
func statusCode(err error) int {
	if a := (*statusError)(nil); errors.As(err, &a) {
		return a.status
	}
	return 0
}

// checkResponse returns resp if it is successful, and otherwise closes it and returns an oci error.
// The registry's own message goes into the cause, which is logged but not shown to clients. Only a
// mesh's reason for a 503, and the reason for a refused image, are passed on.
func (r *Registry) checkResponse(resp *http.Response, q request) (*http.Response, error) {
	if resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusPartialContent || (isDelta(resp) && len(q.deltaHeader) > 0) {
		return resp, nil
	}
	if resp.StatusCode == http.StatusNotModified && q.ifNoneMatch != "" {
		return resp, nil
	}

	a := &statusError{status: resp.StatusCode, retryAt: ParseRetryAfter(resp.Header, time.Now()), message: readErrorMessage(resp)}
	isRegistry := r.transport.isRegistryURL(resp.Request.URL)
	remaining, _, hasLimit := parseRateLimit(resp.Header.Get("RateLimit-Remaining"))
	a.isOtherHost, a.isMeshVerdict, a.isPullLimit = !isRegistry, isRegistry && isMeshVerdict(resp), hasLimit && remaining == 0 && a.retryAt.IsZero()
	isPolicyViolation := a.status == http.StatusPreconditionFailed && q.kind == "manifests" && hasRegistryHeaders(resp) // Harbor's
	if isRegistry && (isRefusalResponse(resp) || isPolicyViolation) {
		a.refused = refusedRepository
	}
	a.isWebPage = a.status/100 == 4 && a.status != http.StatusRequestTimeout && r.isFromWebHost(resp)
	switch {
	case a.status == http.StatusNotFound:
		return nil, q.notFound.Wrap(a)
	case a.isMeshVerdict:
		return nil, oci.ErrUnavailable.Because("%s cannot serve it now: %s", r.cfg.Host, a.reason()).After(time.Until(a.retryAt)).Wrap(a)
	case a.status == http.StatusTooManyRequests || !a.retryAt.IsZero():
		return nil, oci.ErrTooManyRequests.Because("%s is rate-limiting or overloaded", r.cfg.Host).After(time.Until(a.retryAt)).Wrap(a)
	case isRegistry && (a.status == http.StatusUnauthorized || a.status == http.StatusForbidden || isPolicyViolation):
		return nil, r.deniedRepositoryError(q, a)
	}
	return nil, oci.ErrUnavailable.Because("%s answered %d", r.cfg.Host, a.status).Wrap(a)
}

// deniedRepositoryError names both causes, because some registries also answer 401 or 403 for a repository
// that does not exist.
func (r *Registry) deniedRepositoryError(q request, a *statusError) error {
	return oci.ErrDenied.Because("%s does not have %s, or not for this account", r.cfg.Host, q.repository).Wrap(a)
}

// stripUnprintable removes control characters and invalid bytes from an upstream's text.
func stripUnprintable(text string) string {
	return strings.Map(func(c rune) rune {
		if !unicode.IsPrint(c) || c == unicode.ReplacementChar {
			return -1
		}
		return c
	}, text)
}

// unreachableError wraps the error of a request that got no response, or an incomplete one.
func (r *Registry) unreachableError(err error) error {
	if errors.Is(err, errOtherHost) {
		return oci.ErrUnavailable.Because("%s refers to a host that cannot be reached%s", r.cfg.Host, connectionHint(err)).Wrap(err)
	}
	return oci.ErrUnavailable.Because("%s cannot be reached%s", r.cfg.Host, connectionHint(err)).Wrap(errors.Join(errNoResponse, err))
}

// connectionHint returns a message suffix that names a proxy, certificate, address or DNS problem in err, or "".
func connectionHint(err error) string {
	var certificate *tls.CertificateVerificationError
	var name *net.DNSError
	var refusal outbound.ProxyError
	var operation *net.OpError
	isOperation := errors.As(err, &operation)
	switch {
	case errors.Is(err, errOwnMesh):
		return ": " + errOwnMesh.Error()
	case errors.As(err, &refusal):
		return ": " + refusal.Error()
	case isOperation && operation.Op == "socks connect":
		return ": the proxy has not made the connection"
	case isOperation && operation.Op == "proxyconnect" && errors.As(err, &certificate):
		return ": the proxy's certificate is not trusted here"
	case isOperation && operation.Op == "proxyconnect":
		return ": the proxy does not answer; check its address in HTTPS_PROXY or HTTP_PROXY"
	case errors.As(err, &certificate):
		return ": its certificate is not trusted here"
	case errors.Is(err, errCertificateMissing):
		return ": " + errCertificateMissing.Error()
	case errors.Is(err, errCertificateRefused):
		return ": " + errCertificateRefused.Error()
	case errors.As(err, &name) && name.IsNotFound:
		return ": its host name does not resolve"
	}
	return ""
}

// badResponseError wraps the reason why a response cannot be used.
func (r *Registry) badResponseError(err error) error {
	return oci.ErrUnavailable.Because("%s sent an answer that cannot be used", r.cfg.Host).Wrap(err)
}

// Limits on an error response, in bytes.
const (
	maxErrorBody    = 64 << 10
	maxErrorMessage = 500 // Xray gives its reason after the path of the file, which has a digest
)

// readErrorMessage closes resp, and returns the start of its first error message. It returns "" if
// the body is not in the specification's format.
func readErrorMessage(resp *http.Response) string {
	var list struct {
		Errors []struct{ Message string }
	}
	body, err := readBody(resp, maxErrorBody)
	if err != nil || json.Unmarshal(body, &list) != nil || len(list.Errors) == 0 {
		return ""
	}
	return list.Errors[0].Message[:min(maxErrorMessage, len(list.Errors[0].Message))]
}
