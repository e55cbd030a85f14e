package port

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// replayDelay separates two attempts of a read.
const replayDelay = 100 * time.Millisecond

// serveRepeatably serves a GET or HEAD request, and hides the failures that a restart causes. Before the response has
// begun, it repeats the request. Afterwards, it asks for the rest of the content with a range.
func (f *Front) serveRepeatably(w http.ResponseWriter, r *http.Request) {
	response := &replayedResponse{client: w}
	for {
		b := f.awaitBackend(r.Context())
		if b == nil {
			break
		}

		// The holder of a blob may restart before or after this node.
		isRestartToBlame := func(status int) bool {
			isPullFailure := status >= http.StatusInternalServerError && isRegistryRequest(r)
			return f.backend.Load() != b || (isPullFailure && f.IsRestartExpected())
		}
		attempt := &replayAttempt{response: response, isRestartToBlame: isRestartToBlame}
		attempt.run(b, r)

		if attempt.hasFinished() {
			return
		}
		if !attempt.mayBeRepeated() {
			panic(http.ErrAbortHandler)
		}
		backoff.Sleep(r.Context(), replayDelay)
	}

	if response.hasBegun {
		panic(http.ErrAbortHandler)
	}
	clear(w.Header())
	WriteUnavailable(w, errRestarting)
}

// replayedResponse tracks the header and the bytes that all attempts together have sent to the client.
type replayedResponse struct {
	client   http.ResponseWriter
	hasBegun bool
	isBroken bool // a write to the client has failed

	// etag is "" unless the content can be resumed. next and end are then the offsets of the bytes that are left.
	etag      string
	next, end int64
}

// begin sends the header, and notes whether a range can continue the body.
func (r *replayedResponse) begin(status int, method string) {
	r.hasBegun = true
	header := r.client.Header()
	length, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64)
	isResumable := err == nil && method == http.MethodGet && header.Get("Accept-Ranges") == "bytes" && header.Get("Content-Encoding") == ""
	if start, hasStart := findStart(status, header); isResumable && hasStart {
		r.etag = header.Get("Etag")
		r.next = start
		r.end = start + length
	}
	r.client.WriteHeader(status)
}

func (r *replayedResponse) hasRest() bool { return r.etag != "" && r.next < r.end }

// findStart returns the offset at which the body of a response begins, unless it is no single part of the content.
func findStart(status int, header http.Header) (start int64, ok bool) {
	if status != http.StatusPartialContent {
		return 0, status == http.StatusOK
	}
	_, err := fmt.Sscanf(header.Get("Content-Range"), "bytes %d-", &start)
	return start, err == nil
}

// replayAttempt is the http.ResponseWriter of one call of a backend.
type replayAttempt struct {
	response         *replayedResponse
	isRestartToBlame func(status int) bool

	method      string
	header      http.Header
	status      int  // 0 until the backend has sent its header
	isDiscarded bool // the client gets nothing of this attempt
	isAborted   bool
}

func (a *replayAttempt) run(b *attachedBackend, original *http.Request) {
	ctx, cancel := context.WithCancel(original.Context())
	defer cancel()
	defer context.AfterFunc(b.detached, cancel)()

	// Handlers may change the request.
	r := original.Clone(ctx)
	a.method = r.Method
	if a.response.hasBegun {
		a.header = http.Header{}
		r.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", a.response.next, a.response.end-1))
		r.Header.Del("If-Range")
	} else {
		a.header = a.response.client.Header()
		clear(a.header)
	}

	defer func() {
		reason := recover()
		if reason != nil && reason != http.ErrAbortHandler {
			panic(reason)
		}

		// A handler sends nothing to a client that seems to have left.
		a.isAborted = reason != nil || (a.status == 0 && ctx.Err() != nil)
	}()
	b.Handler.ServeHTTP(a, r)
}

func (a *replayAttempt) hasFinished() bool {
	if a.response.etag != "" {
		return !a.response.hasRest()
	}
	return !a.isDiscarded && !a.isAborted
}

func (a *replayAttempt) mayBeRepeated() bool {
	if !a.response.hasBegun {
		return a.isDiscarded || a.isRestartToBlame(http.StatusServiceUnavailable)
	}

	// A refusal of the rest, such as for a token that has expired, is final.
	status := http.StatusServiceUnavailable
	if a.isDiscarded {
		status = a.status
	}
	return a.response.hasRest() && !a.response.isBroken && a.isRestartToBlame(status)
}

func (a *replayAttempt) Header() http.Header { return a.header }

// Unwrap lets http.ResponseController set deadlines.
func (a *replayAttempt) Unwrap() http.ResponseWriter { return a.response.client }

func (a *replayAttempt) WriteHeader(status int) {
	switch {
	case a.status != 0:
		return
	case status < http.StatusOK:
		if !a.response.hasBegun {
			a.response.client.WriteHeader(status)
		}
		return
	case a.response.hasBegun:
		start, _ := findStart(status, a.header)
		a.isDiscarded = status != http.StatusPartialContent || start != a.response.next || a.header.Get("Etag") != a.response.etag
	case status >= http.StatusBadRequest && a.isRestartToBlame(status):
		a.isDiscarded = true
	default:
		a.response.begin(status, a.method)
	}
	a.status = status
}

func (a *replayAttempt) Write(p []byte) (int, error) {
	a.WriteHeader(http.StatusOK)
	if a.isDiscarded {
		return 0, errRestarting
	}

	n, err := a.response.client.Write(p)
	a.response.next += int64(n)
	a.response.isBroken = a.response.isBroken || err != nil
	return n, err
}

// ReadFrom keeps sendfile in use. Its error may be the source's, so only the request's context tells that the client has left.
func (a *replayAttempt) ReadFrom(src io.Reader) (int64, error) {
	a.WriteHeader(http.StatusOK)
	if a.isDiscarded {
		return 0, errRestarting
	}

	n, err := io.Copy(a.response.client, src)
	a.response.next += n
	return n, err
}

// FlushError serves http.ResponseController.
func (a *replayAttempt) FlushError() error {
	a.WriteHeader(http.StatusOK)
	if a.isDiscarded {
		return nil
	}
	return http.NewResponseController(a.response.client).Flush()
}

func (a *replayAttempt) Flush() { _ = a.FlushError() }
