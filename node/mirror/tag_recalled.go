package mirror

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// chooseImage returns the image for a tag whose upstream names atUpstream; see Config.ChooseImage.
func (c *Config) chooseImage(tag reference, atUpstream digest.Digest) digest.Digest {
	if c.ChooseImage == nil {
		return atUpstream
	}
	return c.ChooseImage(tag.repo, tag.name, atUpstream)
}

// CheckPullable returns nil if some platform of the stored image d can be pulled, from the cache or from the upstream.
func CheckPullable(ctx context.Context, m *Mirror, repo string, d digest.Digest) error {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return err
	}
	cached, err := m.inspectCache(ctx, repo, d, oci.WalkFilter{SkipAttestations: true})
	if err != nil || slices.ContainsFunc(cached.images, isComplete) {
		return err
	}
	if !u.IsOnline() || len(cached.images)+len(cached.missingManifests) == 0 {
		return oci.ErrBlobUnknown
	}
	ask := func(part digest.Digest, isBlob bool) error {
		_, err := m.askCoordinator(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: part.String(), Blob: isBlob, Cause: CauseKeep})
		return err
	}
	if len(cached.images) == 0 {
		return ask(cached.missingManifests[0], false)
	}
	for _, b := range cached.images[0].missing {
		if err := ask(b.Digest, true); err != nil {
			return err
		}
	}
	return nil
}
