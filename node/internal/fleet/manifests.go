package fleet

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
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
		if old, _ := base.find(image.Name()); old.Digest == image.Digest || image.IsBlocked() {
			continue
		}
		if _, isMirrored := resolve(image.Repo); isMirrored { // only the mirror knows whether its upstream has revoked the access
			continue
		}
		for v, err := range oci.Walk(ctx, image.Digest, metadata.NewLoader(c.cfg.Catalog, image.Repo, nil), oci.WalkFilter{Platforms: image.ParsePlatforms()}) {
			size += len(v.Body)
			if err != nil || size > sitelist.MaxManifestBytes || len(manifests) == sitelist.MaxManifests {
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
func (c *Centre) findImageWithoutPlatforms(ctx context.Context, pin *offer.Result) (name sitelist.Name, isFound bool) {
	const maxPlatformChecks = 1000
	filter := oci.WalkFilter{Platforms: sitelist.Image{Platforms: pin.Platforms}.ParsePlatforms()}
	checked := 0
	for _, repo := range pin.Repos {
		for _, image := range repo.Images {
			checked++
			if checked > maxPlatformChecks || len(filter.Platforms) == 0 {
				return name, false
			}
			for root := range oci.Walk(ctx, image.Digest, metadata.NewLoader(c.cfg.Catalog, repo.Name, nil), filter) {
				if root.State == oci.VisitOtherPlatform {
					return image.Name(), true
				}
				break
			}
		}
	}
	return name, false
}
