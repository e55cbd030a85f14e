package metadata

import (
	"cmp"
	"context"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

type (
	// Space measures the content of a repository.
	Space = state.Space
	// UntaggedImage is an image that no tag keeps.
	UntaggedImage = state.UntaggedImage
	// Meter is the size of a set of repositories in the local replica, with each digest counted once.
	Meter = state.Meter
)

// SpaceOf returns the space of repo in the local replica.
func (c *Catalog) SpaceOf(ctx context.Context, repo string) (Space, error) {
	space, err := c.state.SpaceOf(ctx, repo)
	return space, wrapReadError("space", err)
}

// EachSpace calls fn with the space of each repository in scope that match accepts, or of all if it is nil, from the
// local replica. match must not call the Catalog.
func (c *Catalog) EachSpace(ctx context.Context, scope Scope, match func(repo string) bool, fn func(repo string, space Space)) error {
	return wrapReadError("space", c.state.EachSpace(ctx, scope, match, fn))
}

// UntaggedImages returns all untagged images of repo, newest first, and its space at the same moment.
func (c *Catalog) UntaggedImages(ctx context.Context, repo string) (space Space, images List[UntaggedImage], err error) {
	images, err = readList(ctx, c, func() (all []UntaggedImage, more bool, err error) {
		if known, err := c.state.RepoKnown(repo); err != nil || !known {
			return nil, false, cmp.Or[error](err, oci.ErrNameUnknown)
		}
		space, all, err = c.state.UntaggedImages(ctx, repo)
		return all, false, err
	})
	return space, images, err
}

// NewMeter returns a meter for the repositories that match one of patterns, which must be valid.
func (c *Catalog) NewMeter(patterns ...string) *Meter { return c.state.NewMeter(patterns...) }
