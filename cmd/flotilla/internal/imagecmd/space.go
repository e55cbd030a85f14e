package imagecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// SpaceCommand builds the command "space".
func SpaceCommand() *cobra.Command {
	var r cli.Remote
	var untagged, asJSON bool
	c := &cobra.Command{
		Use:   "space [PATTERN]",
		Short: "Show the storage usage and untagged images of each repository",
		Long: `Show the repositories that you have permission to list, largest first, and the quotas
of those that you may push to. SIZE counts each blob once per repository, whatever the
number of copies. UNTAGGED SIZE is the part that no tagged image needs. Platforms of an
index and attachments of an image are not untagged images. DELETED, NOT YET FREED is not
part of SIZE: it is what deleted images and unfinished pushes leave to garbage collection.
EARLIER RELEASES is the part of SIZE that pins keep for rollbacks; the setting
keep-releases limits it.

With --untagged, list the untagged images of one repository, newest first, each with
the reason why it is kept, or the day on which it will be deleted.`,
		Example: `  flotilla space 'team/**'
  flotilla space --untagged team/app`,
		Args: cli.AtMostOneArgument("pattern"),
		RunE: func(c *cobra.Command, args []string) error {
			filter, err := frame.ParseImageFilter(c.Context(), &r, args, frame.ToRead)
			switch {
			case err != nil:
				return err
			case filter.HasRef:
				return cli.NewUsageError(fmt.Errorf("specify repositories without a tag or digest, such as %s", filter.Repo))
			case untagged && (filter.Repo == "" || strings.Contains(filter.Repo, "*")):
				return cli.NewUsageError(errors.New("--untagged needs the name of one repository"))
			case untagged:
				list, err := r.Client().UntaggedImages(c.Context(), filter.Repo)
				if err != nil {
					return frame.ExplainMissingTag(c.Context(), &r, err, filter)
				}
				return cli.PrintResult(c, asJSON, list, printUntaggedImages)
			}
			list, err := r.Client().Space(c.Context(), filter.Repo)
			if err != nil {
				return err
			}
			var noMatch error
			if len(list.Repositories) == 0 && len(args) > 0 {
				noMatch = fmt.Errorf("no repository matches %s among those that you may list", args[0])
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
	if b := list.Bucket; b != nil {
		defer fmt.Fprintf(out, "\nbucket %s: %s\n", b.URL, b.DescribeUsage())
	}
	if len(list.Repositories) == 0 {
		_, err := fmt.Fprintln(out, "no repositories that you may list")
		return err
	}
	rows := slices.Clone(list.Repositories)
	slices.SortStableFunc(rows, func(a, b admin.RepositorySpace) int { return cmp.Compare(b.Bytes, a.Bytes) })
	kept := list.SumEarlierReleases()
	if len(rows) > 1 {
		rows = append(rows, admin.RepositorySpace{Repository: "TOTAL", Space: list.Total(), EarlierReleases: kept})
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "REPOSITORY\tSIZE\tUNTAGGED IMAGES\tUNTAGGED SIZE\tDELETED, NOT YET FREED")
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
	fmt.Fprintln(w, "DIGEST\tSIZE\tUNTAGGED SINCE\tRETENTION")
	for _, image := range list.Images {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", cli.ShortDigest(image.Digest), cli.FormatSize(image.Bytes), cli.FormatLocalTime(image.Since),
			cmp.Or(image.DescribeRetention(), "-"))
	}
	fmt.Fprintf(w, "%s of %s in %s\n", cli.FormatSize(list.UntaggedBytes), cli.FormatSize(list.Bytes), cli.Pluralize(list.UntaggedImages, "untagged image"))
	return w.Flush()
}

// printGarbageWithUntagged prints the garbage list g, as JSON or with printText, followed by the number and
// size of the untagged images.
func printGarbageWithUntagged(c *cobra.Command, r *cli.Remote, asJSON bool, g admin.Garbage, printText func(io.Writer, admin.Garbage) error) error {
	type result struct {
		admin.Garbage
		frame.UntaggedTotal
	}
	return cli.PrintResult(c, asJSON, result{g, frame.FetchUntaggedTotal(c.Context(), r)}, func(out io.Writer, all result) error {
		err := printText(out, g)
		all.Print(out)
		return err
	})
}
