package fleetcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// ReleasesCommand builds the command "releases".
func ReleasesCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var query admin.ReleaseQuery
	c := &cobra.Command{
		Use:   "releases [PATTERN:TAG]",
		Short: "List the releases of a group of tags, and the sites that serve each",
		Long: `List the releases of a group of tags, newest first. A release is the set of images
that these tags pointed to at one time. Without an argument, list the releases of each pin for
sites, including pins with --newest or --images.

One flotilla tag command with several images is one release. If the tags were pushed one
by one, flotilla guesses from the push times which images belong together, and notes that.
An image is shown by its version tag, or else by its digest. SITES SERVING counts those that
served the release at their last report, and "running at" those of them whose pods are
ready. "rolled back" marks a release in which a tag was later moved back to an earlier
image, and "rollback to ID" a release that restored all images of the release ID.
In the column BY, "operator" is someone who used the mesh's secret instead of an account.`,
		Example: `  flotilla releases 'pos/**:stable'
  flotilla releases --list images.txt`,
		Args: cli.AtMostOneArgument("pattern"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if query.Limit < 1 {
				return cli.NewUsageError(errors.New("--limit must be 1 or more"))
			}
			if query.List != "" && len(args) > 0 {
				return cli.NewUsageError(errors.New("give either a pattern or --list"))
			}
			if query.Repository, query.Tag, err = parseTagPattern(c.Context(), &r, args, frame.ToRead); err != nil {
				return err
			}
			list, err := fetchReleases(c.Context(), &r, query)
			if err != nil {
				return err
			}
			var noMatch error
			if len(list.Groups) == 0 && query.List != "" {
				noMatch = fmt.Errorf("no pin for sites has the image list %s, or you may see none of its images", query.List)
			} else if len(list.Groups) == 0 && len(args) > 0 {
				noMatch = fmt.Errorf("no release matches %s among those that you may list; name a tag that moves between images, such as stable, or the patterns of a pin, or an image list with --list", args[0])
			}
			cli.PrintWarnings(c, list.Warnings)
			printText := func(out io.Writer, list admin.ReleaseList) error { return printReleases(c, out, list) }
			return cli.PrintMatches(c, asJSON, list, printText, noMatch)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&query.List, "list", "", "show the versions of the image list with this `name`")
	c.Flags().StringVar(&query.Before, "before", "", "show the releases before the one with this `ID`")
	c.Flags().IntVar(&query.Limit, "limit", 20, "number of releases to show for each group")
	return c
}

// parseTagPattern parses the optional argument PATTERN:TAG.
func parseTagPattern(ctx context.Context, r *cli.Remote, args []string, use frame.ImageUse) (repo, tag string, _ error) {
	filter, err := frame.ParseImageFilter(ctx, r, args, use)
	if err == nil && len(args) > 0 && (filter.Ref.Digest != "" || filter.Repo == "") {
		err = cli.NewUsageError(fmt.Errorf("name tags, such as 'pos/**:stable', not %q", args[0]))
	}
	return filter.Repo, filter.Ref.Tag, err
}

// fetchReleases returns up to query.Limit releases. Of several groups, it returns only the first page.
func fetchReleases(ctx context.Context, r *cli.Remote, query admin.ReleaseQuery) (admin.ReleaseList, error) {
	list, err := r.Client().Releases(ctx, query)
	if err != nil || len(list.Groups) != 1 {
		return list, err
	}
	g := &list.Groups[0]
	for limit := query.Limit; g.Next != "" && len(g.Releases) < limit; {
		query.Before = g.Next
		query.Limit = limit - len(g.Releases)
		page, err := r.Client().Releases(ctx, query)
		if err != nil || len(page.Groups) != 1 {
			return list, err
		}
		g.Releases = append(g.Releases, page.Groups[0].Releases...)
		g.Next = page.Groups[0].Next
		g.Older = page.Groups[0].Older
	}
	return list, nil
}

