package metadata

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Outline describes a manifest with its tags, parent indexes and children in one repository.
type Outline = state.Outline

// Outline describes the manifest of repo whose digest starts with prefix, which must be unambiguous.
// Callers use the result to decide what to delete, so it fails unless the replica is confirmed to be
// current.
func (c *Catalog) Outline(ctx context.Context, repo, prefix string) (Outline, error) {
	if err := c.Sync(ctx); err != nil {
		return Outline{}, err
	}
	o, err := c.state.Outline(repo, prefix)
	return o, wrapReadError("manifest", err)
}

// ExpandDigestHere returns the digest of the manifest of repo that starts with prefix, from the local
// replica. The prefix must be unambiguous.
func (c *Catalog) ExpandDigestHere(repo, prefix string) (digest.Digest, error) {
	d, err := c.state.ExpandDigest(repo, prefix)
	return d, wrapReadError("manifest", err)
}

// LinksPrefixHere reports whether repo links a blob whose digest starts with prefix, from the local
// replica.
func (c *Catalog) LinksPrefixHere(repo, prefix string) (bool, error) {
	isLinked, err := c.state.LinksPrefix(repo, prefix)
	return isLinked, wrapReadError("blob", err)
}
