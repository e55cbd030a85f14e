package metadata

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// BlobUse tells whether some member must hold a blob, and since when.
type BlobUse = state.BlobUse

// BlobUses returns the use of each of ds, from the local replica.
func (c *Catalog) BlobUses(ds []digest.Digest) ([]BlobUse, error) {
	uses, err := c.state.BlobUses(ds)
	return uses, wrapReadError("uses of blobs", err)
}

// WantedUnsized is like Wanted, but every Size is -1, which saves a random read for each blob.
func (c *Catalog) WantedUnsized(after digest.Digest, n int) ([]Want, error) {
	all, err := c.state.WantedUnsized(after, n)
	return all, wrapReadError("wanted blobs", err)
}

// WaitApplied blocks until Applied reaches index, or ctx ends. It fails at once while the disk is stalled, full or read-only.
func (c *Catalog) WaitApplied(ctx context.Context, index uint64) error {
	isBehind := c.state.Applied() < index
	switch {
	case isBehind && c.IsReadOnly():
		return c.checkNotReadOnly()
	case isBehind && c.isSuspended():
		return errStalled
	}
	return wrapReadError("the log", c.state.WaitApplied(ctx, index))
}

// ImagesIn is like Images, but reads only the repositories in scope.
func (c *Catalog) ImagesIn(
	ctx context.Context, scope Scope,
	visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool,
) error {
	return c.ImagesAfter(ctx, scope, "", "", visible, fn)
}

// ImagesAfter is like ImagesIn, but starts behind the manifest after of repo. An empty repo starts at
// the beginning.
func (c *Catalog) ImagesAfter(
	ctx context.Context, scope Scope, repo string, after digest.Digest,
	visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool,
) error {
	return wrapReadError("images", c.state.ImagesAfter(ctx, scope, repo, after, visible, fn))
}
