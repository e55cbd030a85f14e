package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

func imagesCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "images [PATTERN]",
		Short: "List the images, with their newest tags",
		Long: `List the images that you may list: how many tags each has, and the tag that was
pushed last, with its size, platforms, time and account. PATTERN is a name, or a
pattern: * matches within a path component, ** any number of components. With :TAG or
@DIGEST after it, only that tag or image is shown.`,
		Example: `  flotilla images
  flotilla images 'team/**'`,
		Args: atMostOne("pattern"),
		RunE: func(c *cobra.Command, args []string) error {
			only, err := r.imageFilter(args)
			if err != nil {
				return err
			}
			all, err := r.client().Images(c.Context(), only.repo)
			if err != nil {
				return err
			}
			if only.said {
				if all.Images, err = r.narrow(c.Context(), all.Images, only); err != nil {
					return err
				}
			}
			if len(all.Images) == 0 && len(args) > 0 && !asJSON {
				return fmt.Errorf("no image matches %s", args[0])
			}
			return show(c, asJSON, all, printImages)
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	return c
}

// narrow keeps the images that have a tag or a digest, each with the newest such tag.
func (r *remote) narrow(ctx context.Context, all []admin.ImageSummary, only imageName) ([]admin.ImageSummary, error) {
	kept := []admin.ImageSummary{}
	for _, image := range all {
		list, err := r.tags(ctx, image.Repository)
		if err != nil {
			return nil, err
		}
		if n := slices.IndexFunc(list.Tags, only.matches); n >= 0 {
			image.Newest = &list.Tags[n]
			kept = append(kept, image)
		}
	}
	return kept, nil
}

// atMostOne is the rule of commands that act on one thing, or on all.
func atMostOne(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) > 1 {
			return usageError{fmt.Errorf("%s takes one %s at most, but got %d; quote a pattern", c.CommandPath(), what, len(args))}
		}
		return nil
	}
}

// since is a time as people read it in a table.
func since(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04")
}

// sizeOf is the size of an image, which is not known for a manifest that is too large.
func sizeOf(t admin.TagInfo) string {
	if t.Size == 0 {
		return "-"
	}
	return size(t.Size)
}

func printImages(out io.Writer, list admin.ImageList) error {
	if len(list.Images) == 0 {
		_, err := fmt.Fprintln(out, "no images")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "IMAGE\tTAGS\tNEWEST\tSIZE\tPLATFORMS\tPUSHED\tBY")
	for _, i := range list.Images {
		if i.Newest == nil {
			fmt.Fprintf(w, "%s\t0\t-\t-\t-\t-\t-\n", i.Repository)
			continue
		}
		t := *i.Newest
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\t%s\n", i.Repository, i.Tags, t.Tag, sizeOf(t), platforms(t), since(t.Set), cmp.Or(t.Account, "-"))
	}
	return w.Flush()
}

func platforms(t admin.TagInfo) string { return cmp.Or(strings.Join(t.Platforms, ","), "-") }

func tagsCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "tags IMAGE",
		Short: "List the tags of an image, newest first",
		Args:  oneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			i, err := r.shortImage(args[0])
			if err != nil {
				return err
			}
			all, err := r.tags(c.Context(), i.repo)
			if err != nil {
				return r.explain(c.Context(), err, i)
			}
			if i.said { // one of them, or those of a digest
				all.Tags = slices.DeleteFunc(all.Tags, func(t admin.TagInfo) bool { return !i.matches(t) })
			}
			if i.said && len(all.Tags) == 0 {
				return r.explain(c.Context(), errNoTag, i)
			}
			return show(c, asJSON, all, printTags)
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	return c
}

var errNoTag = &client.Error{StatusCode: http.StatusNotFound, Code: "MANIFEST_UNKNOWN", Message: "there is no such tag"}

func printTags(out io.Writer, list admin.TagList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TAG\tDIGEST\tSIZE\tPLATFORMS\tPUSHED\tBY")
	for _, t := range list.Tags {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", t.Tag, short(t.Digest), sizeOf(t), platforms(t), since(t.Set), cmp.Or(t.Account, "-"))
	}
	return w.Flush()
}

