package archive

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

const (
	firstRetryDelay = 200 * time.Millisecond
	maxRetryDelay   = 10 * time.Second
	// briefOutage is how long a request may fail without a warning. It is also all the time for an address that refuses
	// the very first connection, because that is most likely mistyped.
	briefOutage = 3 * time.Second
	// silenceDivisor gives the share of the timeout after which a silent connection is replaced.
	silenceDivisor = 5
)

// retryRule repeats each request to a bucket until it has failed, without progress, for timeout. It is safe for
// concurrent use.
type retryRule struct {
	timeout    time.Duration
	minSilence time.Duration // how long the first attempt may make no progress
	warn       func(cause error)
	warnings   rate.Sometimes

	hasAnswered atomic.Bool // the bucket's server has sent a response, so its address is right
	hasGivenUp  atomic.Bool // a request has used up its time, and none has succeeded since; others do not wait as long again
}

func newRetryRule(timeout time.Duration, warn func(cause error)) *retryRule {
	return &retryRule{timeout: timeout, minSilence: timeout / silenceDivisor, warn: warn, warnings: rate.Sometimes{Interval: time.Minute}}
}

// send calls request until it succeeds, fails permanently, or has used up its time.
func (r *retryRule) send(ctx context.Context, request func(context.Context) error) error {
	tries := attempts{rule: r}
	return tries.send(ctx, request)
}

// attempts are those of one request, or of one listing or download that continues where it broke off.
type attempts struct {
	rule         *retryRule
	failingSince time.Time     // zero before the first failure
	delay        time.Duration // after the last failure, without its jitter
}

// silenceTimeoutKey is the context key for the silenceTimeout of an attempt.
type silenceTimeoutKey struct{}

func (a *attempts) send(ctx context.Context, request func(context.Context) error) error {
	for {
		began := time.Now()
		err := request(context.WithValue(ctx, silenceTimeoutKey{}, a.silenceTimeout()))
		if err == nil {
			a.rule.hasGivenUp.Store(false)
			return nil
		}
		if err := a.pauseAfter(ctx, began, err); err != nil {
			return err
		}
	}
}

// noteProgress gives the next failure the whole timeout again.
func (a *attempts) noteProgress() { *a = attempts{rule: a.rule} }

// silenceTimeout returns how long the next attempt may make no progress. It grows with the outage, so that a server
// that is only slow gets a longer chance.
func (a *attempts) silenceTimeout() time.Duration {
	shortest := a.rule.minSilence
	if a.failingSince.IsZero() {
		return shortest
	}
	elapsed := time.Since(a.failingSince)
	return max(shortest, min(elapsed, a.rule.timeout-elapsed).Truncate(100*time.Millisecond))
}

// pauseAfter waits and returns nil if the attempt that began at began, and failed with cause, is to be repeated.
// Otherwise it returns the request's error.
func (a *attempts) pauseAfter(ctx context.Context, began time.Time, cause error) error {
	isFirstFailure := a.failingSince.IsZero()
	isRepeatable := isTransient(cause) || (isFirstFailure && namesRegion(cause))
	if !isRepeatable || ctx.Err() != nil {
		return cause
	}
	if isFirstFailure { // a long attempt has made progress until its last silence
		a.failingSince = time.Now().Add(-min(time.Since(began), a.silenceTimeout()))
	}
	elapsed := time.Since(a.failingSince)
	remaining := a.rule.timeout - elapsed
	if remaining <= 0 || a.rule.hasGivenUp.Load() {
		a.rule.hasGivenUp.Store(true)
		return outageError{cause, a.rule.timeout}
	}
	if elapsed >= briefOutage {
		if !a.rule.hasAnswered.Load() && isRefusedConnection(cause) {
			return cause
		}
		a.rule.warnings.Do(func() { a.rule.warn(cause) })
	}
	a.delay = backoff.Exponential{First: firstRetryDelay, Max: maxRetryDelay}.Next(a.delay)
	if !backoff.Sleep(ctx, min(a.delay/2+rand.N(a.delay/2), remaining)) {
		return cause
	}
	return nil
}

// outageError is the last failure of a request that has used up its time.
type outageError struct {
	error
	timeout time.Duration
}

