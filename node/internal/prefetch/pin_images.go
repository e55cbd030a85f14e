package prefetch

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// imageCheckTimeout limits the check of one image, whose large manifests may be on members that are down.
const imageCheckTimeout = 20 * time.Second

// coveredImage is a manifest that a pin covers by its own tags, or by having no tag pattern.
type coveredImage struct {
	repo       string
	digest     digest.Digest
	tags       []string
	candidates []int // the pins that match repo
}

// findIncompleteImages notes for each pin the first image that no zone can serve, because the repository lacks
// a part of it. The counts of blobs cannot show that. It must run after countImages and assessUpstreams.
func (c *pinCheck) findIncompleteImages(ctx context.Context) error {
	progress.Begin(ctx, "checking the pinned images")
	for n, image := range c.covered {
		progress.Set(ctx, int64(n), int64(len(c.covered)))
		byRule := map[followRule]string{} // pins of many zones often differ in nothing else
		for _, i := range image.candidates {
			p := c.pins[i]
			if c.lackingParts[i] != "" || c.upstreams[i].why != "" || !p.coversTags(image.tags) || c.isBlocked(i, image.repo, image.digest) {
				continue
			}
			if _, isKnown := byRule[p.followRule()]; !isKnown {
				byRule[p.followRule()] = c.explainLackingPart(ctx, p, image)
			}
			c.lackingParts[i] = byRule[p.followRule()]
		}
	}
	return ctx.Err()
}

// explainLackingPart names a part that p requires of an image and that is lacking, or returns "".
// countUnlinkedBlobs counts the blobs of mirrored images instead, since these are in transit.
func (c *pinCheck) explainLackingPart(ctx context.Context, p pin, image coveredImage) string {
	ctx, cancel := context.WithTimeout(ctx, imageCheckTimeout)
	defer cancel()
	isMirrored := c.cfg.isMirrored(image.repo)
	name := image.repo + "@" + image.digest.String()
	at := slices.IndexFunc(image.tags, func(tag string) bool { return p.coversTag(tag) && oci.SubjectOfTag(tag, image.digest) == "" })
	if at >= 0 && !isDigest(p.Tag) {
		name = image.repo + ":" + image.tags[at]
	}
	// A pattern such as ** holds mirrored images as they were pulled.
	needsPlatforms := at >= 0 && (!isMirrored || p.namesUpstream || len(p.platforms) > 0)
	if isMirrored && !needsPlatforms {
		return ""
	}
	found, err := c.checkLinks(ctx, image.repo, image.digest, oci.WalkFilter{Platforms: p.platforms})
	missing := found.MissingBlobs()
	if err == nil && len(missing) == 0 && !isMirrored && p.Tag != "" { // without a tag pattern, attachments are covered themselves
		missing, err = c.listMissingAttachedBlobs(ctx, image.repo, found.Present(oci.PartManifest))
	}
	switch absent := found.MissingImages(); {
	case oci.IsManifestUnknown(err): // deleted meanwhile
	case err != nil:
		return fmt.Sprintf("a manifest of %s cannot be read", name)
	case len(found.Parts) == 0 && p.isExact():
		return fmt.Sprintf("%s has no image for %s", name, p.Platform)
	case len(absent) > 0 && needsPlatforms:
		return fmt.Sprintf("the mesh does not have the image for %s of %s: push it, or select other platforms with --platform",
			cmp.Or(oci.PlatformName(absent[0].Platform), absent[0].Digest.String()), name)
	case len(missing) > 0 && !isMirrored:
		return fmt.Sprintf("the mesh is missing the blob %s of %s: push it again; see flotilla broken", missing[0].Digest, name)
	}
	return ""
}

// listMissingAttachedBlobs returns the blobs that repo lacks of the attachments of subjects.
func (c *pinCheck) listMissingAttachedBlobs(ctx context.Context, repo string, subjects []digest.Digest) (missing []oci.Descriptor, err error) {
	err = mirror.WalkAttachments(subjects, func(subject digest.Digest) ([]digest.Digest, error) {
		attached, err := c.cfg.Catalog.Attachments(repo, subject)
		for _, d := range attached {
			found, failed := c.checkLinks(ctx, repo, d, oci.WalkFilter{})
			missing = append(missing, found.MissingBlobs()...)
			if !oci.IsManifestUnknown(failed) {
				err = cmp.Or(err, failed)
			}
		}
		return attached, err
	})
	return missing, err
}

func (c *pinCheck) checkLinks(ctx context.Context, repo string, root digest.Digest, filter oci.WalkFilter) (oci.Completeness, error) {
	return oci.Check(oci.Walk(ctx, root, c.cfg.newLoader(repo), filter), metadata.NewLinkLookup(c.cfg.Catalog, repo))
}
