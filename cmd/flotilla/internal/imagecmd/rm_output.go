package imagecmd

import (
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// printPreview describes the removals on standard error. The text says "will" if isConfirmed is set, and
// "would" otherwise.
func printPreview(c *cobra.Command, all []removal, preview admin.Deletion, isConfirmed bool) {
	would := "would"
	if isConfirmed {
		would = "will"
	}
	for _, one := range all {
		switch {
		case one.image.Ref.Tag != "":
			fmt.Fprintln(c.ErrOrStderr(), one.describeTag(c, would))
		case one.target.Tag != "":
			fmt.Fprintln(c.ErrOrStderr(), one.describePattern(c, would))
		default:
			fmt.Fprintln(c.ErrOrStderr(), one.describeImages(would)+one.describeSideEffects(would)+one.describeSpared(c, would))
		}
	}
	for _, line := range preview.InUse {
		fmt.Fprintln(c.ErrOrStderr(), "  In use: "+line)
	}
	frame.PrintSiteLosses(c.ErrOrStderr(), preview.SiteLosses, isConfirmed)
	if preview.UndoFor != "" && slices.ContainsFunc(all, func(one removal) bool { return one.result.Images > 0 && !one.result.Final }) {
		fmt.Fprintf(c.ErrOrStderr(), "  flotilla undelete can restore deleted images for %s.\n", preview.UndoFor)
	}
}

func (one removal) changesSomething() bool { return !one.target.Untagged || one.result.Images > 0 }

// formatSizeSuffix returns " (SIZE)", or nothing for an unknown size.
func formatSizeSuffix(bytes int64) string {
	if bytes <= 0 {
		return ""
	}
	return " (" + cli.FormatSize(bytes) + ")"
}

func (one removal) describeTag(c *cobra.Command, would string) string {
	text := fmt.Sprintf("The tag %s %s be removed. ", one.image, would)
	switch {
	case one.result.Final:
		return text + "It is mirrored, and cannot be restored: it returns only if the upstream still has it."
	case one.result.KeptTags > 0:
		return text + fmt.Sprintf("Its image keeps %s.", cli.Pluralize(one.result.KeptTags, "other tag"))
	case len(one.outline.Indexes) > 0:
		return text + "Its image stays part of an index."
	}
	text += fmt.Sprintf("Its image%s then has no tag; ", formatSizeSuffix(one.outline.Size))
	image := one.image.Repo + "@" + one.Digest.String()
	if one.result.HasEarlierReleases {
		return text + "to see whether a rollback needs it: " + cli.FormatCommand(c, "inspect "+image)
	}
	return text + "to delete it too: " + cli.FormatCommand(c, "rm "+image)
}

func (one removal) describePattern(c *cobra.Command, would string) string {
	result := one.result
	text := fmt.Sprintf("%s of %s %s be removed: %s", cli.Pluralize(result.TagCount, "tag"), result.Repository, would, cli.ListFirstNames(one.Tags, result.TagCount))
	if result.Final {
		text += "\n  They are mirrored, and cannot be restored: they return only if the upstream still has them."
	}
	return text + "\n  The images stay; to delete those that then have no tag: " + cli.FormatCommand(c, "rm --untagged "+result.Repository)
}

func (one removal) describeImages(would string) string {
	result := one.result
	tags := one.describeImageTags()
	switch {
	case one.target.All && result.Images == 0:
		return fmt.Sprintf("The repository %s, which has no images, %s be deleted%s", result.Repository, would, tags)
	case one.target.All:
		return fmt.Sprintf("The repository %s and its %s%s %s be deleted%s", result.Repository, cli.Pluralize(result.Images, "image"), formatSizeSuffix(result.Bytes), would, tags)
	case !one.changesSomething():
		return fmt.Sprintf("%s has no untagged images to delete.", result.Repository)
	case one.target.Untagged:
		var digests []string
		for _, d := range one.Manifests[:min(len(one.Manifests), result.Images)] {
			digests = append(digests, cli.ShortDigest(d))
		}
		return fmt.Sprintf("%s of %s%s %s be deleted: %s", cli.Pluralize(result.Images, "untagged image"), result.Repository, formatSizeSuffix(result.Bytes), would, cli.ListFirstNames(digests, result.Images))
	case tags == "":
		tags = ". It has no tags."
	}
	return fmt.Sprintf("%s%s %s be deleted%s", one.image, formatSizeSuffix(one.outline.Size), would, tags)
}

// describeImageTags returns a phrase such as ", with 1 tag: v1", or "". It omits the tags of attachments, because
// describeSideEffects counts attachments separately. Those tags are included if the image is itself such an
// attachment, or if the node's list of tags is truncated.
func (one removal) describeImageTags() string {
	tags, total := one.Tags, one.result.TagCount
	if len(tags) == total {
		hasOwnTag := slices.ContainsFunc(tags, func(tag string) bool { return oci.AttachedTo(tag) == "" })
		tags = slices.DeleteFunc(slices.Clone(tags), func(tag string) bool {
			subject := oci.AttachedTo(tag)
			return subject != "" && (hasOwnTag || subject == one.Digest || slices.Contains(one.Manifests, subject))
		})
		total = len(tags)
	}
	if total == 0 {
		return ""
	}
	return fmt.Sprintf(", with %s: %s", cli.Pluralize(total, "tag"), cli.ListFirstNames(tags, total))
}

// describeSideEffects returns lines that say which manifests and attachments are deleted along with the
// images, and what is kept.
func (one removal) describeSideEffects(would string) (text string) {
	result := one.result
	owner := "only these images need"
	stays := " %s stay, because of --older-than."
	if one.image.HasRef {
		owner = "only this index needs"
	}
	if one.target.OlderThan == "" {
		stays = " %s stay: pushed by digest in the last hour, so a push may be running. --older-than 0 includes such images."
	}
	if kept := result.EarlierReleases.Describe(); kept != "" {
		text += fmt.Sprintf("\n  %s.\n  No rollback or recall %s be able to return to them.", kept, would)
	}
	if result.Platforms > 0 {
		text += fmt.Sprintf("\n  %s that %s %s be deleted too.", cli.Pluralize(result.Platforms, "manifest"), owner, would)
	}
	if result.Attachments > 0 {
		text += fmt.Sprintf("\n  %s, such as signatures and SBOMs, %s be deleted too.", cli.Pluralize(result.Attachments, "attachment"), would)
	}
	if result.KeptManifests > 0 {
		text += fmt.Sprintf("\n  %s with a tag or in another index %s stay.", cli.Pluralize(result.KeptManifests, "manifest"), would)
	}
	if result.Final {
		text += "\n  The repository is mirrored: its images cannot be restored, and return only if the upstream still has them."
	}
	if result.KeptRecent > 0 {
		text += "\n  " + cli.Pluralize(result.KeptRecent, "untagged image") + fmt.Sprintf(stays, would)
	}
	return text
}

// describeSpared returns lines that name the untagged images that stay because something needs them.
func (one removal) describeSpared(c *cobra.Command, would string) string {
	const maxNamed = 20
	if one.SparedCount == 0 {
		return ""
	}

	repo := one.result.Repository
	text := fmt.Sprintf("\n  %s %s stay, unless deleted by digest:", cli.Pluralize(one.SparedCount, "untagged image"), would)
	named := one.Spared[:min(len(one.Spared), maxNamed)]
	for _, image := range named {
		text += fmt.Sprintf("\n    %s@%s: %s", repo, cli.ShortDigest(image.Digest), image.Reason)
	}
	if more := one.SparedCount - len(named); more > 0 {
		text += fmt.Sprintf("\n    and %d more; see %s", more, cli.FormatCommand(c, "space --untagged "+repo))
	}
	if one.result.HasEarlierReleases {
		text += "\n  To keep fewer earlier releases: " + cli.FormatCommand(c, "settings set keep-releases NUMBER")
	}
	return text
}

func printRemoved(out io.Writer, done []removal) error {
	for _, one := range done {
		text := one.Image + " was removed"
		switch {
		case !one.changesSomething():
			continue
		case one.target.Untagged:
			text = fmt.Sprintf("%s: deleted %s", one.Image, cli.Pluralize(one.result.Images, "untagged image"))
		case one.result.StaysListed:
			text = one.Image + " was emptied, and stays listed until its blobs expire"
		case one.target.All:
			text = one.Image + " was deleted"
		case !one.image.HasRef:
			text = fmt.Sprintf("%s: removed %s", one.Image, cli.Pluralize(one.result.TagCount, "tag"))
		case len(one.Manifests) > 0:
			text += ", with " + cli.Pluralize(len(one.Manifests), "manifest")
		}
		if n := one.EarlierReleases.Images; n > 0 {
			text += fmt.Sprintf("; no rollback can return to %s of earlier releases any more", cli.Pluralize(n, "image"))
		}
		if _, err := fmt.Fprintln(out, text); err != nil {
			return err
		}
	}
	return nil
}
