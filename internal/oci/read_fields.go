package oci

import (
	"context"
	"maps"

	"github.com/opencontainers/go-digest"
)

// These functions set or return one field of the Read in a context.

func withChangedRead(ctx context.Context, change func(*carriedRead)) context.Context {
	carried := findCarriedRead(ctx)
	change(&carried)
	return context.WithValue(ctx, readKey{}, carried)
}

// WithPartialRead returns a context that announces a partial read of the blob d.
func WithPartialRead(ctx context.Context, d digest.Digest, read PartialRead) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) {
		partials := map[digest.Digest]*PartialRead{}
		maps.Copy(partials, r.partials)
		partials[d] = &read
		r.partials = partials
	})
}

// PartialReadOf returns the partial read of the blob d that ctx announces, if any.
func PartialReadOf(ctx context.Context, d digest.Digest) (PartialRead, bool) {
	if read := findCarriedRead(ctx).partials[d]; read != nil {
		return *read, true
	}
	return PartialRead{}, false
}

// WithRequestRepository returns a context with [Read.Repository] set.
func WithRequestRepository(ctx context.Context, repo string) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.Repository = repo })
}

// RequestRepository returns the [Read.Repository] of ctx.
func RequestRepository(ctx context.Context) string { return findCarriedRead(ctx).Repository }

// WithPassiveRead returns a context with [Read.IsPassive] set.
func WithPassiveRead(ctx context.Context, isPassive bool) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.IsPassive = isPassive })
}

// IsPassiveRead returns the [Read.IsPassive] of ctx.
func IsPassiveRead(ctx context.Context) bool { return findCarriedRead(ctx).IsPassive }

// WithPatientRead returns a context with [Read.IsPatient] set.
func WithPatientRead(ctx context.Context) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.IsPatient = true })
}

// IsPatientRead returns the [Read.IsPatient] of ctx.
func IsPatientRead(ctx context.Context) bool { return findCarriedRead(ctx).IsPatient }

// WithRepeatedRead returns a context with [Read.IsRepeated] set.
func WithRepeatedRead(ctx context.Context) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.IsRepeated = true })
}

// IsRepeatedRead returns the [Read.IsRepeated] of ctx.
func IsRepeatedRead(ctx context.Context) bool { return findCarriedRead(ctx).IsRepeated }

// WithArrivingBlob returns a context with [Read.IsArriving] set.
func WithArrivingBlob(ctx context.Context) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.IsArriving = true })
}

// IsArrivingBlob returns the [Read.IsArriving] of ctx.
func IsArrivingBlob(ctx context.Context) bool { return findCarriedRead(ctx).IsArriving }

// WithPendingNotice returns a context with [Read.WantsPendingNotice] set.
func WithPendingNotice(ctx context.Context) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.WantsPendingNotice = true })
}

// WantsPendingNotice returns the [Read.WantsPendingNotice] of ctx.
func WantsPendingNotice(ctx context.Context) bool { return findCarriedRead(ctx).WantsPendingNotice }

// WithBlobOpener returns a context with [Read.Opener] set.
func WithBlobOpener(ctx context.Context, open BlobOpener) context.Context {
	return withChangedRead(ctx, func(r *carriedRead) { r.Opener = open })
}

// BlobOpenerOf returns the [Read.Opener] of ctx.
func BlobOpenerOf(ctx context.Context) BlobOpener { return findCarriedRead(ctx).Opener }
