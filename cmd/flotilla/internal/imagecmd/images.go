package imagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ImagesCommand builds the command "images".
func ImagesCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var order listOrder
	c := &cobra.Command{
		Use:   "images [PATTERN]",
		Short: "List the repositories, each with its newest tag",
		Long: `List the repositories that you have permission to list. Each row shows the number of
tags, and the most recently pushed tag with its size, platforms, kind, time and account,
and whether a signature is attached. Signatures are not verified, and their tags are
not counted.
PATTERN is a name or a pattern: * matches within a path component, ** matches any
number of components. Append :TAG or @DIGEST to show only that tag or image.`,
		Example: `  flotilla images
  flotilla images 'team/**' --sort pushed`,
		Args: cli.AtMostOneArgument("pattern"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := order.check(); err != nil {
				return err
			}
			filter, err := frame.ParseImageFilter(c.Context(), &r, args, frame.ToRead)
			if err != nil {
				return err
			}
			all, err := r.Client().Images(c.Context(), filter.Repo)
			if err != nil {
				return err
			}
			if filter.HasRef {
				if all.Images, err = filterImagesByRef(c.Context(), &r, all.Images, filter); err != nil {
					return err
				}
			}
			var noMatch error
			if len(all.Images) == 0 && len(args) > 0 {
				noMatch = fmt.Errorf("no image matches %s among those that you may list", args[0])
			}
			if noMatch != nil && asJSON { // released scripts test the empty list, and expect success
				cli.Warnf(c, "%v", noMatch)
				noMatch = nil
			}
			applyOrder(order, all.Images, inspect.SortRepositories)
			return cli.PrintMatches(c, asJSON, all, printImages, noMatch)
		},
	}
	order.addFlags(c, inspect.ByName, inspect.ByPushed, inspect.BySize, inspect.ByTags)
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// filterImagesByRef keeps the repositories that have the filter's tag or digest, and sets Newest to
// the newest matching tag.
func filterImagesByRef(ctx context.Context, r *cli.Remote, all []admin.ImageSummary, filter frame.ImageName) ([]admin.ImageSummary, error) {
	kept := []admin.ImageSummary{}
	for _, image := range all {
		list, err := frame.FetchTagsNewestFirst(ctx, r, image.Repository)
		if err != nil {
			return nil, err
		}
		if n := slices.IndexFunc(list.Tags, filter.MatchesTag); n >= 0 {
			image.Newest = &list.Tags[n]
			kept = append(kept, image)
		}
	}
	return kept, nil
}

// formatDay formats the day of t in UTC, by which the mesh counts, or returns "-" for the zero time.
func formatDay(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format(time.DateOnly)
}

// formatImageSize formats the size of a tag's image. It returns "-" if the size is unknown because the
// manifest is too large.
func formatImageSize(t admin.TagInfo) string {
	if t.Size == 0 {
		return "-"
	}
	if t.Uncached {
		return cli.FormatSize(t.Size) + "(uncached)" // without a space, because scripts split tables into columns
	}
	return cli.FormatSize(t.Size)
}

func printImages(out io.Writer, list admin.ImageList) error {
	if len(list.Images) == 0 {
		_, err := fmt.Fprintln(out, "no images that you may list")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "IMAGE\tTAGS\tNEWEST\tSIZE\tPLATFORMS\tKIND\tSIGNATURE\tPUSHED\tBY")
	for _, i := range list.Images {
		if i.Newest == nil || i.Tags == i.AttachmentTags {
			fmt.Fprintf(w, "%s\t0\t-\t-\t-\t-\t-\t-\t-\n", i.Repository)
			continue
		}
		t := *i.Newest
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\n", i.Repository, i.Tags-i.AttachmentTags, t.Tag, formatImageSize(t), formatPlatforms(t),
			formatKindAndSignature(t), cli.FormatLocalTime(t.Set), cmp.Or(t.Account, "-"))
	}
	return w.Flush()
}

func formatPlatforms(t admin.TagInfo) string {
	return cmp.Or(strings.Join(t.DescribePlatforms(), ","), "-")
}

// formatKindAndSignature returns the table cells for KIND and SIGNATURE. The second cell says only
// "attached", because the signature has not been verified.
func formatKindAndSignature(t admin.TagInfo) string {
	kind := cmp.Or(t.Kind, "-")
	if t.Blocked {
		kind += ",BLOCKED"
	}
	if t.Signed {
		return kind + "\tattached"
	}
	return kind + "\t-"
}

// listOrder holds the flags --sort and --reverse.
type listOrder struct {
	by        string
	isReverse bool
	allowed   []string
}

