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
		Long: `Remove a tag (NAME:TAG), or delete an image with all tags on it (NAME@DIGEST). The
command says what would go, and asks first. An image whose last tag is removed can
still be pulled by its digest, and the tag set back: see flotilla history. How long
such images are kept is set with flotilla gc --keep-untagged.

An index is deleted with the manifests of its platforms, unless they have a tag or are
in another index. A manifest is not deleted while an index needs it.`,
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
				fmt.Fprintln(c.ErrOrStderr(), one.tell(yes))
			}
			if !yes {
				if err := confirm(c); err != nil {
					return err
				}
			}
			done, err := r.removeImages(c.Context(), all)
			return errors.Join(err, show(c, asJSON, done, printRemoved))
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().BoolVar(&yes, "yes", false, "do not ask")
	return c
}

// removal is one argument of rm, and what goes with it.
type removal struct {
	Image     string          `json:"image"`
	Digest    digest.Digest   `json:"digest"`
	Tags      []string        `json:"tags"`                // that go
	Manifests []digest.Digest `json:"manifests,omitempty"` // that go with an index, each after those that name it

	image   imageName
	outline admin.ImageOutline
	left    int // tags that stay on the image, or manifests that stay of an index
}

// going is the set of tags and manifests that a command removes.
type going map[imageName]bool

func byTag(repo, tag string) imageName { return imageName{repo: repo, ref: oci.Reference{Tag: tag}} }

func byDigest(repo string, d digest.Digest) imageName {
	return imageName{repo: repo, ref: oci.Reference{Digest: d}}
}

