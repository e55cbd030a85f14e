package fleet

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// collectManifests returns the manifests of the images that diff adds to base. It stops at the first manifest
// that exceeds the limits or that this replica cannot read. The site requests the rest separately.
func (c *Centre) collectManifests(ctx context.Context, diff sitelist.List, base *content) (manifests []sitelist.Manifest) {
	if len(diff.Images) == 0 || diff.Settings.Window != "" || diff.Settings.Budget > 0 { // the site decides when such bytes cross
		return nil
	}
	resolve, err := c.cfg.PatternResolver(c.cfg.Settings)
	if err != nil {
		return nil
	}
	size := 0
	for _, image := range diff.Images {
		if old, _ := base.find(image.Name()); old.Digest == image.Digest {
			continue
		}
		if _, isMirrored := resolve(image.Repo); isMirrored { // only the mirror knows whether its upstream has revoked the access
			continue
		}
		for v, err := range oci.Walk(ctx, image.Digest, c.inlineManifestLoader(image.Repo), oci.WalkFilter{Platforms: image.ParsePlatforms()}) {
			if size += len(v.Body); err != nil || size > sitelist.MaxManifestBytes || len(manifests) == sitelist.MaxManifests {
				return manifests
			}
			if v.State == oci.VisitLoaded {
				manifests = append(manifests, sitelist.Manifest{Repo: image.Repo, MediaType: v.Manifest.MediaType, Body: string(v.Body)})
			}
		}
	}
	return manifests
}

// findImageWithoutPlatforms returns a tag of the pin whose index has images only for other platforms. It reads
// the first maxPlatformChecks tags, and skips manifests that this replica cannot read.
func (c *Centre) findImageWithoutPlatforms(ctx context.Context, pin *pinResult) (name sitelist.Name, isFound bool) {
	const maxPlatformChecks = 1000
	filter, checked := oci.WalkFilter{Platforms: sitelist.Image{Platforms: pin.Platforms}.ParsePlatforms()}, 0
	for _, repo := range pin.repos {
		for _, image := range repo.images {
			if checked++; checked > maxPlatformChecks || len(filter.Platforms) == 0 {
				return name, false
			}
			for root := range oci.Walk(ctx, image.Digest, c.inlineManifestLoader(repo.name), filter) {
				if root.State == oci.VisitOtherPlatform {
					return image.Name(), true
				}
				break
			}
		}
	}
	return name, false
}

// inlineManifestLoader returns a loader for the manifests of repo that this replica stores in its metadata.
func (c *Centre) inlineManifestLoader(repo string) oci.ManifestLoader {
	return func(_ context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		stored, err := c.cfg.Catalog.ManifestHere(repo, d)
		if err != nil {
			return oci.Manifest{}, nil, err
		}
		if len(stored.Body) == 0 { // it is stored as a blob
			return oci.Manifest{}, nil, oci.ErrManifestTooLarge
		}
		parsed, err := oci.ParseManifest(stored.MediaType, d, stored.Body)
		return parsed, stored.Body, err
	}
}
