package oci

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// Kind classifies an Error. Kinds are finer than the specification's error codes: two kinds can
// share a code and have different HTTP statuses. Nodes send the kind to each other unchanged, and
// package api alone maps it to a status.
type Kind string

// Error is the error type that all packages share. A package returns one of the Err variables,
// wrapped with the operation that failed. Clients see Message and Detail, so neither may contain a
// path, an address or a secret. The wrapped cause appears only in this node's log. The zero value is
// not valid.
type Error struct {
	Kind    Kind   `json:"kind"`
	Code    string `json:"code"` // error code from distribution-spec, "Error Codes"
	Message string `json:"message"`
	Detail  any    `json:"detail,omitempty"`

	// Wait is the suggested delay before a retry, or zero if unknown.
	Wait time.Duration `json:"wait,omitempty"`

	cause error
}

// These are the sentinel errors. Compare with errors.Is, and add details with Because and Wrap.
var (
	ErrNameInvalid         = &Error{Kind: "name-invalid", Code: "NAME_INVALID", Message: "invalid repository name"}
	ErrNameUnknown         = &Error{Kind: "name-unknown", Code: "NAME_UNKNOWN", Message: "repository name not known to registry"}
	ErrTagInvalid          = &Error{Kind: "tag-invalid", Code: "MANIFEST_INVALID", Message: "invalid tag"}
	ErrDigestInvalid       = &Error{Kind: "digest-invalid", Code: "DIGEST_INVALID", Message: "invalid digest"}
	ErrBlobUnknown         = &Error{Kind: "blob-unknown", Code: "BLOB_UNKNOWN", Message: "blob unknown to registry"}
	ErrUploadUnknown       = &Error{Kind: "upload-unknown", Code: "BLOB_UPLOAD_UNKNOWN", Message: "blob upload unknown to registry"}
	ErrUploadInvalid       = &Error{Kind: "upload-invalid", Code: "BLOB_UPLOAD_INVALID", Message: "blob upload invalid"}
	ErrUploadOutOfOrder    = &Error{Kind: "upload-out-of-order", Code: "BLOB_UPLOAD_INVALID", Message: "chunk out of order"}
	ErrRangeInvalid        = &Error{Kind: "range-invalid", Code: "UNSUPPORTED", Message: "the requested range is outside the content"}
	ErrSizeInvalid         = &Error{Kind: "size-invalid", Code: "SIZE_INVALID", Message: "provided length did not match content length"}
	ErrManifestUnknown     = &Error{Kind: "manifest-unknown", Code: "MANIFEST_UNKNOWN", Message: "manifest unknown to registry"}
	ErrManifestInvalid     = &Error{Kind: "manifest-invalid", Code: "MANIFEST_INVALID", Message: "manifest invalid"}
	ErrManifestTooLarge    = &Error{Kind: "manifest-too-large", Code: "SIZE_INVALID", Message: "manifest is larger than 4 MiB"}
	ErrManifestBlobUnknown = &Error{Kind: "manifest-blob-unknown", Code: "MANIFEST_BLOB_UNKNOWN", Message: "manifest references a manifest or blob unknown to registry"}
	ErrTooManyTags         = &Error{Kind: "too-many-tags", Code: "UNSUPPORTED", Message: "too many tags in one request"}
	ErrDenied              = &Error{Kind: "denied", Code: "DENIED", Message: "requested access to the resource is denied"}
	ErrUnauthorized        = &Error{Kind: "unauthorized", Code: "UNAUTHORIZED", Message: "authentication required"}
	ErrDiskFull            = &Error{Kind: "disk-full", Code: "DENIED", Message: "the registry's disk is full"}
	ErrConflict            = &Error{Kind: "conflict", Code: "CONFLICT", Message: "conflict: another request has changed the resource meanwhile"}
	ErrOutdated            = &Error{Kind: "outdated", Code: "CONFLICT", Message: "the resource has changed since you read it"}
	ErrUnsupported         = &Error{Kind: "unsupported", Code: "UNSUPPORTED", Message: "invalid or unsupported request"}
	ErrMethodNotAllowed    = &Error{Kind: "method-not-allowed", Code: "UNSUPPORTED", Message: "method not allowed"}
	ErrNotFound            = &Error{Kind: "not-found", Code: "UNSUPPORTED", Message: "no such endpoint"}
	ErrTooManyRequests     = &Error{Kind: "too-many-requests", Code: "TOOMANYREQUESTS", Message: "too many requests"}

	// ErrUnavailable means that the node cannot determine the answer now: there is no leader, no
	// quorum, or no reachable node with the blob. The caller should retry later or on another node.
	// It must never be reported as a 404, because the content may exist.
	ErrUnavailable = &Error{Kind: "unavailable", Code: "UNAVAILABLE", Message: "temporarily unavailable"}

	// ErrOverdue means that so much time passed between storing a blob and committing its metadata
	// that the blob may have been garbage-collected. Nothing was committed, and the caller should
	// store the blob again.
	ErrOverdue = &Error{Kind: "overdue", Code: "UNAVAILABLE", Message: "the upload expired before it was committed: push it again"}
)

// Error returns the message, followed by the cause if there is one.
func (e *Error) Error() string {
	if e.cause != nil {
		return e.Message + ": " + e.cause.Error()
	}
	return e.Message
}

// Unwrap returns the cause, which may be nil.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether target has the same Kind. Messages are not compared.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.Kind == e.Kind
}

// Because returns a copy of e with a specific message. The message replaces the general one for
// clients, so it must be a complete statement of what is wrong.
func (e *Error) Because(format string, args ...any) *Error {
	c := *e
	c.Message = fmt.Sprintf(format, args...)
	return &c
}

// Wrap returns a copy of e with err as its cause. Clients do not see the cause.
func (e *Error) Wrap(err error) *Error {
	c := *e
	c.cause = err
	return &c
}

// WithDetail returns a copy of e with a detail that clients see as JSON.
func (e *Error) WithDetail(detail any) *Error {
	c := *e
	c.Detail = detail
	return &c
}

// After returns a copy of e that asks clients to retry after d.
func (e *Error) After(d time.Duration) *Error {
	c := *e
	c.Wait = max(0, d)
	return &c
}

// EncodeError encodes err as JSON for another node. An error that is not an *Error is sent as
// ErrUnavailable with its text, so that the receiver logs the reason and tries another node.
func EncodeError(err error) []byte {
	var e *Error
	if !errors.As(err, &e) {
		e = ErrUnavailable.Because("%v", err)
	}
	b, jerr := json.Marshal(e)
	if jerr != nil { // only Detail can fail to encode
		b, _ = json.Marshal(&Error{Kind: e.Kind, Code: e.Code, Message: e.Message})
	}
	return b
}

// DecodeError decodes the output of EncodeError. Any other input, such as a proxy's error page,
// becomes ErrUnavailable.
func DecodeError(b []byte) error {
	e := new(Error)
	if err := json.Unmarshal(b, e); err != nil || e.Kind == "" {
		return ErrUnavailable.Because("unreadable answer from a peer")
	}
	return e
}

// IsManifestUnknown reports whether err says that a manifest or its repository does not exist.
func IsManifestUnknown(err error) bool {
	return errors.Is(err, ErrManifestUnknown) || errors.Is(err, ErrNameUnknown)
}
