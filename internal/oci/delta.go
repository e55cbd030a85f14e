package oci

import (
	"context"
	"errors"
	"io"

	"github.com/opencontainers/go-digest"
)

// EmptyDeltaBase is a base that is built into flotilla, and has nothing in common with any layer. A delta from it is the
// compressed blob. A receiver offers it like a layer, and a sender that does not know it ignores it like any that it lacks.
const EmptyDeltaBase digest.Digest = "sha256:355fe921be8c38ed14b88981c464fd2be5b315de2319c59d77a227fac1a24566"

// BlobOpener opens one blob that may still be arriving, and starts its download if necessary.
type BlobOpener func(context.Context, Read) (io.ReadCloser, error)

// ErrDeltaPending means that a blob is coming as a delta, which has yielded no byte yet. A reader gets it only if it has
// set Read.WantsPendingNotice, and then opens the blob again to wait for it.
var ErrDeltaPending = errors.New("the delta of the blob has not begun")
