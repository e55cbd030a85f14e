package disk

import (
	"github.com/flotilla-registry/flotilla/internal/optionaltest"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ optionaltest.BlobReader = (*blobReader)(nil)
	_ optionaltest.FillReader = (*fillReader)(nil)
)
