package oci

import (
	"context"
	"errors"
	"io"

	"github.com/opencontainers/go-digest"
)

// EmptyDeltaBase is a base that is built into flotilla, and has nothing in common with any layer. A delta from it is the
// compressed blob. A receiver offers it like a layer, and a sender that does not know it ignores it like any that it lacks.
// It is not the empty blob, which an older receiver may offer without being able to use it.
const EmptyDeltaBase digest.Digest = "sha256:355fe921be8c38ed14b88981c464fd2be5b315de2319c59d77a227fac1a24566"

// BlobOpener opens one blob that may still be arriving, and starts its download if necessary.
type BlobOpener func(context.Context) (io.ReadCloser, error)

type blobOpenerKey struct{}

// WithBlobOpener returns the context of a request for a delta. open is how the request would get the whole blob, so it
// applies the same checks, such as CheckPassed.
func WithBlobOpener(ctx context.Context, open BlobOpener) context.Context {
	return context.WithValue(ctx, blobOpenerKey{}, open)
}

// BlobOpenerOf returns the BlobOpener in ctx, or nil if there is none.
func BlobOpenerOf(ctx context.Context) BlobOpener {
	open, _ := ctx.Value(blobOpenerKey{}).(BlobOpener)
	return open
}

type patientReadKey struct{}

// WithPatientRead returns the context of a read for a requester that would rather wait than take more bytes. A download
// for it takes the smallest delta, as one for a pin does.
func WithPatientRead(ctx context.Context) context.Context {
	return context.WithValue(ctx, patientReadKey{}, true)
}

// IsPatientRead reports whether ctx comes from WithPatientRead.
func IsPatientRead(ctx context.Context) bool { return ctx.Value(patientReadKey{}) != nil }

// ErrDeltaPending means that a blob is coming as a delta, which has yielded no byte yet. A reader gets it only if it has
// asked with WithPendingNotice, and then opens the blob again to wait for it.
var ErrDeltaPending = errors.New("the delta of the blob has not begun")

type pendingNoticeKey struct{}

// WithPendingNotice returns the context of a read that must answer its client before a slow delta begins.
func WithPendingNotice(ctx context.Context) context.Context {
	return context.WithValue(ctx, pendingNoticeKey{}, true)
}

// WantsPendingNotice reports whether ctx comes from WithPendingNotice.
func WantsPendingNotice(ctx context.Context) bool { return ctx.Value(pendingNoticeKey{}) != nil }

type repeatedReadKey struct{}

// WithRepeatedRead returns the context of a read whose request has opened the blob before, and so has been counted.
func WithRepeatedRead(ctx context.Context) context.Context {
	return context.WithValue(ctx, repeatedReadKey{}, true)
}

// IsRepeatedRead reports whether ctx comes from WithRepeatedRead.
func IsRepeatedRead(ctx context.Context) bool { return ctx.Value(repeatedReadKey{}) != nil }
