package prefetch

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// pinnedImage is an image that the pin with this index covers.
type pinnedImage struct {
	pinIndex int
	repo     string
	digest   digest.Digest
}

// blockedTags describes the tagged images of one pin that are blocked.
type blockedTags struct {
	count int
	first string // REPO:TAG or REPO@DIGEST
}

// describe returns a line for the pin's status, or "" if nothing is blocked.
func (b blockedTags) describe() string {
	switch b.count {
	case 0:
		return ""
	case 1:
		return b.first + " is blocked"
	}
	return fmt.Sprintf("%s is blocked, like %d more of its images", b.first, b.count-1)
}

// excludeBlockedImages takes the blocked images out of the counts, so that a pin is complete with its other images. The
// zone keeps their layers, and so serves them as soon as the block is lifted. It must run after countImages.
func (c *pinCheck) excludeBlockedImages(context.Context) error {
	if c.cfg.LoadBlocks == nil {
		return nil
	}
	blocks, err := c.cfg.LoadBlocks()
	if err != nil {
		return err
	}
	return c.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		blocked, err := blocks.FindImages(view)
		for _, image := range c.covered {
			for _, i := range image.candidates {
				if blocked.HasSelected(view, image.repo, image.digest, oci.WalkFilter{Platforms: c.pins[i].platforms}) {
					c.excludeImage(i, image)
				}
			}
		}
		return err
	})
}

func (c *pinCheck) excludeImage(pinIndex int, image coveredImage) {
	c.blockedImages[pinnedImage{pinIndex, image.repo, image.digest}] = true
	at := slices.IndexFunc(image.tags, c.pins[pinIndex].followsTag)
	if at < 0 {
		return
	}
	name := image.repo + ":" + image.tags[at]
	if isDigest(image.tags[at]) {
		name = image.repo + "@" + image.tags[at]
	}
	before := c.blockedTags[pinIndex]
	c.blockedTags[pinIndex] = blockedTags{count: before.count + 1, first: cmp.Or(before.first, name)}
	c.status[pinIndex].Images--
	if c.status[pinIndex].Images == 0 { // like a pin that matches nothing
		c.lackingParts[pinIndex] = c.blockedTags[pinIndex].describe() + ", and no other tag matches"
	}
}

func (c *pinCheck) isBlocked(pinIndex int, repo string, d digest.Digest) bool {
	return c.blockedImages[pinnedImage{pinIndex, repo, d}]
}
