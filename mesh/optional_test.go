package mesh_test

import (
	"github.com/flotilla-registry/flotilla/internal/optionaltest"
	"github.com/flotilla-registry/flotilla/mesh"
	realmetadata "github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ mesh.BlobVerifier         = (*disk.Store)(nil)
	_ mesh.DigestLister         = (*disk.Store)(nil)
	_ mesh.Downloader           = (*disk.Store)(nil)
	_ mesh.EvictingStore        = (*disk.Store)(nil)
	_ mesh.SideFileStore        = (*disk.Store)(nil)
	_ mesh.StagingStore         = (*disk.Store)(nil)
	_ mesh.UploadMover          = (*disk.Store)(nil)
	_ mesh.UseClock             = (*disk.Store)(nil)
	_ mesh.DeltaPreferrer       = (*mirror.Mirror)(nil)
	_ mesh.SharedLinkWatcher    = (*mirror.Mirror)(nil)
	_ mesh.SlowLinkAssumer      = (*mirror.Mirror)(nil)
	_ mesh.UpstreamRangeFetcher = (*mirror.Mirror)(nil)
	_ mesh.BaseFinder           = (*realmetadata.Catalog)(nil)
	_ mesh.SizeReader           = optionaltest.Names(nil)
	_ mesh.UnappliedLog         = optionaltest.Names(nil)
	_ mesh.GrowingCopy          = optionaltest.FillReader(nil)
	_ mesh.VerifiableReader     = optionaltest.BlobReader(nil)
)
