package metadata

import "github.com/opencontainers/go-digest"

// Relatives returns up to n layers that are probably earlier versions of d, most likely first, from
// the local replica. repo is the repository that d is being pushed to, or "" if a manifest already
// references it. The number of manifests read does not depend on the size of the mesh.
func (c *Catalog) Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error) {
	all, err := c.state.Relatives(d, repo, n)
	return all, wrapRead("earlier versions of a layer", err)
}
