package peers

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

const (
	// CopyBufferSize is the size of the writes of a blob response while bytes are available.
	CopyBufferSize = 256 << 10
	MaxMessageSize = 64 << 10 // limit for small JSON messages

	// DeniedHeader marks a 404 that means "this node lacks the blob". A response to HEAD has no body
	// that could distinguish it from other 404s.
	DeniedHeader = "Flotilla-Denied"
)

// DecodeError returns the error in a peer's unsuccessful response.
func DecodeError(resp *http.Response) error {
	return unavailableIfUnreadable(peer.ResponseError(resp))
}

// WriteError sends err as the response to a peer's request.
func WriteError(w http.ResponseWriter, err error) {
	status := http.StatusBadRequest
	var known *oci.Error
	if !errors.As(err, &known) {
		known = oci.ErrUnavailable
	}
	switch known.Kind {
	case oci.ErrBlobUnknown.Kind:
		w.Header().Set(DeniedHeader, "1")
		status = http.StatusNotFound
	case oci.ErrUploadUnknown.Kind:
		status = http.StatusNotFound
	case oci.ErrUnavailable.Kind:
		status = http.StatusServiceUnavailable
	}
	body := oci.EncodeError(err)
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", fmt.Sprint(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // a write error means that the peer has gone
}

// WriteJSON responds with v as JSON. It always returns nil, so that a handler can return its result.
func WriteJSON(w http.ResponseWriter, v any) error {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // a write error means that the peer has gone
	return nil
}

// ParseRange parses the two forms of Range header that nodes use, "bytes=N-" and "bytes=N-M". The
// returned end is exclusive, and 0 for an open range.
func ParseRange(s string) (off, end int64, err error) {
	if s == "" {
		return 0, 0, nil
	}
	digits, ok := strings.CutPrefix(s, "bytes=")
	from, last, both := strings.Cut(digits, "-")
	first, err := strconv.ParseUint(from, 10, 63)
	if !ok || !both || err != nil {
		return 0, 0, oci.ErrUnsupported.Because("range %.40q", s)
	}
	if last == "" {
		return int64(first), 0, nil
	}
	final, err := strconv.ParseUint(last, 10, 62)
	if err != nil || final < first {
		return 0, 0, oci.ErrUnsupported.Because("range %.40q", s)
	}
	return int64(first), int64(final) + 1, nil
}

// deadlineWriter writes a response, and fails if the receiver accepts no bytes within timeout. A
// write smaller than the copy buffer means that no more bytes are available yet, so it is flushed.
// Otherwise the receiver of a slowly growing copy would consider this node dead.
type deadlineWriter struct {
	w       io.Writer
	control *http.ResponseController
	timeout time.Duration
}

// NewDeadlineWriter returns a writer for the body of w that fails if the receiver accepts no bytes within timeout.
func NewDeadlineWriter(w http.ResponseWriter, timeout time.Duration) io.Writer {
	return deadlineWriter{w, http.NewResponseController(w), timeout}
}

func (d deadlineWriter) Write(p []byte) (int, error) {
	_ = d.control.SetWriteDeadline(time.Now().Add(d.timeout)) // fails only if the transport has no deadlines
	n, err := d.w.Write(p)
	if err == nil && n < CopyBufferSize {
		_ = d.control.SetWriteDeadline(time.Now().Add(d.timeout)) // the wrapped writer may have changed the deadline
		err = d.control.Flush()
	}
	return n, err
}

// AsOCIError returns err if it is an oci.Error, and wraps any other error, such as a timeout, in
// ErrUnavailable so that clients get a known error code.
func AsOCIError(err error) error {
	if _, ok := errors.AsType[*oci.Error](err); ok {
		return err
	}
	return oci.ErrUnavailable.Wrap(err)
}
