package prefetch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// fetchStrayTags fetches the matching tags that are named after a digest, and that no image has brought
// along: images that are tagged with their own digest, and signatures of images in other repositories.
//
// An upstream's list does not tell them from the signatures of its untagged images, of which there may be
// thousands. So beside other tags, too many of them only cause a warning.
func (c *upstreamCheck) fetchStrayTags(ctx context.Context) error {
	strays, err := c.listStrayTags(ctx)
	switch {
	case err != nil:
		return err
	case len(strays) > maxFollowedTags && len(c.current) == 0:
		return errTooManyTags
	case len(strays) > maxFollowedTags:
		c.strayCaveat = fmt.Sprintf("more than %d tags such as sha256-HEX belong to no tagged image, and are not fetched; a sync copies them", maxFollowedTags)
		return nil
	}
	for _, tag := range slices.SortedFunc(maps.Keys(strays), repoTag.compare) {
		f := c.fetcherFor(tag.repo)
		budget := &c.budget
		d, err := f.resolveAndStore(ctx, oci.Reference{Tag: tag.name})
		if oci.IsManifestUnknown(err) {
			continue
		}
		isNew := strays[tag] == "" || (err == nil && !c.checked[d])
		if isNew {
			budget = nil
		}
		if err == nil {
			err = f.fetchImage(ctx, d, c.pin.platforms, budget)
		}
		switch {
		case err == nil || errors.Is(err, errOtherPlatforms) || mirror.IsSkippableAttachment(err):
			c.verified[d] = true
		case isNew:
			return prefixError(missingError{err}, "%s:%s", tag.repo, tag.name)
		default:
			return prefixError(err, "%s:%s", tag.repo, tag.name)
		}
	}
	return nil
}

// listStrayTags returns the tags for fetchStrayTags, each with its manifest in the mesh or "". It stops
// after more than maxFollowedTags.
func (c *upstreamCheck) listStrayTags(ctx context.Context) (taggedImages, error) {
	strays := taggedImages{}
	for repo, f := range c.fetchers {
		hasManifest := func(d digest.Digest) (bool, error) {
			_, err := c.cfg.Catalog.ManifestHere(repo, d)
			return err == nil, nil // in doubt, the tag is fetched
		}
		for _, tag := range f.tags {
			if c.pin.followsTag(tag) || !c.pin.coversTag(tag) || len(strays) > maxFollowedTags {
				continue
			}
			stored, err := c.cfg.Catalog.Manifest(ctx, repo, oci.Reference{Tag: tag})
			if err != nil && !oci.IsManifestUnknown(err) {
				return nil, err
			}
			// An unstored tag of a stored manifest may be that manifest's own, if a client has pulled it by digest.
			if isCopied, _ := c.pin.tags.CopiesTag(tag, stored.Digest, hasManifest); isCopied || stored.Digest == "" {
				strays[repoTag{repo, tag}] = stored.Digest
			}
		}
	}
	return strays, nil
}