// needs returns an error that names the indexes which stay and list a manifest.
func (g going) needs(repo string, o admin.ImageOutline) error {
	var names []string
	for _, index := range o.Indexes {
		if g[byDigest(repo, index.Digest)] {
			continue
		}
		tags := "no tags"
		if len(index.Tags) > 0 {
			tags = "tagged " + strings.Join(index.Tags, ", ")
		}
		names = append(names, fmt.Sprintf("%s@%s (%s)", repo, short(index.Digest), tags))
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s@%s is part of the index %s, which would break; delete the index instead", repo, short(o.Digest), strings.Join(names, " and of "))
}

// planRemovals finds all that goes, each thing once, and an index before its manifests:
// a command that fails halfway leaves no broken image.
func (r *remote) planRemovals(ctx context.Context, args []string) (all []removal, err error) {
	var waiting []removal
	named, gone := going{}, going{}
	for _, arg := range args {
		one, err := r.removal(ctx, arg)
		if err != nil {
			return nil, err
		}
		if !named[one.image] {
			named[one.image], waiting = true, append(waiting, one)
		}
	}
	waiting = slices.DeleteFunc(waiting, func(one removal) bool { // a tag that goes with its image
		return one.image.ref.Tag != "" && named[byDigest(one.image.repo, one.Digest)]
	})
	for len(waiting) > 0 {
		next := slices.IndexFunc(waiting, func(one removal) bool {
			return one.image.ref.Tag != "" || gone.needs(one.image.repo, one.outline) == nil
		})
		if next < 0 {
			return nil, gone.needs(waiting[0].image.repo, waiting[0].outline)
		}
		one := waiting[next]
		gone[one.image] = true
		if one.image.ref.Tag == "" {
			if one.Manifests, err = r.onlyOf(ctx, one, named, gone); err != nil {
				return nil, err
			}
		}
		all, waiting = append(all, one), slices.Delete(waiting, next, next+1)
	}
	for n := range all {
		all[n].left = gone.leftOf(all[n])
	}
	return all, nil
}

// onlyOf returns the manifests that nothing needs without an index, and adds them to gone.
// Those that are named have a removal of their own.
func (r *remote) onlyOf(ctx context.Context, index removal, named, gone going) (only []digest.Digest, err error) {
	for queue := slices.Clone(index.outline.Children); len(queue) > 0; queue = queue[1:] {
		child := byDigest(index.image.repo, queue[0])
		if named[child] || gone[child] {
			continue
		}
		o, err := r.outline(ctx, child)
		if err != nil {
			return nil, err
		}
		if len(o.Tags) == 0 && gone.needs(child.repo, o) == nil {
			gone[child], only, queue = true, append(only, o.Digest), append(queue, o.Children...)
		}
	}
	return only, nil
}

// leftOf counts for removal.left.
func (g going) leftOf(one removal) (n int) {
	if one.image.ref.Tag == "" {
		for _, d := range one.outline.Children {
			if !g[byDigest(one.image.repo, d)] {
				n++
			}
		}
		return n
	}
	for _, tag := range one.outline.Tags {
		if !g[byTag(one.image.repo, tag)] {
			n++
		}
	}
	return n
}

// removal looks up one argument.
func (r *remote) removal(ctx context.Context, arg string) (removal, error) {
	i, err := r.imageToChange(ctx, arg)
	if err != nil {
		return removal{}, err
	}
	if !i.said {
		return removal{}, usageError{fmt.Errorf("say which tag of %s, such as %s:latest; flotilla tags %s lists them", i.repo, i.repo, i.repo)}
	}
	o, err := r.outline(ctx, i)
	if err != nil {
		return removal{}, r.explain(ctx, err, i)
	}
	if i.beside != "" && !slices.Contains(o.Tags, i.beside) {
		return removal{}, fmt.Errorf("%s:%s is not %s; name either the tag or the digest", i.repo, i.beside, short(o.Digest))
	}
	one := removal{Image: arg, Digest: o.Digest, Tags: append([]string{}, o.Tags...), image: byDigest(i.repo, o.Digest), outline: o}
	if i.ref.Tag != "" {
		one.image, one.Tags = byTag(i.repo, i.ref.Tag), []string{i.ref.Tag}
	}
	for _, tag := range one.Tags {
		if slices.Contains(o.Immutable, tag) {
			return removal{}, fmt.Errorf("%s: tag %s is immutable; no changes made", arg, tag)
		}
	}
	return one, nil
}

// tell says what would go, or what will where that is decided.
func (one removal) tell(decided bool) string {
	would := "would"
	if decided {
		would = "will"
	}
	bytes := ""
	if one.outline.Size > 0 {
		bytes = " (" + size(one.outline.Size) + ")"
	}
	switch {
	case one.image.ref.Tag == "":
	case one.left > 0:
		return fmt.Sprintf("The tag %s %s be removed. Its image keeps %s.", one.image, would, count(one.left, "other tag"))
	case len(one.outline.Indexes) > 0:
		return fmt.Sprintf("The tag %s %s be removed. Its image stays part of an index.", one.image, would)
	default:
		return fmt.Sprintf("The tag %s %s be removed. Its image%s then has no tag; to delete it too: flotilla rm %s@%s", one.image, would, bytes, one.image.repo, one.Digest)
	}
	text := fmt.Sprintf("%s%s %s be deleted. It has no tags.", one.image, bytes, would)
	if len(one.Tags) > 0 {
		text = fmt.Sprintf("%s%s %s be deleted, with %s: %s", one.image, bytes, would, count(len(one.Tags), "tag"), strings.Join(one.Tags, ", "))
	}
	if len(one.Manifests) > 0 {
		text += fmt.Sprintf("\n  %s that only this index needs %s be deleted too.", count(len(one.Manifests), "manifest"), would)
	}
	if one.left > 0 {
		text += fmt.Sprintf("\n  %s with a tag or in another index %s stay.", count(one.left, "manifest"), would)
	}
	return text
}

// removeImages stops at the first error, and returns what was removed until then.
func (r *remote) removeImages(ctx context.Context, all []removal) ([]removal, error) {
	done := []removal{}
	for _, one := range all {
		if err := r.removeImage(ctx, one.image); err != nil {
			return done, fmt.Errorf("%s: %w", one.Image, err)
		}
		var err error
		one.Manifests, err = r.removeUnneeded(ctx, one.image.repo, one.Manifests)
		if done = append(done, one); err != nil {
			return done, err
		}
	}
	return done, nil
}

// removeUnneeded deletes the manifests of a deleted index. It looks at each again, since
// a push may have come to need it while the user read the question.
func (r *remote) removeUnneeded(ctx context.Context, repo string, all []digest.Digest) (done []digest.Digest, err error) {
	for n, d := range all {
		o, err := r.outline(ctx, byDigest(repo, d))
		if len(o.Tags) > 0 || len(o.Indexes) > 0 {
			continue
		}
		if err == nil {
			err = r.removeImage(ctx, byDigest(repo, d))
		}
		if err != nil && client.StatusCode(err) != http.StatusNotFound {
			var rest []string
			for _, d := range all[n:] {
				rest = append(rest, repo+"@"+short(d))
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
			with = ", with " + count(len(one.Manifests), "manifest")
		}
		if _, err := fmt.Fprintf(out, "%s was removed%s\n", one.Image, with); err != nil {
			return err
		}
	}
	return nil
}

// confirm asks on a terminal. Elsewhere nothing is done without --yes.
func confirm(c *cobra.Command) error {
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return errNotSaid
	}
	fmt.Fprint(c.ErrOrStderr(), "Proceed? [y/N] ")
	line, _ := bufio.NewReader(io.LimitReader(os.Stdin, 100)).ReadString('\n')
	if answer := strings.ToLower(strings.TrimSpace(line)); answer != "y" && answer != "yes" {
		return errors.New("no changes made")
	}
	return nil
}
