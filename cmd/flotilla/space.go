package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func spaceCommand() *cobra.Command {
	var r remote
	var untagged, asJSON bool
	c := &cobra.Command{
		Use:   "space [PATTERN]",
		Short: "Show the bytes and untagged images of each repository",
		Long: `Show the repositories that you have permission to list, largest first, and the quotas
of those that you may push to. SIZE counts each blob once per repository, whatever the
number of copies. UNTAGGED SIZE is the part that no tagged image needs. Platforms of an
index and attachments of an image are not untagged images. UNUSED is not part of SIZE:
it is what deleted images and unfinished pushes leave to garbage collection.
EARLIER RELEASES is the part of SIZE that pins keep for rollbacks; the setting
keep-releases limits it.

With --untagged, list the untagged images of one repository, newest first, each with
the reason why it is kept, or the day on which it will be deleted.`,
		Example: `  flotilla space 'team/**'
  flotilla space --untagged team/app`,
		Args: cli.AtMostOneArgument("pattern"),
		RunE: func(c *cobra.Command, args []string) error {
			filter, err := r.parseImageFilter(c.Context(), args, toRead)
			switch {
			case err != nil:
				return err
			case filter.hasRef:
				return cli.NewUsageError(fmt.Errorf("specify repositories without a tag or digest, such as %s", filter.repo))
			case untagged && (filter.repo == "" || strings.Contains(filter.repo, "*")):
				return cli.NewUsageError(errors.New("--untagged needs the name of one repository"))
			case untagged:
				list, err := r.Client().UntaggedImages(c.Context(), filter.repo)
				if err != nil {
					return r.explainMissingTag(c.Context(), err, filter)
				}
				return cli.PrintResult(c, asJSON, list, printUntaggedImages)
			}
			list, err := r.Client().Space(c.Context(), filter.repo)
			if err != nil {
				return err
			}
			var noMatch error
			if len(list.Repositories) == 0 && len(args) > 0 {
				noMatch = fmt.Errorf("no repository matches %s", args[0])
			}
			return cli.PrintMatches(c, asJSON, list, printSpace, noMatch)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&untagged, "untagged", false, "list the untagged images of the repository")
	return c
}

func printSpace(out io.Writer, list admin.SpaceList) error {
	defer printIdleUploads(out, list.IdleUploadBytes)
	if len(list.Repositories) == 0 {
		_, err := fmt.Fprintln(out, "no repositories")
		return err
	}
	rows := slices.Clone(list.Repositories)
	slices.SortStableFunc(rows, func(a, b admin.RepositorySpace) int { return cmp.Compare(b.Bytes, a.Bytes) })
	kept := list.SumEarlierReleases()
	if len(rows) > 1 {
		rows = append(rows, admin.RepositorySpace{Repository: "TOTAL", Space: list.Total(), EarlierReleases: kept})
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "REPOSITORY\tSIZE\tUNTAGGED IMAGES\tUNTAGGED SIZE\tUNUSED")
	if kept.Images > 0 {
		fmt.Fprint(w, "\tEARLIER RELEASES")
	}
	fmt.Fprintln(w)
	for _, row := range rows {
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s", row.Repository, cli.FormatSize(row.Bytes), row.UntaggedImages, cli.FormatSize(row.UntaggedBytes), cli.FormatSize(row.UnusedBytes))
		if kept.Images > 0 {
			fmt.Fprint(w, "\t"+cli.FormatSize(row.EarlierReleases.Bytes))
		}
		fmt.Fprintln(w)
	}
	printEarlierReleases(w, kept)
	if err := w.Flush(); err != nil || len(list.Quotas) == 0 {
		return err
	}
	fmt.Fprintln(out)
	return printQuotas(out, admin.QuotaList{Quotas: list.Quotas})
}

func printEarlierReleases(out io.Writer, kept admin.EarlierReleases) {
	if text := kept.Describe(); text != "" {
		fmt.Fprintln(out, text)
	}
}

func printUntaggedImages(out io.Writer, list admin.UntaggedList) error {
	defer printEarlierReleases(out, list.EarlierReleases)
	if len(list.Images) == 0 {
		_, err := fmt.Fprintln(out, "no untagged images")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "DIGEST\tHOLDS\tUNTAGGED SINCE\tRETENTION")
	for _, image := range list.Images {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", cli.ShortDigest(image.Digest), cli.FormatSize(image.Bytes), formatLocalTime(image.Since),
			cmp.Or(image.DescribeRetention(), "-"))
	}
	fmt.Fprintf(w, "%s of %s in %s\n", cli.FormatSize(list.UntaggedBytes), cli.FormatSize(list.Bytes), cli.Pluralize(list.UntaggedImages, "untagged image"))
	return w.Flush()
}

// untaggedTotal is the sum that gc reports for the untagged images of all repositories.
type untaggedTotal struct {
	UntaggedImages int   `json:"untaggedImages,omitempty"`
	UntaggedBytes  int64 `json:"untaggedBytes,omitempty"`

	EarlierReleases admin.EarlierReleases `json:"earlierReleases,omitzero"`
}

// fetchUntaggedTotal returns the number and size of all untagged images. It returns the zero value on error,
// because gc must work without these figures, for example with a node of an earlier version.
func (r *remote) fetchUntaggedTotal(ctx context.Context) untaggedTotal {
	list, err := r.Client().Space(ctx, "")
	if err != nil {
		return untaggedTotal{}
	}
	total := list.Total()
	return untaggedTotal{total.UntaggedImages, total.UntaggedBytes, list.SumEarlierReleases()}
}

func (t untaggedTotal) print(out io.Writer) {
	if t.UntaggedImages > 0 {
		fmt.Fprintf(out, "up to %s are in %s; flotilla space shows where, and with --untagged why each stays\n",
			cli.FormatSize(t.UntaggedBytes), cli.Pluralize(t.UntaggedImages, "untagged image"))
	}
	if text := t.EarlierReleases.Describe(); text != "" {
		fmt.Fprintln(out, "among all images, tagged or not,", text)
	}
}

// printGarbageWithUntagged prints the garbage list g, as JSON or with printText, followed by the number and
// size of the untagged images.
func (r *remote) printGarbageWithUntagged(c *cobra.Command, asJSON bool, g admin.Garbage, printText func(io.Writer, admin.Garbage) error) error {
	type result struct {
		admin.Garbage
		untaggedTotal
	}
	return cli.PrintResult(c, asJSON, result{g, r.fetchUntaggedTotal(c.Context())}, func(out io.Writer, all result) error {
		err := printText(out, g)
		all.print(out)
		return err
	})
}
