package metadata

import "github.com/opencontainers/go-digest"

// NamedBy lists up to 100 manifests of repo that reference d, from the local replica. If d is a
// manifest, it is included.
func (c *Catalog) NamedBy(repo string, d digest.Digest) ([]digest.Digest, error) {
	all, err := c.state.NamedBy(repo, d)
	return all, wrapReadError("manifests that name a digest", err)
}