func historyCommand() *cobra.Command {
	var r remote
	var asJSON bool
	n := 0
	c := &cobra.Command{
		Use:   "history [IMAGE]",
		Short: "Show who set, moved or deleted which tag, and how to undo it",
		Long: `Show who set, moved or deleted which tag, newest first. IMAGE is a name with or
without a tag or digest, or a pattern such as 'team/**'. The mesh keeps the changes of
30 days, and at least the newest 5,000. For tags that were moved or removed, the command
prints the line that sets them back.`,
		Args: atMostOne("image"),
		RunE: func(c *cobra.Command, args []string) error {
			if n < 1 {
				return usageError{errors.New("--last must be 1 or more")}
			}
			only, err := r.imageFilter(args)
			if err != nil {
				return err
			}
			list, err := r.history(c.Context(), only, n)
			if err != nil {
				return err
			}
			return show(c, asJSON, list, printHistory)
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().IntVar(&n, "last", 50, "how many changes to show, 10000 at most")
	return c
}

// history returns the newest n changes. Nodes select by repository and tag; changes of a
// digest are picked from their pages here.
func (r *remote) history(ctx context.Context, only imageName, n int) (list admin.HistoryList, err error) {
	query := client.HistoryQuery{Repo: only.repo, Tag: only.ref.Tag, Limit: n}
	if only.ref.Digest == "" {
		return r.client().History(ctx, query)
	}
	query.Limit = 5000
	found := []admin.TagChange{}
	for more := true; more && len(found) <= n; {
		page, err := r.client().History(ctx, query)
		if err != nil {
			return list, err
		}
		for _, c := range page.Changes {
			if only.hasDigest(c.Digest) || only.hasDigest(c.Before) {
				found = append(found, c)
			}
			query.Before = c.Number
		}
		more = page.More && len(page.Changes) > 0
	}
	return admin.HistoryList{Changes: found[:min(n, len(found))], More: len(found) > n}, nil
}

func printHistory(out io.Writer, list admin.HistoryList) error {
	if len(list.Changes) == 0 {
		_, err := fmt.Fprintln(out, "no changes")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TIME\tBY\tCHANGE\tIMAGE\tBEFORE\tNOW")
	for _, c := range list.Changes {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", since(c.Time), cmp.Or(c.Account, "-"), c.Change, changed(c), short(c.Before), short(c.Digest))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if list.More {
		fmt.Fprintln(out, "there are older changes; --last shows more")
	}
	lines := undoLines(list.Changes)
	if len(lines) > 0 {
		fmt.Fprintln(out, "\nTo undo:")
	}
	for _, line := range lines {
		fmt.Fprintln(out, "  "+line)
	}
	return nil
}

// changed names what a change was about.
func changed(c admin.TagChange) string {
	if c.Change != admin.ChangeDeleted {
		return c.Repository + ":" + strings.Join(c.Tags, ",")
	}
	if c.Tagged == 0 {
		return c.Repository + " (no tags)"
	}
	name := c.Repository + ":" + strings.Join(c.Tags, ",")
	if more := c.Tagged - len(c.Tags); more > 0 {
		name += fmt.Sprintf(" and %d more", more)
	}
	return name
}

// undoLines returns the commands that set tags back to what they named before their last
// change, for the first few tags that were moved or removed.
func undoLines(changes []admin.TagChange) (lines []string) {
	const most = 5
	seen, deleted := map[string]bool{}, map[string]bool{}
	for _, c := range changes {
		if c.Change == admin.ChangeDeleted {
			deleted[c.Repository+"@"+c.Before.String()] = true
		}
		for _, tag := range c.Tags {
			name := c.Repository + ":" + tag
			before := c.Repository + "@" + c.Before.String()
			undoable := c.Change == admin.ChangeMoved || c.Change == admin.ChangeRemoved
			if undoable && !seen[name] && !deleted[before] && len(lines) < most {
				lines = append(lines, fmt.Sprintf("flotilla tag %s %s", before, tag))
			}
			seen[name] = true
		}
	}
	return lines
}

func tagCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "tag IMAGE TAG",
		Short: "Set a tag to an image that the repository holds",
		Long: `Set a tag to an image that the repository holds. IMAGE is NAME@DIGEST or NAME:TAG.
TAG may have the same NAME in front, as docker tag needs it.
This also undoes a push that overwrote a tag: flotilla history prints the line to use.`,
		Example: `  flotilla tag team/app:1.4 stable`,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) != 2 {
				return usageError{fmt.Errorf("%s needs two arguments: the image and the tag", c.CommandPath())}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			i, err := r.imageToChange(c.Context(), args[0])
			if err != nil {
				return err
			}
			set := taggedImage{Repository: i.repo}
			if set.Tag, err = r.newTag(c.Context(), i.repo, args[1]); err != nil {
				return err
			}
			if i, err = r.wholeDigest(c.Context(), i); err != nil {
				return err
			}
			if set.Digest, err = r.client().SetTag(c.Context(), i.repo, i.ref.String(), set.Tag); err != nil {
				return r.explain(c.Context(), err, i)
			}
			return show(c, asJSON, set, func(out io.Writer, set taggedImage) error {
				_, err := fmt.Fprintf(out, "%s:%s is now %s\n", set.Repository, set.Tag, set.Digest)
				return err
			})
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	return c
}

// newTag reads a tag, alone or after the name of its repository.
func (r *remote) newTag(ctx context.Context, repo, text string) (string, error) {
	if !strings.ContainsAny(text, ":/") {
		return text, nil
	}
	to, err := r.imageToChange(ctx, text)
	switch {
	case err != nil:
		return "", err
	case to.repo != repo:
		return "", usageError{fmt.Errorf("the tag must be in %s too; copy the image to %s with docker, crane or skopeo", repo, to.repo)}
	case !to.said || to.ref.Tag == "":
		return "", usageError{fmt.Errorf("say which tag to set, such as %s:latest", repo)}
	}
	return to.ref.Tag, nil
}

// taggedImage is what came of setting a tag.
type taggedImage struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag"`
	Digest     digest.Digest `json:"digest"`
}
