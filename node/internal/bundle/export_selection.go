package bundle

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// parallelLookups limits the requests of one export for named images at upstreams.
const parallelLookups = 4

// buildScope validates what a request selects, and returns it as the bundle's header has it.
func buildScope(req admin.BundleRequest) (format.Scope, error) {
	scope := format.Scope{Site: req.Site, Repos: req.Repos, Tags: req.Tags, Platforms: req.Platforms, List: req.List}
	if req.List != "" || req.Names != "" {
		if err := (admin.Pin{List: req.List, Names: req.Names}).Check(); err != nil {
			return scope, err
		}
		scope.Repos = append(slices.Clip(scope.Repos), "_list/"+digest.FromString(req.List).Encoded()[:16])
	}
	if req.Site != "" && len(req.Attachments) > 0 {
		return scope, oci.ErrUnsupported.Because("the pins of a site select its attachments")
	}
	if err := scope.Check(); err != nil {
		return scope, oci.ErrUnsupported.Because("%v", err)
	}
	return scope, nil
}

// convertToPins returns pins that select what a request without a site does.
func convertToPins(req admin.BundleRequest) (pins []admin.SitePin) {
	if req.List != "" {
		pins = append(pins, admin.SitePin{List: req.List, Names: req.Names, Platforms: req.Platforms, Attachments: req.Attachments})
	}
	if len(req.Tags) == 0 {
		req.Tags = []string{""}
	}
	for _, repo := range req.Repos {
		for _, tag := range req.Tags {
			pins = append(pins, admin.SitePin{Repo: repo, Tag: tag, Platforms: req.Platforms, Attachments: req.Attachments})
		}
	}
	return pins
}

// namedImage is an image that a request names, under its name in the mesh.
type namedImage struct {
	admin.ImageName
	upstreamErr error
	moveErr     error // why the tag still names an image that its upstream has replaced
}

// fetchNamedImages looks up the mirrored images of a list as a pull would, so that the mesh has their manifests.
func (s *Service) fetchNamedImages(ctx context.Context, req admin.BundleRequest) ([]namedImage, error) {
	if req.Names == "" {
		return nil, nil
	}
	names, err := req.Names.Parse()
	platforms := sitelist.Image{Platforms: req.Platforms}.ParsePlatforms()
	images := make([]namedImage, len(names))
	var lookups errgroup.Group
	lookups.SetLimit(parallelLookups)
	for i, name := range names {
		images[i].ImageName = name
		if repo, isMirrored := s.cfg.Mirror.Resolve("", name.Repo); isMirrored {
			images[i].Repo = repo
			lookups.Go(func() error {
				s.fetchNamedImage(ctx, &images[i], platforms)
				return ctx.Err()
			})
		}
	}
	return images, cmp.Or(lookups.Wait(), err)
}

// fetchNamedImage looks up one mirrored image, and notes the failures in it.
func (s *Service) fetchNamedImage(ctx context.Context, image *namedImage, platforms []v1.Platform) {
	var current digest.Digest
	if image.Tag != "" {
		current, _, image.upstreamErr = s.cfg.Mirror.Manifest(ctx, image.Repo, oci.Reference{Tag: image.Tag})
	}
	if image.Digest != "" {
		_, _, image.upstreamErr = s.cfg.Mirror.Manifest(ctx, image.Repo, oci.Reference{Digest: image.Digest})
		return
	}

	// A cached tag keeps its old image until the new one is pulled, and a list has the mesh's tags.
	stored, err := s.cfg.Catalog.TagHere(image.Repo, image.Tag)
	if err == nil && image.upstreamErr == nil && stored.Digest != current {
		image.moveErr = s.cfg.Prefetcher.MoveTag(ctx, image.Repo, image.Tag, platforms)
	}
}

// describeAbsentImages returns a line for each of the images that list lacks, and does not block.
func describeAbsentImages(images []namedImage, list sitelist.List) (lines []string) {
	for _, image := range images {
		name := sitelist.Name{Repo: image.Repo, Tag: image.Tag}
		if image.Digest != "" {
			name.Tag = sitelist.DigestTag(image.Digest)
		}
		switch _, isListed := list.Find(name); {
		case image.moveErr != nil:
			lines = append(lines, fmt.Sprintf("%s has a newer image at its upstream: %.200v", image.ImageName, image.moveErr))
		case isListed, list.Directed().BlocksImage(image.Digest):
		case image.upstreamErr != nil:
			lines = append(lines, fmt.Sprintf("%s did not come from its upstream: %.200v", image.ImageName, image.upstreamErr))
		default:
			lines = append(lines, "the mesh has no image "+image.String())
		}
	}
	return lines
}
