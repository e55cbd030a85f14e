package oci

import (
	"context"

	"github.com/opencontainers/go-digest"
)

// Read is what the reader of one blob wants. The zero value asks for the whole blob, for a client that waits.
//
// It is a parameter, except across the released methods that take only a context and a digest: the caller of such a method
// uses WithRead, and the method TakeRead.
type Read struct {
	// Repository is a hint of where to look for the blob's image and its earlier versions. It grants no access.
	Repository string
	// IsRanged is set if the request is for only a part of the blob, even if Partial is nil.
	IsRanged bool
	// Partial has the ranges to fetch first. It is nil if the blob is fetched whole.
	Partial *PartialRead
	// IsPassive leaves the caches as they are: no copy counts as used, and none is added.
	IsPassive bool
	// IsPatient is set for a requester that would rather wait than take more bytes. A download for it takes the smallest
	// delta, as one for a pin does.
	IsPatient bool
	// IsUrgent puts the delta for a patient requester before background work, because a recall or a client waits behind it.
	IsUrgent bool
	// IsRepeated is set if the request has opened the blob before, and so has been counted.
	IsRepeated bool
	// IsArriving is set if a node of the mesh is still fetching the blob from an upstream.
	IsArriving bool
	// WantsPendingNotice asks for ErrDeltaPending, so that the client gets its headers before a slow delta begins.
	WantsPendingNotice bool
	// Opener is how a request for a delta would get the whole blob, with the same checks, such as CheckPassed. It may be nil.
	Opener BlobOpener
}

type readKey struct{}

// carriedRead is a Read in a context. Its ranges are kept by digest, because the context may be used to open other blobs too.
type carriedRead struct {
	Read
	partials map[digest.Digest]*PartialRead // never modified
}

func findCarriedRead(ctx context.Context) carriedRead {
	carried, _ := ctx.Value(readKey{}).(carriedRead)
	return carried
}

// WithRead returns a context that carries read to a method that opens the blob d.
func WithRead(ctx context.Context, d digest.Digest, read Read) context.Context {
	carried := carriedRead{Read: read}
	if read.Partial != nil {
		carried.partials = map[digest.Digest]*PartialRead{d: read.Partial}
	}
	return context.WithValue(ctx, readKey{}, carried)
}

// TakeRead returns the read of the blob d that ctx carries, and a context without it. Work that outlives the reader then
// inherits none of its wishes.
func TakeRead(ctx context.Context, d digest.Digest) (context.Context, Read) {
	carried, isCarried := ctx.Value(readKey{}).(carriedRead)
	if !isCarried {
		return ctx, Read{}
	}
	read := carried.Read
	read.Partial = carried.partials[d]
	return context.WithValue(ctx, readKey{}, nil), read
}
