package api_test

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/optionaltest"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ api.CopyChecker        = (*mesh.Blobs)(nil)
	_ api.SizeCheckingOpener = (*mesh.Blobs)(nil)
	_ api.UncachedOpener     = (*mesh.Blobs)(nil)
	_ api.UploadAdopter      = (*mesh.Blobs)(nil)
	_ api.AttachmentResolver = (*mirror.Mirror)(nil)
	_ api.PatternClassifier  = (*mirror.Mirror)(nil)
	_ api.RegistryLister     = (*mirror.Mirror)(nil)
	_ api.TakenOverNames     = (*mirror.Mirror)(nil)
	_ api.UnstoredManifests  = (*mirror.Mirror)(nil)
	_ api.BestEffortArchive  = optionaltest.Archive(nil)
)
