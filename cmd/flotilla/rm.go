package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/oci"
)

func rmCommand() *cobra.Command {
	var r remote
	var yes, asJSON bool
	c := &cobra.Command{
		Use:   "rm IMAGE...",
		Short: "Remove tags, or delete images with all their tags",
		Long: `Remove a tag (NAME:TAG), or delete an image with all its tags (NAME@DIGEST). The
command shows what would be removed, and asks for confirmation. After its last tag is
removed, an image can still be pulled by digest, and the tag can be restored unless it
is mirrored: see flotilla history. flotilla gc --keep-untagged sets how long such images
are kept.

Deleting an index also deletes the manifests of its platforms, unless they have a tag
or belong to another index. A manifest cannot be deleted while an index lists it.`,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				return usageError{fmt.Errorf("%s needs an image, as NAME:TAG or NAME@DIGEST", c.CommandPath())}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			all, err := r.planRemovals(c.Context(), args)
			if err != nil {
				return err
			}
			for _, one := range all {
				fmt.Fprintln(c.ErrOrStderr(), one.describe(yes))
			}
			if !yes {
				if err := confirmOnTerminal(c); err != nil {
					return err
				}
			}
			done, err := r.removeImages(c.Context(), all)
			return errors.Join(err, printResult(c, asJSON, done, printRemoved))
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return c
}

// removal is the plan for one argument of rm. Its exported fields are the JSON output.
type removal struct {
	Image     string          `json:"image"`
	Digest    digest.Digest   `json:"digest"`
	Tags      []string        `json:"tags"`                // tags that are removed
	Manifests []digest.Digest `json:"manifests,omitempty"` // child manifests that are deleted with an index, parents first

	image     imageName
	outline   admin.ImageOutline
	survivors int // tags that stay on the image, or child manifests that stay
}

// removalSet is the set of tags and manifests that the command removes.
type removalSet map[imageName]bool

func imageByTag(repo, tag string) imageName {
	return imageName{repo: repo, ref: oci.Reference{Tag: tag}}
}

func imageByDigest(repo string, d digest.Digest) imageName {
	return imageName{repo: repo, ref: oci.Reference{Digest: d}}
}

// checkNoParentIndex returns an error if an index that is not in the set lists the manifest.
func (g removalSet) checkNoParentIndex(repo string, o admin.ImageOutline) error {
	var names []string
	for _, index := range o.Indexes {
		if g[imageByDigest(repo, index.Digest)] {
			continue
		}
		tags := "no tags"
		if len(index.Tags) > 0 {
			tags = "tagged " + strings.Join(index.Tags, ", ")
		}
		names = append(names, fmt.Sprintf("%s@%s (%s)", repo, shortDigest(index.Digest), tags))
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s@%s is part of the index %s, which would break; delete the index instead", repo, shortDigest(o.Digest), strings.Join(names, " and of "))
}

// planRemovals resolves the arguments, without duplicates. It orders an index before its manifests,
// so a command that fails halfway leaves no broken image.
func (r *remote) planRemovals(ctx context.Context, args []string) (all []removal, err error) {
	var waiting []removal
	named, planned := removalSet{}, removalSet{}
	for _, arg := range args {
		one, err := r.resolveRemoval(ctx, arg)
		if err != nil {
			return nil, err
		}
		if !named[one.image] {
			named[one.image], waiting = true, append(waiting, one)
		}
	}
	waiting = slices.DeleteFunc(waiting, func(one removal) bool { // a tag is removed with its image anyway
		return one.image.ref.Tag != "" && named[imageByDigest(one.image.repo, one.Digest)]
	})
	for len(waiting) > 0 {
		next := slices.IndexFunc(waiting, func(one removal) bool {
			return one.image.ref.Tag != "" || planned.checkNoParentIndex(one.image.repo, one.outline) == nil
		})
		if next < 0 {
			return nil, planned.checkNoParentIndex(waiting[0].image.repo, waiting[0].outline)
		}
		one := waiting[next]
		planned[one.image] = true
		if one.image.ref.Tag == "" {
			if one.Manifests, err = r.findOrphanedManifests(ctx, one, named, planned); err != nil {
				return nil, err
			}
		}
		all, waiting = append(all, one), slices.Delete(waiting, next, next+1)
	}
	for n := range all {
		all[n].survivors = planned.countSurvivors(all[n])
	}
	return all, nil
}

// findOrphanedManifests returns the manifests that nothing needs once an index is deleted, and adds
// them to planned. It skips manifests in named, which have their own removal.
func (r *remote) findOrphanedManifests(ctx context.Context, index removal, named, planned removalSet) (orphans []digest.Digest, err error) {
	for queue := slices.Clone(index.outline.Children); len(queue) > 0; queue = queue[1:] {
		child := imageByDigest(index.image.repo, queue[0])
		if named[child] || planned[child] {
			continue
		}
		o, err := r.fetchOutline(ctx, child)
		if err != nil {
			return nil, err
		}
		if len(o.Tags) == 0 && planned.checkNoParentIndex(child.repo, o) == nil {
			planned[child], orphans, queue = true, append(orphans, o.Digest), append(queue, o.Children...)
		}
	}
	return orphans, nil
}

// countSurvivors returns how many other tags of an image, or child manifests of an index, are not in
// the set.
func (g removalSet) countSurvivors(one removal) (n int) {
	if one.image.ref.Tag == "" {
		for _, d := range one.outline.Children {
			if !g[imageByDigest(one.image.repo, d)] {
				n++
			}
		}
		return n
	}
	for _, tag := range one.outline.Tags {
		if !g[imageByTag(one.image.repo, tag)] {
			n++
		}
	}
	return n
}

// resolveRemoval resolves one NAME:TAG or NAME@DIGEST argument to the digest and tags that rm would
// remove. It fails if one of those tags is immutable.
func (r *remote) resolveRemoval(ctx context.Context, arg string) (removal, error) {
	i, err := r.parseImageToChange(ctx, arg)
	if err != nil {
		return removal{}, err
	}
	if !i.hasRef {
		return removal{}, usageError{fmt.Errorf("specify a tag of %s, such as %s:latest; flotilla tags %s lists them", i.repo, i.repo, i.repo)}
	}
	o, err := r.fetchOutline(ctx, i)
	if err != nil {
		return removal{}, r.explainMissingTag(ctx, err, i)
	}
	if i.tagWithDigest != "" && !slices.Contains(o.Tags, i.tagWithDigest) {
		return removal{}, fmt.Errorf("%s:%s is not %s; name either the tag or the digest", i.repo, i.tagWithDigest, shortDigest(o.Digest))
	}
	one := removal{Image: arg, Digest: o.Digest, Tags: append([]string{}, o.Tags...), image: imageByDigest(i.repo, o.Digest), outline: o}
	if i.ref.Tag != "" {
		one.image, one.Tags = imageByTag(i.repo, i.ref.Tag), []string{i.ref.Tag}
	}
	for _, tag := range one.Tags {
		if slices.Contains(o.Immutable, tag) {
			return removal{}, fmt.Errorf("%s: tag %s is immutable; no changes made", arg, tag)
		}
	}
	return one, nil
}

// describe says what the removal would do, or will do if it is confirmed.
func (one removal) describe(confirmed bool) string {
	would := "would"
	if confirmed {
		would = "will"
	}
	bytes := ""
	if one.outline.Size > 0 {
		bytes = " (" + formatSize(one.outline.Size) + ")"
	}
	switch {
	case one.image.ref.Tag == "":
	case one.outline.Final:
		return fmt.Sprintf("The tag %s %s be removed. It is mirrored, and cannot be put back: it returns only if the upstream still has it.", one.image, would)
	case one.survivors > 0:
		return fmt.Sprintf("The tag %s %s be removed. Its image keeps %s.", one.image, would, pluralize(one.survivors, "other tag"))
	case len(one.outline.Indexes) > 0:
		return fmt.Sprintf("The tag %s %s be removed. Its image stays part of an index.", one.image, would)
	default:
		return fmt.Sprintf("The tag %s %s be removed. Its image%s then has no tag; to delete it too: flotilla rm %s@%s", one.image, would, bytes, one.image.repo, one.Digest)
	}
	text := fmt.Sprintf("%s%s %s be deleted. It has no tags.", one.image, bytes, would)
	if len(one.Tags) > 0 {
		text = fmt.Sprintf("%s%s %s be deleted, with %s: %s", one.image, bytes, would, pluralize(len(one.Tags), "tag"), strings.Join(one.Tags, ", "))
	}
	if len(one.Manifests) > 0 {
		text += fmt.Sprintf("\n  %s that only this index needs %s be deleted too.", pluralize(len(one.Manifests), "manifest"), would)
	}
	if one.survivors > 0 {
		text += fmt.Sprintf("\n  %s with a tag or in another index %s stay.", pluralize(one.survivors, "manifest"), would)
	}
	return text
}

// removeImages carries out the plan. It stops at the first error, and returns what was removed until
// then.
func (r *remote) removeImages(ctx context.Context, all []removal) ([]removal, error) {
	done := []removal{}
	for _, one := range all {
		if err := r.removeImage(ctx, one.image); err != nil {
			return done, fmt.Errorf("%s: %w", one.Image, err)
		}
		var err error
		one.Manifests, err = r.removeOrphanedManifests(ctx, one.image.repo, one.Manifests)
		if done = append(done, one); err != nil {
			return done, err
		}
	}
	return done, nil
}

// removeOrphanedManifests deletes the child manifests of a deleted index. It checks each again,
// because a push may have started to use it while the prompt was shown.
func (r *remote) removeOrphanedManifests(ctx context.Context, repo string, all []digest.Digest) (done []digest.Digest, err error) {
	for n, d := range all {
		o, err := r.fetchOutline(ctx, imageByDigest(repo, d))
		if len(o.Tags) > 0 || len(o.Indexes) > 0 {
			continue
		}
		if err == nil {
			err = r.removeImage(ctx, imageByDigest(repo, d))
		}
		if err != nil && client.StatusCode(err) != http.StatusNotFound {
			var rest []string
			for _, d := range all[n:] {
				rest = append(rest, repo+"@"+shortDigest(d))
			}
			return done, fmt.Errorf("%w; to delete the rest of the index: flotilla rm %s", err, strings.Join(rest, " "))
		}
		done = append(done, d)
	}
	return done, nil
}

func (r *remote) removeImage(ctx context.Context, i imageName) error {
	return r.client().DeleteManifest(ctx, i.repo, i.ref.String())
}

func printRemoved(out io.Writer, done []removal) error {
	for _, one := range done {
		with := ""
		if len(one.Manifests) > 0 {
			with = ", with " + pluralize(len(one.Manifests), "manifest")
		}
		if _, err := fmt.Fprintf(out, "%s was removed%s\n", one.Image, with); err != nil {
			return err
		}
	}
	return nil
}

// confirmOnTerminal prompts for a yes. Without a terminal it returns errNotConfirmed.
func confirmOnTerminal(c *cobra.Command) error {
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return errNotConfirmed
	}
	fmt.Fprint(c.ErrOrStderr(), "Proceed? [y/N] ")
	line, _ := bufio.NewReader(io.LimitReader(os.Stdin, 100)).ReadString('\n')
	if answer := strings.ToLower(strings.TrimSpace(line)); answer != "y" && answer != "yes" {
		return errors.New("no changes made")
	}
	return nil
}
