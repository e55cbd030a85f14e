package fleetcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

func edgeForecastCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var query admin.ForecastQuery
	c := &cobra.Command{
		Use:   "forecast IMAGE...",
		Short: "Tell what new images will take on the links of the sites, before you release them",
		Long: `Tell what new images will take on the links of the sites: for each group of sites that have
the same, in total, and against their budgets and rates. Name all images of a release, because
a layer that they share crosses once. Layers that would cross whole come with the reason.

The centre computes the deltas from what the sites last reported, which takes about as long as
for a bundle. It changes nothing, and asks no upstream. A site counts if one of its pins covers
the repository, with the platforms and attachments of that pin. If no site has such a pin, all
that may pull the repository count.`,
		Example: `  flotilla edge forecast pos/till:v2 pos/pay:v2 --label ring=1`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 || len(args) > admin.MaxForecastImages {
				return cli.NewUsageError(fmt.Errorf("give 1 to %d images, such as pos/till:v2", admin.MaxForecastImages))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if query.Site == "" {
				return cli.NewUsageError(errors.New("--site needs a name or a pattern; '*' selects all sites"))
			}
			for _, arg := range args {
				image, err := frame.ParseImage(c.Context(), &r, arg, frame.ToRead)
				if err == nil {
					image, err = frame.ExpandShortDigest(c.Context(), &r, image)
				}
				if err != nil {
					return err
				}
				query.Images = append(query.Images, image.String())
			}
			forecast, err := r.Client().Forecast(c.Context(), query)
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, forecast, printForecast)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&query.Site, "site", "*", "count only the sites with this name or pattern")
	addLabelSelectorFlag(c, &query.Labels)
	c.Flags().StringSliceVar(&query.Platforms, "platform", nil, "count this platform in place of those of the pins, such as linux/arm64; may be repeated")
	return c
}

func printForecast(out io.Writer, forecast admin.Forecast) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if len(forecast.Groups) > 0 {
		fmt.Fprintln(w, "SITES\tHAVE\tEACH LACKS\tEACH TAKES\tLIMITS")
	}
	for _, g := range forecast.Groups {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", describeGroupSites(g), describeHave(g), cli.FormatSize(g.Size), cli.FormatSize(g.Bytes), describeLimits(g.ForecastLimits, "-"))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if forecast.OmittedGroups > 0 {
		fmt.Fprintf(out, "and %s that take less\n", cli.Pluralize(forecast.OmittedGroups, "group"))
	}
	total := fmt.Sprintf("%s will cross for %s (%s)", cli.FormatSize(forecast.Bytes), cli.FormatSize(forecast.Size), admin.FormatShare(forecast.Bytes, forecast.Size))
	if forecast.Size == 0 {
		total = "nothing will cross"
	}
	fmt.Fprintln(out, strings.TrimSuffix("total: "+total+" at "+cli.Pluralize(forecast.Sites, "site")+"; "+describeLimits(forecast.ForecastLimits, ""), "; "))
	printWholeLayers(out, forecast.Whole)
	for _, note := range forecast.Notes {
		fmt.Fprintln(out, "note:", cli.QuoteIfUnprintable(note))
	}
	printSilentMembers(out, forecast.Silent)
	return nil
}

// describeHave returns a text such as "pos/pay:v1, pos/till:v1 for linux/arm64".
func describeHave(g admin.ForecastGroup) string {
	const maxNamed = 2
	var names []string
	for _, image := range g.Have[:min(len(g.Have), maxNamed)] {
		names = append(names, image.Name)
	}
	text := strings.Join(names, ", ")
	switch {
	case g.HaveCount > 0 && len(names) == 0:
		text = cli.Pluralize(g.HaveCount, "image")
	case g.HaveCount > len(names):
		text += fmt.Sprintf(" and %d more", g.HaveCount-len(names))
	case g.HaveCount == 0 && g.IsUnknown:
		text = "unknown"
	case g.HaveCount == 0:
		text = "no version"
	}
	if len(g.Platforms) > 0 {
		text += " for " + strings.Join(g.Platforms, ",")
	}
	return text
}

// describeLimits returns a text such as "up to 240 % of a day's budget, over it at 2 sites, 3 days", or none.
func describeLimits(l admin.ForecastLimits, none string) string {
	var parts []string
	if l.BudgetPercent > 0 {
		parts = append(parts, admin.FormatPercent(l.BudgetPercent)+" of a day's budget")
	}
	if l.Duration > 0 {
		parts = append(parts, l.Duration.String()+" at the rate")
	}
	if l.Days > 0 {
		parts = append(parts, cli.Pluralize(l.Days, "day"))
	}
	if len(parts) == 0 {
		return none
	}
	text := "up to " + strings.Join(parts, ", ")
	if l.OverBudget > 0 {
		text += "; over today's budget at " + cli.Pluralize(l.OverBudget, "site")
	}
	return text
}

// describeGroupSites returns the number of the group's sites, with their first names if the account may see those.
func describeGroupSites(g admin.ForecastGroup) string {
	if len(g.Names) == 0 {
		return fmt.Sprint(g.Sites)
	}

	names := strings.Join(g.Names, ", ")
	if g.Sites > len(g.Names) {
		names += ", ..."
	}
	return fmt.Sprintf("%d (%s)", g.Sites, names)
}
