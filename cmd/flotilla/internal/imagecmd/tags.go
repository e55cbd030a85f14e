package imagecmd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TagsCommand builds the command "tags".
func TagsCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var selection tagSelection
	c := &cobra.Command{
		Use:   "tags IMAGE",
		Short: "List the tags of a repository, newest first",
		Long: `List the tags of a repository, newest first. SIGNATURE shows whether a signature is
attached; it is not verified. The tags of signatures and attestations, such as
sha256-HEX.sig, are listed only with --all or --json. If the mesh scans its images,
FINDINGS counts the vulnerabilities of those that you may pull.

--limit shows the first rows of the list. In the default order, the node reads only
those images, which is much faster for a large repository.`,
		Example: `  flotilla tags team/app --limit 10
  flotilla tags team/app --sort size`,
		Args: cli.OneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := selection.order.check(); err != nil {
				return err
			}
			if c.Flags().Changed("limit") && selection.limit < 1 {
				return cli.NewUsageError(errors.New("--limit must be 1 or more"))
			}

			image, err := frame.ParseImage(c.Context(), &r, args[0], frame.ToRead)
			if err != nil {
				return err
			}

			selection.withAttachments = selection.withAttachments || asJSON || image.HasRef
			list, hidden, err := selection.fetch(c.Context(), &r, image)
			if err != nil {
				return frame.ExplainMissingTag(c.Context(), &r, err, image)
			}

			if asJSON {
				return printTagsJSON(c.OutOrStdout(), list)
			}

			err = printTags(c.OutOrStdout(), list)
			if age := admin.DescribeOldestDatabase(list.Tags, time.Now()); age != "" {
				fmt.Fprintln(c.ErrOrStderr(), "for the oldest of these scans, "+age)
			}
			if hidden > 0 {
				fmt.Fprintf(c.ErrOrStderr(), "not listed without --all: %s of signatures and attestations\n", cli.Pluralize(hidden, "tag"))
			}
			return err
		},
	}
	selection.order.addFlags(c, inspect.ByPushed, inspect.ByName, inspect.BySize)
	c.Flags().BoolVar(&selection.withAttachments, "all", false, "also list the tags of signatures and attestations")
	c.Flags().IntVar(&selection.limit, "limit", 0, "number of tags to show (default: all)")
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

var errNoTag = &client.Error{StatusCode: http.StatusNotFound, Code: "MANIFEST_UNKNOWN", Message: "there is no such tag"}

// tagSelection says which tags the command "tags" lists.
type tagSelection struct {
	order           listOrder
	limit           int // 0 for all
	withAttachments bool
}

// fetch returns the selected tags in their order, and the number of attachment tags that it omits.
func (s tagSelection) fetch(ctx context.Context, r *cli.Remote, image frame.ImageName) (list admin.TagList, hidden int, err error) {
	if s.limit == 0 || s.order.by != inspect.ByPushed || s.order.isReverse || image.HasRef {
		return s.fetchAllAndCut(ctx, r, image)
	}

	query := client.NewestTagsQuery{Repo: image.Repo, Limit: s.limit, WithAttachments: s.withAttachments}
	list, err = r.Client().NewestTags(ctx, query)
	if errors.Is(err, errors.ErrUnsupported) {
		return s.fetchAllAndCut(ctx, r, image)
	}
	if err != nil {
		return list, 0, err
	}

	if !s.withAttachments {
		hidden = list.Counts.AttachmentTags
	}
	list.Counts = nil // the output must not depend on the way in which it was fetched
	return list, hidden, nil
}

