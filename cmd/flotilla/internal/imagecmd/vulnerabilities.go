package imagecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// VulnerabilitiesCommand builds the command "vulnerabilities".
func VulnerabilitiesCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "vulnerabilities [ID]",
		Short: "Show which images have a vulnerability, and where they are served or run",
		Long: `Show the images in which flotilla scan has found a vulnerability, and the sites, clusters
and zones that have them. ID may also be an alias or an advisory, a part of the name of a
package or of its source package, or PACKAGE@VERSION, in any letter case. Without it, the
command lists all images by severity. The last lines say what is unknown; --json names every
place. Only administrators and auditors see the names of sites.
It exits with 1 if there is no usable scan result.`,
		Example: `  flotilla vulnerabilities CVE-2021-44228
  flotilla vulnerabilities log4j --json`,
		Args: cli.AtMostOneArgument("ID or package"),
		RunE: func(c *cobra.Command, args []string) error {
			query := admin.VulnerabilityQuery{AllPlaces: asJSON}
			if len(args) > 0 {
				query.Search = strings.TrimSpace(args[0])
			}
			answer, err := r.Client().Vulnerabilities(c.Context(), query)
			if err != nil {
				return err
			}
			err = cli.PrintResult(c, asJSON, answer, func(out io.Writer, answer admin.Vulnerabilities) error {
				return printVulnerabilities(out, answer, query.Search, time.Now())
			})
			if err == nil && answer.Scan.Problem != "" {
				return errors.New(inspect.Escape(answer.Scan.Problem, ""))
			}
			return err
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func printVulnerabilities(out io.Writer, answer admin.Vulnerabilities, search string, now time.Time) error {
	image := "image"
	if answer.Unknown.ImagesHidden {
		image = "image that you may pull"
	}

	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	switch {
	case len(answer.Images) > 0 && search == "":
		printImagesBySeverity(w, answer)
	case len(answer.Images) > 0:
		printMatchingFindings(w, answer)
	case search == "":
		printEscapedRow(w, "no "+image+" is in use or scanned")
	case answer.Scan.Problem == "":
		printEscapedRow(w, "no scanned "+image+" has a finding for the ID or package "+search)
		printEscapedRow(w, "search for a whole ID, a part of a package's name, or PACKAGE@VERSION with the whole version")
		printEscapedRow(w, "to see the findings of one image, run flotilla inspect IMAGE")
	}
	unknown := "unknown: " + cmp.Or(answer.Unknown.String(), "nothing")
	if answer.Scan.Problem == "" {
		unknown += "; " + answer.Scan.DescribeAge(now)
	}
	printEscapedRow(w, unknown)
	for _, site := range answer.Unknown.Sites {
		printEscapedRow(w, "  site "+site.Name+": "+site.Why)
	}
	return w.Flush()
}

func printImagesBySeverity(w io.Writer, answer admin.Vulnerabilities) {
	printEscapedRow(w, "IMAGE", "PLATFORM", "OS", "STATE", "CRITICAL", "HIGH", "MEDIUM", "LOW", "UNKNOWN", "WHERE")
	for _, image := range answer.Images {
		row := []string{nameVulnerableImage(image, answer.Scan), image.Platform, image.OS, describeScanState(image.Summary)}
		c := image.Summary.Counts
		for _, n := range []int{c.Critical, c.High, c.Medium, c.Low, c.Unknown} {
			if n == 0 && image.Summary.State != admin.ScanComplete {
				row = append(row, "?")
			} else {
				row = append(row, strconv.Itoa(n))
			}
		}
		printEscapedRow(w, append(row, image.Places.String())...)
	}
}

func printMatchingFindings(w io.Writer, answer admin.Vulnerabilities) {
	printEscapedRow(w, "IMAGE", "PLATFORM", "ID", "SEVERITY", "PACKAGE", "FIXED IN", "WHERE")
	for _, image := range answer.Images {
		name := nameVulnerableImage(image, answer.Scan)
		for _, f := range image.Findings {
			printEscapedRow(w, name, image.Platform, f.ID, f.Severity, describePackage(f), f.FixedIn, image.Places.String())
		}
	}
}

// describeScanState returns a text such as "scanned" or "empty:end-of-life", without a space of its own, because scripts split rows.
func describeScanState(summary admin.FindingSummary) string {
	if summary.Gap == "" {
		return string(summary.State)
	}
	return string(summary.State) + ":" + string(summary.Gap)
}

// describePackage names the source too, because that may be what the search has matched.
func describePackage(f admin.Finding) string {
	if f.Source == "" {
		return f.Package + " " + f.Version
	}
	return f.Package + " " + f.Version + " (from " + f.Source + ")"
}

func nameVulnerableImage(image admin.VulnerableImage, scan admin.ScanInfo) string {
	var notes []string
	if image.Blocked {
		notes = append(notes, "blocked")
	}
	if image.Deleted {
		notes = append(notes, "deleted")
	}
	if s := image.Summary; !s.Scanned.IsZero() && (s.State == admin.ScanFailed || s.Database.Before(scan.Database)) {
		notes = append(notes, "as of "+s.Scanned.UTC().Format(time.DateOnly))
	}
	if len(notes) == 0 {
		return image.Name()
	}
	return image.Name() + " (" + strings.Join(notes, ", ") + ")"
}

// printEscapedRow keeps a cell from steering the terminal, and from adding a column or a row.
func printEscapedRow(w io.Writer, cells ...string) {
	for i := range cells {
		cells[i] = cmp.Or(inspect.Escape(cells[i], ""), "-")
	}
	fmt.Fprintln(w, strings.Join(cells, "\t"))
}