// Unwrap returns the last failure.
func (e outageError) Unwrap() error { return e.error }

// isTransient reports whether a request may succeed later without any change by the user.
func isTransient(err error) bool {
	if refusal, isKeyRefusal := errors.AsType[keyRefusal](err); isKeyRefusal {
		return refusal.isTransient()
	}
	response := responseOf(err)
	switch response.Code {
	case "RequestTimeout", "RequestError", "InternalError", "SlowDown", "SlowDownRead", "SlowDownWrite",
		"Throttling", "ThrottlingException", "KMS.ThrottlingException", "RequestLimitExceeded", "RequestThrottled", "OperationAborted":
		return true // some come with the status 200, 400 or 409
	}
	if response.StatusCode != 0 {
		return isTransientStatus(response.StatusCode) && !isBucketFull(response)
	}
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return false
	}
	return errors.As(err, new(*url.Error)) || errors.As(err, new(brokenBodyError))
}

func isTransientStatus(status int) bool {
	const clientClosedRequest = 499 // nginx
	switch status {
	case http.StatusRequestTimeout, http.StatusTooManyRequests, clientClosedRequest:
		return true
	case http.StatusNotImplemented, http.StatusHTTPVersionNotSupported:
		return false
	}
	return status >= http.StatusInternalServerError
}

// namesRegion reports whether err is a refusal from which the library learns the bucket's region for the next attempt.
func namesRegion(err error) bool {
	response := responseOf(err)
	isAboutRegion := response.Code == minio.AuthorizationHeaderMalformed || response.Code == minio.InvalidRegion || response.Code == minio.AccessDenied
	return isAboutRegion && response.Region != ""
}

// isRefusedConnection reports whether a request got no response for another reason than silence: an unknown name, a
// closed port, a proxy's refusal or a failed handshake.
func isRefusedConnection(err error) bool {
	failure, isTransportFailure := errors.AsType[*url.Error](err)
	if !isTransportFailure || errors.As(err, new(keyRefusal)) || errors.Is(err, context.DeadlineExceeded) {
		return false
	}
	cause, isNetworkFailure := errors.AsType[net.Error](failure.Err)
	return !isNetworkFailure || !cause.Timeout()
}

// bucketTransport sends one attempt to the bucket's server.
type bucketTransport struct {
	next  http.RoundTripper
	store *bucketStore
}

// RoundTrip implements http.RoundTripper.
func (t bucketTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.store.retry.sendAttempt(t.next, req)
	if err != nil {
		return nil, err
	}
	t.store.retry.hasAnswered.Store(true)
	rule, isAnnounced := parseExpiry(resp.Header)
	if isAnnounced && strings.Contains(req.URL.Path, "/"+t.store.prefix+blobsDir+"/sha") {
		t.store.warnings.announcedRules.Store(rule, true)
	}
	if isFromSeaweedFS(resp.Header) {
		t.store.warnings.isSeaweedFS.Store(true)
	}
	copyAnswerIfAsked(req, resp)
	if isEncryptionIgnored(req, resp) { // the library does not return that header
		t.store.warnOfIgnoredEncryption()
	}
	return resp, nil
}

// sendAttempt ends a request whose server keeps the connection open, but neither reads nor writes, and reports
// failures so that isTransient recognizes them.
func (r *retryRule) sendAttempt(transport http.RoundTripper, req *http.Request) (*http.Response, error) {
	timeout, hasTimeout := req.Context().Value(silenceTimeoutKey{}).(time.Duration)
	if !hasTimeout {
		timeout = r.minSilence
	}
	resp, err := progress.Do(transport.RoundTrip, req, progress.Options{Timeout: timeout})
	if err != nil {
		return nil, err
	}
	resp.Body = markedBody{resp.Body}
	return resp, nil
}

// markedBody is a response's body whose failures are of the type brokenBodyError.
type markedBody struct{ io.ReadCloser }

// Read implements io.Reader.
func (b markedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && err != io.EOF {
		err = brokenBodyError{err}
	}
	return n, err
}

// brokenBodyError means that a connection broke or fell silent during a response.
type brokenBodyError struct{ error }

// Unwrap returns the failure of the connection.
func (e brokenBodyError) Unwrap() error { return e.error }
