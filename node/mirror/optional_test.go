package mirror

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ blobCacher  = (*mesh.Blobs)(nil)
	_ linkCatalog = (*metadata.Catalog)(nil)

	_ followedList = optionalsOfSiteList(nil)
)

// optionalsOfSiteList stands for the ledger of a site. Keep it equal to its copy in optional_test.go of package node.
type optionalsOfSiteList interface {
	FollowedRepositories() map[string]bool
	CentreNames() ([]string, bool)
	IsCurrentImage(string, digest.Digest) bool
}
