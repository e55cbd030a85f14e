package fleetcmd

import (
	"cmp"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// maxPrintedRepositories limits the repositories below the table of edge usage.
const maxPrintedRepositories = 10

func edgeUsageCommand() *cobra.Command {
	var r cli.Remote
	var asJSON, asCSV bool
	query := admin.UsageQuery{SiteSelector: admin.SiteSelector{Site: "*"}}
	c := &cobra.Command{
		Use:   "usage [PATTERN]",
		Short: "Show the traffic of sites in a month",
		Long: `Show the bytes that each site has exchanged with the centre in a month, in both directions.
PINS, PULLS and POLLS divide the metered bytes into pinned images, clients' pulls of other
images, and polls with reports. A site sends its counts once a day, by the dates of its
time zone. A day without counts is unknown, and adds nothing to the sums.`,
		Example: `  flotilla edge usage 'ship-*' --month 2027-03 --csv`,
		Args:    cli.AtMostOneArgument("pattern of sites"),
		RunE: func(c *cobra.Command, args []string) error {
			if asJSON && asCSV {
				return cli.NewUsageError(errors.New("--csv cannot be used with --json"))
			}
			if _, err := time.Parse(admin.MonthLayout, query.Month); err != nil && c.Flags().Changed("month") {
				return cli.NewUsageError(fmt.Errorf("--month %.40q: must be a month such as 2027-03", query.Month))
			}
			if len(args) > 0 {
				query.Site = args[0]
			}

			report, err := fetchUsage(c.Context(), r.Client(), query)
			if err != nil {
				return err
			}
			if asCSV {
				return printUsageAsCSV(c.OutOrStdout(), report)
			}
			return cli.PrintResult(c, asJSON, report, printUsage)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	addLabelSelectorFlag(c, &query.Labels)
	c.Flags().StringVar(&query.Month, "month", "", "a month such as 2027-03; the default is the current one")
	c.Flags().BoolVar(&asCSV, "csv", false, "print a row for each site, link and purpose, for a spreadsheet")
	return c
}

// fetchUsage reads all pages.
func fetchUsage(ctx context.Context, mesh *client.Client, query admin.UsageQuery) (admin.UsageReport, error) {
	sites := []admin.SiteUsage{}
	for {
		page, err := mesh.SiteUsage(ctx, query)
		sites = append(sites, page.Sites...)
		if err != nil || page.Next == "" {
			return admin.UsageReport{Month: page.Month, Sites: sites}, err
		}
		query.Month = page.Month
		query.After = page.Next
	}
}

func printUsage(out io.Writer, report admin.UsageReport) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SITE\tMETERED\tOF WHICH PINS\tPULLS\tPOLLS\tUNMETERED\tUNKNOWN DAYS\tKNOWN UNTIL\tDETAILS")
	byRepo := map[string]int64{}
	for _, s := range report.Sites {
		sizes := []string{"unknown", "-", "-", "-", "unknown"}
		if s.Metered != nil && s.Unmetered != nil {
			for i, n := range []int64{s.Metered.Bytes, s.Metered.Pins, s.Metered.Pulls, s.Metered.Polls, s.Unmetered.Bytes} {
				sizes[i] = cli.FormatSize(n)
			}
			for repo, n := range s.Metered.Repositories {
				byRepo[repo] += n
			}
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n",
			s.Site, strings.Join(sizes, "\t"), s.UnknownDays, cli.FormatLocalTime(s.KnownUntil), s.DescribeCondition())
	}
	if err := w.Flush(); err != nil {
		return err
	}

	fmt.Fprintln(out, summarizeUsage(report))
	largestFirst := func(a, b string) int { return cmp.Or(cmp.Compare(byRepo[b], byRepo[a]), cmp.Compare(a, b)) }
	repos := slices.SortedFunc(maps.Keys(byRepo), largestFirst)
	for _, repo := range repos[:min(len(repos), maxPrintedRepositories)] {
		fmt.Fprintf(out, "  %s metered for %s\n", cli.FormatSize(byRepo[repo]), repo)
	}
	return nil
}

// summarizeUsage returns a text such as "traffic in 2027-03: 45 MiB metered, 1.2 GiB unmetered".
func summarizeUsage(report admin.UsageReport) string {
	var metered, unmetered int64
	var known, incomplete int
	for _, s := range report.Sites {
		if s.Metered != nil && s.Unmetered != nil {
			known++
			metered += s.Metered.Bytes
			unmetered += s.Unmetered.Bytes
		}
		if s.UnknownDays > 0 {
			incomplete++
		}
	}

	text := "traffic in " + report.Month + ": "
	if known == 0 {
		return text + "unknown"
	}
	text += cli.FormatSize(metered) + " metered, " + cli.FormatSize(unmetered) + " unmetered"
	if incomplete > 0 {
		text += ", without the unknown days of " + cli.Pluralize(incomplete, "site")
	}
	return text
}

// printTrafficOfMonth prints the line of edge list --cost. It omits that if there are no sites, or the centre has no logbooks.
func printTrafficOfMonth(c *cobra.Command, mesh *client.Client, sites admin.SiteSelector) error {
	report, err := fetchUsage(c.Context(), mesh, admin.UsageQuery{SiteSelector: sites})
	if client.StatusCode(err) == http.StatusNotFound {
		return nil
	}
	if err == nil {
		_, err = fmt.Fprintln(c.OutOrStdout(), summarizeUsage(report))
	}
	return err
}

// printUsageAsCSV prints rows whose bytes add up to the traffic. The bytes of a site without a known day are empty.
func printUsageAsCSV(out io.Writer, report admin.UsageReport) error {
	rows := [][]string{{"month", "site", "link", "purpose", "repository", "bytes", "known_days", "unknown_days"}}
	for _, s := range report.Sites {
		addRow := func(link, purpose, repo, bytes string) {
			row := []string{report.Month, s.Site, link, purpose, repo, bytes, strconv.Itoa(s.KnownDays), strconv.Itoa(s.UnknownDays)}
			for i, cell := range row {
				row[i] = escapeFormula(cell)
			}
			rows = append(rows, row)
		}
		addLink := func(link string, usage admin.LinkUsage) {
			otherPins := usage.Pins
			for _, repo := range slices.Sorted(maps.Keys(usage.Repositories)) {
				bytes := min(usage.Repositories[repo], otherPins) // a buffered byte may be read after the link has changed
				addRow(link, "pins", repo, strconv.FormatInt(bytes, 10))
				otherPins -= bytes
			}
			addRow(link, "pins", "", strconv.FormatInt(otherPins, 10))
			addRow(link, "pulls", "", strconv.FormatInt(usage.Pulls, 10))
			addRow(link, "polls", "", strconv.FormatInt(usage.Polls, 10))
		}

		if s.Metered == nil || s.Unmetered == nil {
			addRow("", admin.LogbookUnknown, "", "")
			continue
		}
		addLink("metered", *s.Metered)
		addLink("unmetered", *s.Unmetered)
	}
	return csv.NewWriter(out).WriteAll(rows)
}

// escapeFormula keeps a spreadsheet from evaluating a cell.
func escapeFormula(cell string) string {
	if text := strings.TrimSpace(cell); text != "" && strings.ContainsAny(text[:1], "=+-@") {
		return "'" + cell
	}
	return cell
}
