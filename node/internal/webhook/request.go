package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

const (
	maxResponseSize = 64 << 10 // of the header, and of the body that is read so that the connection can be reused
	maxErrorLength  = 300      // in characters
)

// endpoint sends requests to the receiver of one webhook. It uses no http.Client, which would follow
// redirects and quote the URL in its errors.
type endpoint struct {
	url, secret, secretHeader string
	timeout                   time.Duration
	transport                 *outbound.Transport
}

// openEndpoint decrypts the URL and the secret of h. The caller must close the result.
func (s *Service) openEndpoint(h *hook) (*endpoint, error) {
	target, secret, err := s.store.unseal(h)
	if err != nil {
		return nil, err
	}
	tlsConfig, err := upstream.NewTLSConfig([]byte(h.CA))
	if err != nil {
		return nil, err
	}
	transport := s.cfg.Network.NewTransport(network.External, tlsConfig)
	transport.Dialer.CheckIP = upstream.CheckHost
	transport.Proxy = http.ProxyFromEnvironment
	transport.DisableCompression = true
	transport.MaxResponseHeaderBytes = maxResponseSize
	return &endpoint{url: target, secret: secret, secretHeader: h.SecretHeader, timeout: s.cfg.Timing.RequestTimeout, transport: transport}, nil
}

func (p *endpoint) close() { p.transport.CloseIdleConnections() }

// outcome is the result of one request.
type outcome struct {
	status     int           // 0 without a response
	retryAfter time.Duration // from the header of that name
	failure    string        // empty if the receiver accepted the event; contains no secret
}

// isRefusal reports whether the receiver has rejected the request itself, so that retries are unlikely to help.
func (o outcome) isRefusal() bool {
	return o.status/100 == 4 && o.status != http.StatusRequestTimeout && o.status != http.StatusTooEarly && o.status != http.StatusTooManyRequests
}

// mayBeRollout reports whether a refusal may come from a receiver that is being deployed: its ingress lacks the
// route for a while, or it has not got its new secret yet.
func (o outcome) mayBeRollout() bool {
	return o.status == http.StatusUnauthorized || o.status == http.StatusForbidden || o.status == http.StatusNotFound
}

// post signs and sends one body. The response's body and headers stay out of the outcome, because they
// may repeat the request.
func (p *endpoint) post(ctx context.Context, body []byte, mediaType string) outcome {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	req, err := p.newRequest(ctx, body, mediaType)
	if err != nil {
		return outcome{failure: "the stored URL is not valid"}
	}
	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		return outcome{failure: p.describeError(ctx, err)}
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusSwitchingProtocols { // whose body is the connection, which ignores the timeout
		_, _ = io.CopyN(io.Discard, resp.Body, maxResponseSize)
	}
	o := outcome{status: resp.StatusCode}
	if o.status/100 == 2 {
		return o
	}
	o.failure = strings.TrimSpace(fmt.Sprintf("the receiver answered %d %s", o.status, http.StatusText(o.status)))
	if o.status/100 == 3 {
		o.failure += ", and redirects are not followed"
	}
	if o.status == http.StatusUnsupportedMediaType && mediaType != admin.ContentTypeJSON {
		o.failure += "; it may need flotilla webhook set NAME --content-type " + admin.ContentTypeJSON
	}
	now := time.Now()
	if at := upstream.ParseRetryAfter(resp.Header, now); !at.IsZero() {
		o.retryAfter = at.Sub(now)
	}
	return o
}

func (p *endpoint) newRequest(ctx context.Context, body []byte, mediaType string) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, p.url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", mediaType)
	req.Header.Set("User-Agent", "flotilla")
	req.Header["Idempotency-Key"] = nil // not sent; lets the transport retry if the receiver has closed an idle connection
	if user := req.URL.User; user != nil {
		password, _ := user.Password()
		req.SetBasicAuth(user.Username(), password)
	}
	if p.secret != "" {
		mac := hmac.New(sha256.New, []byte(p.secret))
		mac.Write(body)
		req.Header.Set("X-Signature", "sha256="+hex.EncodeToString(mac.Sum(nil)))
	}
	if p.secretHeader != "" {
		req.Header.Set(p.secretHeader, p.secret)
	}
	return req, nil
}

// describeError returns one bounded line about a request that got no response.
func (p *endpoint) describeError(ctx context.Context, err error) string {
	text := err.Error()
	switch {
	case ctx.Err() != nil:
		return fmt.Sprintf("the receiver did not answer within %s", p.timeout)
	case errors.Is(err, io.EOF):
		return "the receiver closed the connection without an answer"
	case strings.Contains(text, "transport connection broken") && strings.Contains(text, `"`): // quotes the answer, which may echo the URL
		return "the receiver's answer is not valid HTTP"
	}
	return fmt.Sprintf("%.*s", maxErrorLength, strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text))
}
