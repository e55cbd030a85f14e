package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
)

// Errors that did not come from a node's API. Test for them with errors.Is.
var (
	// ErrInvalidServer means that Config.Server is not a valid URL.
	ErrInvalidServer = errors.New("the URL of the server is not valid")
	// ErrPlaintext means that the request was not sent; see Config.AllowPlaintext.
	ErrPlaintext = errors.New("credentials are not sent over plain HTTP to another machine")
	// ErrTLSRequired means that a plain HTTP request reached a TLS port.
	ErrTLSRequired = errors.New("uses TLS: use https:// in its URL")
	// ErrNotFlotilla means that a 2xx response had the wrong content.
	ErrNotFlotilla = errors.New("did not answer like a flotilla node")
)

// Error is a node's refusal of a request.
type Error struct {
	StatusCode int    // HTTP status
	Code       string // error code of the distribution specification, such as NAME_UNKNOWN
	Message    string // a whole sentence for the user
}

// Error implements error.
func (e *Error) Error() string { return e.Message }

// StatusCode returns the HTTP status of the *Error in err's chain, or 0 if there is none.
func StatusCode(err error) int {
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal.StatusCode
	}
	return 0
}

// HTTPError is an error response that lacks a registry's error body. It usually comes from
// a proxy, so its status says nothing about the state of the mesh.
type HTTPError struct {
	URL        string // of the request, without a password
	StatusCode int
	Status     string // such as "502 Bad Gateway"
}

// Error implements error.
func (e *HTTPError) Error() string { return e.URL + " answered " + e.Status }

// IsOverload reports whether the node, or a proxy before it, has refused a request because it gets too many.
func IsOverload(err error) bool {
	if proxy, isFromProxy := errors.AsType[*HTTPError](err); isFromProxy {
		return proxy.StatusCode == http.StatusTooManyRequests || proxy.StatusCode == http.StatusServiceUnavailable
	}
	return StatusCode(err) == http.StatusTooManyRequests
}

// TokenError means that the operator token could not be made, or may not be sent.
type TokenError struct{ Err error }

// Error implements error.
func (e *TokenError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *TokenError) Unwrap() error { return e.Err }

// responseError reads the body of a response that is not 2xx, and converts it to an error.
func responseError(req *http.Request, resp *http.Response) error {
	var body struct {
		Errors []struct {
			Code    string `json:"code"`
			Message string `json:"message"`
		} `json:"errors"`
	}
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseSize))
	if resp.Request != nil { // the last request, after redirects
		req = resp.Request
	}
	if resp.StatusCode == http.StatusBadRequest && req.URL.Scheme == "http" && isTLSPortMessage(b) {
		return fmt.Errorf("%s %w", req.URL.Host, ErrTLSRequired)
	}
	if err != nil || json.Unmarshal(b, &body) != nil || len(body.Errors) == 0 {
		return &HTTPError{displayURL(req.URL.String()), resp.StatusCode, resp.Status}
	}
	return &Error{resp.StatusCode, body.Errors[0].Code, body.Errors[0].Message}
}

// isTLSPortMessage reports whether body is the message that a TLS port of Go's server or of nginx
// answers to a plain HTTP request.
func isTLSPortMessage(body []byte) bool {
	text := strings.ToLower(string(body))
	return strings.Contains(text, "http request to an https server") || strings.Contains(text, "http request was sent to https port")
}

// isBrokenConnection reports whether err means that the connection ended while the client waited for a response, or read it.
func isBrokenConnection(err error) bool {
	if failed, isNetwork := errors.AsType[*net.OpError](err); isNetwork {
		return failed.Op == "read"
	}
	if errors.As(err, new(*url.Error)) { // an unexpected EOF may be that of the request's own body
		return errors.Is(err, io.EOF)
	}
	return errors.Is(err, io.ErrUnexpectedEOF)
}

func (c *Client) notFlotillaError() error {
	return fmt.Errorf("%s %w", displayURL(c.config.Server), ErrNotFlotilla)
}

// displayURL returns a URL as error messages may show it.
func displayURL(u string) string { return cmp.Or(Redact(u), "the server") }
