package mirror

import (
	"context"
	"encoding/json"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// splitByCompleteness splits the images of an index, or the single image root, by whether the
// repository links all their blobs. The descriptors carry the platforms. Attestations are left out.
func (m *Mirror) splitByCompleteness(ctx context.Context, repo string, root digest.Digest) (complete, incomplete []v1.Descriptor, err error) {
	parts, err := m.checkLinks(ctx, repo, root, oci.WalkFilter{SkipAttestations: true})
	if err != nil && !oci.IsManifestUnknown(err) {
		return nil, nil, err
	}
	incomplete = parts.Missing(oci.PartManifest)
	for _, image := range parts.Images() {
		if len(parts.MissingBlobsOf(image)) > 0 {
			incomplete = append(incomplete, image.Descriptor)
			continue
		}
		if config, isSingle := findRootConfig(parts); isSingle {
			image.Platform = m.readConfigPlatform(ctx, config.Descriptor)
		}
		complete = append(complete, image.Descriptor)
	}
	return complete, incomplete, nil
}

// checkLinks is oci.Check for the manifests and links that repo has in this replica.
func (m *Mirror) checkLinks(ctx context.Context, repo string, root digest.Digest, filter oci.WalkFilter) (oci.Completeness, error) {
	return oci.Check(oci.Walk(ctx, root, m.localLoader(repo), filter), metadata.NewLinkLookup(m.Catalog, repo))
}

// findRootConfig returns the config of a single image, whose platform no index states.
func findRootConfig(c oci.Completeness) (config oci.Part, isSingle bool) {
	if len(c.Parts) < 2 || c.Parts[1].Kind != oci.PartConfig {
		return config, false
	}
	return c.Parts[1], true
}

// checkPlatform returns ErrManifestUnknown if a config states a platform that is none of wanted. Artifacts
// state none, and many configs omit the variant.
func checkPlatform(has *v1.Platform, wanted []v1.Platform) error {
	fits := func(want v1.Platform) bool { return oci.PlatformFits(want, has) || oci.PlatformFits(*has, &want) }
	if oci.PlatformName(has) == "" || has.OS == "unknown" || slices.ContainsFunc(wanted, fits) {
		return nil
	}
	return oci.ErrManifestUnknown.Because("it is an image for %s only, and the pin selects other platforms", oci.PlatformName(has)).Wrap(errOtherPlatforms)
}

// CheckPlatform returns the error with which a site refuses a single image that has this config, if it wants other platforms.
func (m *Mirror) CheckPlatform(ctx context.Context, config v1.Descriptor, wanted []v1.Platform) error {
	return checkPlatform(m.readConfigPlatform(ctx, config), wanted)
}

// readConfigPlatform returns the platform in an image's config blob, or nil if it has none or
// cannot be read.
func (m *Mirror) readConfigPlatform(ctx context.Context, config v1.Descriptor) *v1.Platform {
	if config.Size > oci.MaxManifest {
		return nil
	}
	f, _, err := m.blobs.Open(ctx, config.Digest)
	if err != nil {
		return nil
	}
	defer f.Close()
	var p v1.Platform
	if json.NewDecoder(io.LimitReader(f, oci.MaxManifest)).Decode(&p) != nil || p.OS == "" {
		return nil
	}
	return &p
}

// checkPlatformsKept returns an error if a tag must not move to the index that was just copied (to). The
// upstream may lack some images of that index, but at least one must be complete, and the tag must not lose a
// platform that it serves now.
func (c *tagCopier) checkPlatformsKept(ctx context.Context, from, to digest.Digest) error {
	if stored, err := c.m.Catalog.ManifestHere(c.repo, to); err != nil || !oci.IsIndexType(stored.MediaType) {
		return err
	}
	complete, incomplete, err := c.m.splitByCompleteness(ctx, c.repo, to)
	if err != nil || len(incomplete) == 0 {
		return err
	}
	var served []v1.Descriptor
	if from != "" && from != to {
		if served, _, err = c.m.splitByCompleteness(ctx, c.repo, from); err != nil {
			return err
		}
	}
	for _, image := range incomplete {
		p := image.Platform
		fits := func(want v1.Platform) bool { return p == nil || oci.PlatformFits(want, p) }
		if len(c.rule.platforms) > 0 && !slices.ContainsFunc(c.rule.platforms, fits) {
			continue
		}
		samePlatform := func(other v1.Descriptor) bool { return p != nil && other.Platform != nil && fits(*other.Platform) }
		if len(complete) == 0 || (slices.ContainsFunc(served, samePlatform) && !slices.ContainsFunc(complete, samePlatform)) {
			return oci.ErrManifestUnknown.Because("%s does not have the image %s, which the index names", c.u.Host, image.Digest)
		}
	}
	return nil
}