// addFlags adds the flags. The first of the allowed orders is the default.
func (o *listOrder) addFlags(c *cobra.Command, allowed ...string) {
	o.allowed = allowed
	c.Flags().StringVar(&o.by, "sort", allowed[0], "order of the list: "+strings.Join(allowed, ", "))
	_ = c.Flags().SetAnnotation("sort", frame.ValuesAnnotation, allowed) // fails only for an unknown flag
	c.Flags().BoolVar(&o.isReverse, "reverse", false, "reverse the order")
}

func (o *listOrder) check() error {
	if !slices.Contains(o.allowed, o.by) {
		return cli.NewUsageError(fmt.Errorf("--sort must be one of %s, not %q", strings.Join(o.allowed, ", "), o.by))
	}
	return nil
}

func applyOrder[T any](o listOrder, rows []T, sort func([]T, string)) {
	sort(rows, o.by)
	if o.isReverse {
		slices.Reverse(rows)
	}
}

// HistoryCommand builds the command "history".
func HistoryCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	n := 0
	c := &cobra.Command{
		Use:   "history [IMAGE]",
		Short: "Show who set, moved or deleted which tag, and how to undo it",
		Long: `Show who set, moved or deleted which tag, newest first. IMAGE is a name with or
without a tag or digest, or a pattern such as 'team/**'. The mesh keeps the last 30 days
of changes, and at least the newest 5,000. For tags that were moved or removed, and for
deleted images, the command prints the commands that restore them, unless they are mirrored.
Tags that were moved atomically get one command. For the tags of a --together pin, a command is
printed only for the last release; flotilla rollback goes further back.

BY is the account; "operator" means a command that used the mesh's secret.`,
		Args: cli.AtMostOneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			if n < 1 {
				return cli.NewUsageError(errors.New("--limit or --last must be 1 or more"))
			}
			filter, err := frame.ParseImageFilter(c.Context(), &r, args, frame.ToRead)
			if err != nil {
				return err
			}
			list, err := fetchHistory(c.Context(), &r, filter, n)
			if err != nil {
				return err
			}
			isUnmatched := len(list.Changes) == 0 && frame.WarnIfUnmatched(c, &r, filter)
			if isUnmatched && !asJSON {
				return nil
			}
			if err := cli.PrintResult(c, asJSON, list, printHistory); err != nil || asJSON {
				return err
			}
			advice := collectUndoAdvice(list.Changes, func(number uint64) (admin.RollbackPlan, error) {
				return r.Client().PreviewRollback(c.Context(), admin.RollbackRequest{Change: number})
			})
			cli.PrintWarnings(c, advice.warnings)
			return advice.print(c)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().IntVar(&n, "limit", 50, "number of changes to show, at most 10000")
	cli.AddFlagAlias(c.Flags(), "last", "limit")
	return c
}

