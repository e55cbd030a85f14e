// Package optionaltest connects a private optional interface with a type that its package cannot name.
// One package's optional_test.go asserts that the real type implements an interface below, and the
// other's that this implements the private one. A change on either side then fails to compile.
package optionaltest

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"
)

// Archive is what package api looks for in a node's archiver.
type Archive interface {
	BackupBestEffort(ctx context.Context, w io.Writer, blobs, allowsStale bool, known io.Reader) error
	RestoreBestEffort(ctx context.Context, r io.Reader) (any, error)
}

// Names is what package mesh looks for in a node's adapter of the catalog.
type Names interface {
	Sizes(ds []digest.Digest) ([]int64, error)
	UnappliedBlobs() (map[digest.Digest]bool, error)
}

// BlobReader is what package mesh looks for in the reader of a stored blob.
type BlobReader interface {
	MarkVerified()
}

// FillReader is what package mesh looks for in the reader of a running download.
type FillReader interface {
	io.ReadSeekCloser
	Lacks() int64
	Poll(timeout time.Duration) bool
}
