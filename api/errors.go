package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// statusClientGone is nginx's status for a client that disconnected before the response. It appears
// only in logs and metrics, so that such a request is not counted as a server error.
const statusClientGone = 499

// httpStatusFor is the only mapping from error kinds to HTTP statuses. retryAfter is the default
// Retry-After in seconds, or 0 if a retry would not help.
func httpStatusFor(kind oci.Kind) (status, retryAfter int) {
	switch kind {
	case oci.ErrNameInvalid.Kind, oci.ErrTagInvalid.Kind, oci.ErrDigestInvalid.Kind, oci.ErrSizeInvalid.Kind,
		oci.ErrUploadInvalid.Kind, oci.ErrManifestInvalid.Kind, oci.ErrManifestBlobUnknown.Kind, oci.ErrUnsupported.Kind:
		return http.StatusBadRequest, 0
	case oci.ErrUnauthorized.Kind:
		return http.StatusUnauthorized, 0
	case oci.ErrDenied.Kind:
		return http.StatusForbidden, 0
	case oci.ErrNotFound.Kind, oci.ErrNameUnknown.Kind, oci.ErrBlobUnknown.Kind,
		oci.ErrManifestUnknown.Kind, oci.ErrUploadUnknown.Kind:
		return http.StatusNotFound, 0
	case oci.ErrMethodNotAllowed.Kind:
		return http.StatusMethodNotAllowed, 0
	case oci.ErrConflict.Kind:
		return http.StatusConflict, 0
	case oci.ErrOutdated.Kind:
		return http.StatusPreconditionFailed, 0
	case oci.ErrManifestTooLarge.Kind:
		return http.StatusRequestEntityTooLarge, 0
	case oci.ErrTooManyTags.Kind:
		return http.StatusRequestURITooLong, 0
	case oci.ErrUploadOutOfOrder.Kind, oci.ErrRangeInvalid.Kind:
		return http.StatusRequestedRangeNotSatisfiable, 0
	case oci.ErrTooManyRequests.Kind:
		return http.StatusTooManyRequests, 5
	case oci.ErrUnavailable.Kind, oci.ErrOverdue.Kind: // an election takes a second or two
		return http.StatusServiceUnavailable, 2
	case oci.ErrDiskFull.Kind:
		return http.StatusInsufficientStorage, 0
	}
	return http.StatusInternalServerError, 0
}

// toClientError returns the part of err that clients may see. An error that is not an *oci.Error
// becomes a generic message, because its text, like every wrapped cause, is only for the log.
func toClientError(err error) *oci.Error {
	var e *oci.Error
	switch {
	case errors.As(err, &e):
		return e
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return oci.ErrUnavailable
	}
	return &oci.Error{Kind: "internal", Code: "UNKNOWN", Message: "internal error; see the node's log under this request's id"}
}

// explainRefusedChange names a lost quorum as the cause of a push, or a change of tags, that has failed as unavailable.
// The step that fails first, such as the copying of a blob, knows only its own symptom.
func (s *server) explainRefusedChange(r *http.Request, route string, err error) error {
	isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
	isAboutImages := slices.Contains([]string{"uploads", "upload", "blob", "manifest", "tags"}, route)
	if isRead || !isAboutImages || isClientThrottled(err) {
		return err
	}
	return s.Catalog.ExplainLostQuorum(err)
}

// writeError sends err in the JSON format of the distribution specification.
func writeError(w http.ResponseWriter, err error) {
	forbidCaching(w) // a stored refusal would outlast the push or the change that ends it
	e := toClientError(err)
	status, retryAfter := httpStatusFor(e.Kind)
	if retryAfter > 0 && e.Wait > 0 {
		retryAfter = int((e.Wait + time.Second - 1) / time.Second)
	}
	if retryAfter > 0 && w.Header().Get("Retry-After") == "" {
		w.Header().Set("Retry-After", strconv.Itoa(retryAfter))
	}
	type entry struct {
		Code    string `json:"code"`
		Message string `json:"message"`
		Detail  any    `json:"detail,omitempty"`
	}
	type body struct {
		Errors []entry `json:"errors"`
	}
	if writeJSON(w, status, body{[]entry{{e.Code, e.Message, e.Detail}}}) != nil { // retry without Detail, which failed to encode
		writeJSON(w, status, body{[]entry{{e.Code, e.Message, nil}}})
	}
}

// writeJSON sends v as JSON. If encoding fails, it writes nothing. A successful response keeps a
// Content-Type that the handler has set.
func writeJSON(w http.ResponseWriter, status int, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode answer: %w", err)
	}

	h := w.Header()
	if status >= 400 || h.Get("Content-Type") == "" {
		h.Set("Content-Type", "application/json")
	}
	h.Set("Content-Length", strconv.Itoa(len(b)))
	w.WriteHeader(status)
	w.Write(b)
	return nil
}

// addWarningHeader adds a warning that clients show to the user; see distribution-spec, "Warnings".
func addWarningHeader(w http.ResponseWriter, text string) {
	w.Header().Add("Warning", "299 - "+strconv.Quote(text))
}

// warnIfStale adds a warning if the response comes from metadata that may be out of date.
func warnIfStale(w http.ResponseWriter, f metadata.Freshness) {
	switch {
	case !f.Degraded:
	case f.Age > 0:
		addWarningHeader(w, "this node is disconnected from the mesh; data may be up to "+f.Age.Round(time.Second).String()+" stale")
	default:
		addWarningHeader(w, "this node is disconnected from the mesh; data may be stale")
	}
}
