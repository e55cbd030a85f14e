package metadata

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Relatives returns up to n layers that are probably earlier versions of d, most likely first, from
// the local replica. repo, which is searched first, is the repository of the push or pull, or "" if
// that is unknown. The number of manifests read does not depend on the size of the mesh.
func (c *Catalog) Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error) {
	all, err := c.state.Relatives(d, repo, n)
	return all, wrapReadError("earlier versions of a layer", err)
}

// DeltaBases returns the result of Relatives together with other layers that may resemble d: those of
// its own image, of deleted manifests, and of images that share a layer with its image.
func (c *Catalog) DeltaBases(d digest.Digest, repo string, n int) (state.DeltaBases, error) {
	found, err := c.state.DeltaBases(d, repo, n)
	return found, wrapReadError("delta bases of a layer", err)
}
