package imagecmd

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

const maxInspectedFindings = 20

// addFindingsField writes the summary of found, which may be nil.
func addFindingsField(t escapedTable, found *admin.ImageFindings) {
	if found == nil {
		return
	}
	scan := found.Scan
	scan.Database = found.Summary.Database // the last run may have skipped this image
	lines := []string{found.Summary.String()}
	if scan.Problem != "" || !found.Summary.Scanned.IsZero() {
		lines = append(lines, scan.DescribeAge(time.Now()))
	}
	if scan.Old {
		lines = append(lines, "the result is out of date")
	}
	t.addField("Findings:", lines...)
}

// addFindingsSections writes the scan of each platform, and the most severe findings. found may be nil.
func addFindingsSections(t escapedTable, found *admin.ImageFindings) {
	if found == nil || found.Scan.Problem != "" {
		return
	}
	t.startSection("SCAN OF", "DETECTED OS", "SCANNED", "FINDINGS")
	for _, p := range found.Platforms {
		outcome := p.Summary.String()
		if p.Error != "" {
			outcome += " (" + p.Error + ")"
		}
		t.addRow(p.Name(), cmp.Or(p.OS, "-"), cli.FormatLocalTime(p.Summary.Scanned), outcome)
	}
	listed := found.MergePlatforms(maxInspectedFindings)
	if len(listed) > 0 {
		t.startSection("SEVERITY", "ID", "PACKAGE", "VERSION", "FIXED IN", "FOUND IN")
	}
	for _, f := range listed {
		t.addRow(f.Severity, f.ID, f.Package, cmp.Or(f.Version, "-"), cmp.Or(f.FixedIn, "-"), strings.Join(f.Platforms, ","))
	}
	if omitted := found.Summary.Counts.Total() - len(listed); omitted > 0 {
		t.addRow(fmt.Sprintf("and %s; --json lists them", cli.Pluralize(omitted, "more finding")))
	}
}

// formatFindingsCell returns a text such as "1-critical,4-low". It has no space, because scripts split tables into columns.
func formatFindingsCell(summary *admin.FindingSummary) string {
	if summary == nil {
		return "-"
	}
	return strings.NewReplacer(", ", ",", " ", "-").Replace(inspect.Escape(summary.String(), ""))
}