// fetchHistory returns the newest n changes that match the filter. Nodes filter by repository and
// tag only, so a digest is matched here, page by page.
func fetchHistory(ctx context.Context, r *cli.Remote, filter frame.ImageName, n int) (list admin.HistoryList, err error) {
	query := client.HistoryQuery{Repo: filter.Repo, Tag: filter.Ref.Tag, Limit: n}
	if filter.Ref.Digest == "" {
		return r.Client().History(ctx, query)
	}
	query.Limit = 5000
	found := []admin.TagChange{}
	for more := true; more && len(found) <= n; {
		page, err := r.Client().History(ctx, query)
		if err != nil {
			return list, err
		}
		for _, c := range page.Changes {
			if filter.MatchesDigest(c.Digest) || filter.MatchesDigest(c.Before) {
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
		_, err := fmt.Fprintln(out, "no changes in the repositories that you may list")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TIME\tBY\tCHANGE\tIMAGE\tBEFORE\tNOW")
	for _, c := range list.Changes {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", cli.FormatLocalTime(c.Time), cmp.Or(c.Account, "-"), c.Change, formatChangedImage(c), cli.ShortDigest(c.Before), cli.ShortDigest(c.Digest))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if list.More {
		fmt.Fprintln(out, "there are older changes; --limit shows more")
	}
	return nil
}

// formatChangedImage returns the repository and tags that a change affected. It shortens the digest in the
// tag of an attachment, which would widen the table.
func formatChangedImage(c admin.TagChange) string {
	if c.Change == admin.ChangeBlobDeleted {
		return c.Repository
	}
	if c.Change == admin.ChangeDeleted && c.Tagged == 0 {
		return c.Repository + " (no tags)"
	}
	name := c.Repository + ":" + digestInTag.ReplaceAllString(strings.Join(c.Tags, ","), "${1}*")
	if more := c.Tagged - len(c.Tags); c.Change == admin.ChangeDeleted && more > 0 {
		name += fmt.Sprintf(" and %d more", more)
	}
	return name
}

var digestInTag = regexp.MustCompile(`(sha(?:256|512)-[0-9a-f]{12})[0-9a-f]{52}`)

// TagCommand builds the command "tag".
func TagCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "tag IMAGE... TAG",
		Short: "Point a tag at an image, or promote the image to another repository",
		Long: `Point a tag at an image. IMAGE is NAME@DIGEST or NAME:TAG. TAG may also be written as
NAME:TAG, as with docker tag. If that names another repository, the image is copied there
in one step, with its platforms, signatures, SBOMs and attestations.

Several images, each of another repository, get the tag in one step: all or none.
That records a release, which flotilla releases lists and flotilla rollback undoes.

To undo a push that overwrote a tag, run the command that flotilla history prints.`,
		Example: `  flotilla tag team/app:1.4 stable
  flotilla tag staging/app:1.4 prod/app:1.4
  flotilla tag pos/till:2.0 pos/printer:1.7 stable`,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) < 2 {
				return cli.NewUsageError(fmt.Errorf("%s needs two arguments: the image and the tag", c.CommandPath()))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if last := len(args) - 1; last > 1 {
				return tagSeveralImages(c, &r, args[:last], args[last], asJSON)
			}
			i, err := frame.ParseImage(c.Context(), &r, args[0], frame.ToChange)
			if err != nil {
				return err
			}
			var set tagResult
			if set.Repository, set.Tag, err = parseNewTag(c.Context(), &r, i.Repo, args[1]); err != nil {
				return err
			}
			if i, err = frame.ExpandShortDigest(c.Context(), &r, i); err != nil {
				return err
			}
			if set.Repository != i.Repo {
				return promoteImage(c, &r, i, set.Repository, set.Tag, asJSON)
			}
			if set.Digest, err = r.Client().SetTag(c.Context(), i.Repo, i.Ref.String(), set.Tag); err != nil {
				return frame.ExplainMissingTag(c.Context(), &r, err, i)
			}
			return cli.PrintResult(c, asJSON, set, func(out io.Writer, set tagResult) error {
				_, err := fmt.Fprintf(out, "%s:%s is now %s\n", set.Repository, set.Tag, set.Digest)
				return err
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// tagSeveralImages gives the images the same tag in one transaction.
func tagSeveralImages(c *cobra.Command, r *cli.Remote, images []string, tag string, asJSON bool) error {
	if strings.ContainsAny(tag, ":/@") {
		return cli.NewUsageError(fmt.Errorf("with several images, the last argument is only the tag, such as stable, not %q", tag))
	}
	if err := checkTagArgument(tag); err != nil {
		return err
	}
	var batch admin.TagBatch
	for _, text := range images {
		i, err := frame.ParseImage(c.Context(), r, text, frame.ToChange)
		if err == nil {
			i, err = frame.ExpandShortDigest(c.Context(), r, i)
		}
		if err != nil {
			return err
		}
		batch.Tags = append(batch.Tags, admin.BatchTag{Repository: i.Repo, Image: i.Ref.String(), Tag: tag})
	}
	batch, err := r.Client().SetTags(c.Context(), batch)
	if err != nil {
		return err
	}
	return cli.PrintResult(c, asJSON, batch, func(out io.Writer, batch admin.TagBatch) (err error) {
		for _, t := range batch.Tags {
			_, err = fmt.Fprintf(out, "%s:%s is now %s\n", t.Repository, t.Tag, t.Digest)
		}
		return err
	})
}

// parseNewTag parses the second argument of `flotilla tag`, which is NAME:TAG or a bare TAG. For a bare TAG,
// it returns source as the repository.
func parseNewTag(ctx context.Context, r *cli.Remote, source, text string) (repo, tag string, err error) {
	if !strings.ContainsAny(text, ":/") {
		return source, text, checkTagArgument(text)
	}
	to, err := frame.ParseImage(ctx, r, text, frame.ToChange)
	if err == nil && (!to.HasRef || to.Ref.Tag == "") {
		err = cli.NewUsageError(fmt.Errorf("specify the tag to set, such as %s:latest", to.Repo))
	}
	return to.Repo, to.Ref.Tag, err
}

func checkTagArgument(tag string) error {
	if err := oci.CheckTag(tag); err != nil {
		return cli.NewUsageError(err)
	}
	return nil
}

// tagResult is the JSON output of `flotilla tag`.
type tagResult struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag"`
	Digest     digest.Digest `json:"digest"`
}