func printReleases(c *cobra.Command, out io.Writer, list admin.ReleaseList) error {
	if len(list.Groups) == 0 {
		_, err := fmt.Fprintln(out, "no pin for sites has a release; name the tags, as in flotilla releases 'pos/**:stable'")
		return err
	}
	for i, g := range list.Groups {
		if i > 0 {
			fmt.Fprintln(out)
		}
		title := g.Name()
		if len(g.Sites) > 0 {
			title += " for " + strings.Join(g.Sites, ", ")
		}
		fmt.Fprintln(out, title)
		if err := printReleaseTable(out, g); err != nil {
			return err
		}
		if g.Next != "" {
			fmt.Fprintf(out, "there are older releases; --before %s shows them\n", g.Next)
		}
		if g.Older.Count > 0 {
			fmt.Fprintln(out, "sites that serve an older release:", g.Older)
		}
		if len(g.Releases) > 1 && g.Releases[0].Current {
			fmt.Fprintln(out, "To roll back:", cmp.Or(g.DescribeWayBack(), cli.FormatCommand(c, "rollback '"+g.Name()+"'")+" [--to ID]"))
		}
	}
	return nil
}

// maxImageColumns is the most images for which a table has a column each. A larger group shows what each release has changed.
const maxImageColumns = 6

func printReleaseTable(out io.Writer, g admin.ReleaseGroup) error {
	columns := listImageColumns(g)
	headings := "CHANGED IMAGES"
	if len(columns) <= maxImageColumns {
		headings = strings.Join(formatImageHeadings(columns), "\t")
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "ID\tRELEASED\tBY\t%s\tSITES SERVING\tNOTE\n", headings)
	for _, release := range g.Releases {
		var cells []string
		if len(columns) > maxImageColumns {
			cells = []string{formatChangedImages(g, release)}
		} else {
			for _, column := range columns {
				cells = append(cells, formatImageCell(g, release, column))
			}
		}
		sites := "-"
		if release.Serving.Count > 0 {
			sites = strconv.Itoa(release.Serving.Count)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", release.ID, cli.FormatLocalTime(release.Time), cmp.Or(release.Account, "-"),
			strings.Join(cells, "\t"), sites, cmp.Or(strings.Join(release.ListNotes(), "; "), "-"))
	}
	return w.Flush()
}

// nameImageColumn returns the repository of an image, with its tag if the group has several moving tags.
func nameImageColumn(g admin.ReleaseGroup, image admin.ReleaseImage) string {
	if g.Kind == admin.ReleasesOfTags && image.Tag != g.Tag {
		return image.Repository + ":" + image.Tag
	}
	return image.Repository
}

func listImageColumns(g admin.ReleaseGroup) []string {
	columns := map[string]bool{}
	for _, release := range g.Releases {
		for _, image := range release.Images {
			columns[nameImageColumn(g, image)] = true
		}
	}
	return slices.Sorted(maps.Keys(columns))
}

// formatImageHeadings leaves out the folder if all columns have the same one.
func formatImageHeadings(columns []string) (headings []string) {
	isElsewhere := func(column string) bool { return path.Dir(column) != path.Dir(columns[0]) }
	for _, column := range columns {
		if !slices.ContainsFunc(columns, isElsewhere) {
			column = path.Base(column)
		}
		headings = append(headings, strings.ToUpper(column))
	}
	return headings
}

func formatImageCell(g admin.ReleaseGroup, release admin.Release, column string) string {
	var labels []string
	for _, image := range release.Images {
		if nameImageColumn(g, image) == column {
			labels = append(labels, formatReleaseImage(image))
		}
	}
	return cmp.Or(strings.Join(labels, ","), "-")
}

// formatReleaseImage uses no space, because scripts split tables into columns.
func formatReleaseImage(image admin.ReleaseImage) string {
	if image.State == "" || image.Digest == "" {
		return image.Label()
	}
	return image.Label() + "(" + image.State + ")"
}

func formatChangedImages(g admin.ReleaseGroup, release admin.Release) string {
	var changed []string
	for _, image := range release.Images {
		if image.Changed {
			changed = append(changed, nameImageColumn(g, image)+"="+formatReleaseImage(image))
		}
	}
	if more := len(changed) - maxImageColumns; more > 0 {
		changed = append(changed[:maxImageColumns], fmt.Sprint("+", more))
	}
	return cmp.Or(strings.Join(changed, ","), "-")
}

// printFollowing says when the sites will serve the images of a change.
func printFollowing(out io.Writer, following []admin.FollowingSites) {
	var parts []string
	for _, f := range following {
		parts = append(parts, f.Sites.String()+" "+f.When.Describe())
	}
	if len(parts) > 0 {
		fmt.Fprintln(out, "when sites switch:", strings.Join(parts, "; "))
	}
}
