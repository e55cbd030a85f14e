package mirror

import (
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ blobCacher  = (*mesh.Blobs)(nil)
	_ linkCatalog = (*metadata.Catalog)(nil)
)
