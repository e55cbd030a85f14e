package mesh_test

import (
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ mesh.Store             = (*disk.Store)(nil)
	_ mesh.EvictingStore     = (*disk.Store)(nil)
	_ reconcile.DigestLister = (*disk.Store)(nil)
	_ mesh.UpstreamSource    = (*mirror.Mirror)(nil)
	_ deltas.Index           = (*metadata.Catalog)(nil)
	_ reconcile.SizeReader   = optionalsOfNames(nil)
	_ reconcile.UnappliedLog = optionalsOfNames(nil)
	_ mesh.GrowingCopy       = optionalsOfFillReader(nil)
	_ mesh.VerifiableReader  = optionalsOfBlobReader(nil)
)

// These interfaces stand for types that this package cannot name. Keep them equal to their copies in
// optional_test.go of node and node/disk, which hold the real types against them.
type (
	optionalsOfNames interface {
		Sizes([]digest.Digest) ([]int64, error)
		UnappliedBlobs() (map[digest.Digest]bool, error)
	}
	optionalsOfBlobReader interface {
		MarkVerified()
	}
	optionalsOfFillReader interface {
		io.ReadSeekCloser
		AllowRanges()
	}
)