func (s tagSelection) fetchAllAndCut(ctx context.Context, r *cli.Remote, image frame.ImageName) (list admin.TagList, hidden int, err error) {
	if list, err = frame.FetchTagsNewestFirst(ctx, r, image.Repo); err != nil {
		return list, 0, err
	}

	if image.HasRef { // keep only the given tag, or the tags of the given digest
		list.Tags = slices.DeleteFunc(list.Tags, func(t admin.TagInfo) bool { return !image.MatchesTag(t) })
		if len(list.Tags) == 0 {
			return list, 0, errNoTag
		}
	}

	if !s.withAttachments {
		total := len(list.Tags)
		list.Tags = slices.DeleteFunc(list.Tags, func(t admin.TagInfo) bool { return oci.AttachedTo(t.Tag) != "" })
		hidden = total - len(list.Tags)
	}

	applyOrder(s.order, list.Tags, inspect.SortTags)
	if s.limit > 0 && len(list.Tags) > s.limit {
		list.Tags = list.Tags[:s.limit]
		list.More = true
	}
	return list, hidden, nil
}

// tagsPerJSONChunk is how many tags are encoded at once. The encoding of a whole list takes several times its memory.
const tagsPerJSONChunk = 1000

// printTagsJSON prints the same as cli.PrintJSON.
func printTagsJSON(out io.Writer, list admin.TagList) error {
	if len(list.Tags) == 0 {
		return cli.PrintJSON(out, list)
	}

	tags := list.Tags
	list.Tags = []admin.TagInfo{}
	var encoded bytes.Buffer
	if err := cli.PrintJSON(&encoded, list); err != nil {
		return err
	}
	head, tail, _ := strings.Cut(encoded.String(), "[]") // no repository has brackets in its name

	w := bufio.NewWriter(out)
	separator := head + "["
	for chunk := range slices.Chunk(tags, tagsPerJSONChunk) {
		encoded.Reset()
		if err := cli.PrintJSON(&encoded, chunk); err != nil {
			return err
		}
		fmt.Fprintf(w, "%s%s", separator, bytes.Trim(encoded.Bytes(), "[]\n"))
		separator = ","
	}
	fmt.Fprint(w, "]", tail)
	return w.Flush()
}

// printTags formats each row twice, to measure and to print it. A tabwriter would hold all rows, which for a large
// repository takes more memory than the list.
func printTags(out io.Writer, list admin.TagList) error {
	const padding = 2

	var widths []int
	for cells := range formatTagRows(list) {
		if widths == nil {
			widths = make([]int, len(cells)-1) // the last column is not padded
		}
		for i := range widths {
			widths[i] = max(widths[i], utf8.RuneCountInString(cells[i])+padding)
		}
	}

	w := bufio.NewWriter(out)
	for cells := range formatTagRows(list) {
		for i, width := range widths {
			fmt.Fprintf(w, "%-*s", width, cells[i])
		}
		fmt.Fprintln(w, cells[len(widths)])
	}
	return w.Flush()
}

// formatTagRows yields the cells of the heading, and then those of each tag.
func formatTagRows(list admin.TagList) iter.Seq[[]string] {
	retention := retentionHeading(list)
	hasFindings := slices.ContainsFunc(list.Tags, func(t admin.TagInfo) bool { return t.Findings != nil })

	return func(yield func([]string) bool) {
		heading := "TAG\tDIGEST\tSIZE\tPLATFORMS\tKIND\tSIGNATURE\tPUSHED\tBY" + retention + "\tPULLED"
		if hasFindings {
			heading += "\tFINDINGS"
		}
		if !yield(strings.Split(heading, "\t")) {
			return
		}

		for _, t := range list.Tags {
			row := strings.Join([]string{
				t.Tag, cli.ShortDigest(t.Digest), formatImageSize(t), formatPlatforms(t), formatKindAndSignature(t),
				cli.FormatLocalTime(t.Set), cmp.Or(t.Account, "-"),
			}, "\t")
			if retention != "" {
				row += retentionCell(t)
			}
			row += "\t" + formatDay(t.LastPull)
			if hasFindings {
				row += "\t" + formatFindingsCell(t.Findings)
			}

			if !yield(strings.Split(row, "\t")) {
				return
			}
		}
	}
}
