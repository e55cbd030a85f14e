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
		Short: "Estimate how much the sites will download for new images, before you release them",
		Long: `Estimate how much the sites will download for new images: per site, in total, and compared with
their --budget and --rate. Sites with the same current images share a row. NEW LAYERS is the size
of the layers that a site does not have yet, and DOWNLOAD what it transfers with deltas. Name all
images of a release, because a shared layer is downloaded once. Layers that would be downloaded
in full are listed with the reason.

The centre computes the deltas from what the sites last reported, which takes about as long as
a bundle export. It changes nothing, and contacts no upstream. A site is included if one of its
pins covers the repository, with the platforms and attachments of that pin. If no site has such
a pin, all sites that may pull the repository are included.`,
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
	c.Flags().StringSliceVar(&query.Platforms, "platform", nil, "estimate for this platform instead of the pins' platforms, such as linux/arm64; may be repeated")
	return c
}

func printForecast(out io.Writer, forecast admin.Forecast) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if len(forecast.Groups) > 0 {
		fmt.Fprintln(w, "SITES\tCURRENT\tNEW LAYERS\tDOWNLOAD\tBUDGET AND TIME")
	}
	for _, g := range forecast.Groups {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", describeGroupSites(g), describeHave(g), cli.FormatSize(g.Size), cli.FormatSize(g.Bytes)+describeWaitingBytes(g.WaitingBytes), describeLimits(g.ForecastLimits, "-"))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if forecast.OmittedGroups > 0 {
		fmt.Fprintf(out, "and %s with smaller downloads\n", cli.Pluralize(forecast.OmittedGroups, "group"))
	}
	fmt.Fprintln(out, "total:", describeForecastTotal(forecast))
	printWholeLayers(out, "to download in full at", forecast.Whole)
	for _, note := range forecast.Notes {
		fmt.Fprintln(out, "note:", cli.QuoteIfUnprintable(note))
	}
	printSilentMembers(out, forecast.Silent)
	return nil
}

// describeForecastTotal returns a text such as "3.0 MiB to download in full for 3 sites; the table is per site".
func describeForecastTotal(forecast admin.Forecast) string {
	text := "nothing to download"
	if forecast.Size > 0 {
		text = cli.FormatSize(forecast.Bytes) + " to download " + admin.DescribeSaving(forecast.Bytes, forecast.Size)
	}
	text += " for " + cli.Pluralize(forecast.Sites, "site") + describeWaitingBytes(forecast.WaitingBytes)

	if limits := describeLimits(forecast.ForecastLimits, ""); limits != "" {
		text += "; " + limits
	}
	if forecast.Sites > 1 && forecast.Size > 0 {
		text += "; the table is per site"
	}
	return text
}

func describeWaitingBytes(bytes int64) string {
	if bytes == 0 {
		return ""
	}
	return ", of which " + cli.FormatSize(bytes) + " waits for an unmetered link"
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

// describeLimits returns a text such as "up to 240 % of the daily budget, 3 days; over today's budget at 2 sites", or none.
func describeLimits(l admin.ForecastLimits, none string) string {
	var parts []string
	if l.BudgetPercent > 0 {
		parts = append(parts, admin.FormatPercent(l.BudgetPercent)+" of the daily budget")
	}
	if l.MonthlyBudgetPercent > 0 {
		parts = append(parts, admin.FormatPercent(l.MonthlyBudgetPercent)+" of the monthly budget")
	}
	if l.Duration > 0 {
		parts = append(parts, l.Duration.String()+" at the rate limit")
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
	if l.OverMonthlyBudget > 0 {
		text += "; over this month's budget at " + cli.Pluralize(l.OverMonthlyBudget, "site")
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
