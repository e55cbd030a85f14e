package cli

import (
	"errors"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// UsageError marks a mistake in the command line or the settings, and causes exit code 2.
type UsageError struct{ error }

// NewUsageError marks err as a UsageError.
func NewUsageError(err error) error { return UsageError{err} }

func (u UsageError) Unwrap() error { return u.error }

// LoggedError marks an error that is already in the node's log, and is not printed again.
type LoggedError struct{ error }

// NewLoggedError marks err as a LoggedError.
func NewLoggedError(err error) error { return LoggedError{err} }

func (l LoggedError) Unwrap() error { return l.error }

// IsUnknownRoute reports whether the node lacks the route of a request, and not just what the request names.
func IsUnknownRoute(err error) bool {
	refusal, ok := errors.AsType[*client.Error](err)
	return ok && refusal.Message == oci.ErrNotFound.Message
}
