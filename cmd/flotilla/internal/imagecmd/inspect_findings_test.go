package imagecmd

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestTagsPrintFindings(t *testing.T) {
	t.Parallel()
	for want, summary := range map[string]*admin.FindingSummary{
		"-":                       nil,
		"none-found":              {State: admin.ScanComplete},
		"1-critical,4-low":        {State: admin.ScanComplete, Counts: admin.SeverityCounts{Critical: 1, Low: 4}},
		"scan-failed,2-high":      {State: admin.ScanFailed, Counts: admin.SeverityCounts{High: 2}},
		"packages-not-recognised": {State: admin.ScanEmpty},
		"not-scanned":             {State: admin.ScanMissing},
		"unavailable":             {},
		"of-a-later-version":      {State: "of a later version"},
	} {
		var out strings.Builder
		err := printTags(&out, admin.TagList{Tags: []admin.TagInfo{{Tag: "v1", Findings: summary}}})
		hasColumn := strings.Contains(out.String(), "PULLED  FINDINGS\n")
		if err != nil || !strings.HasSuffix(out.String(), "  "+want+"\n") || hasColumn != (summary != nil) {
			t.Errorf("want %s: %v\n%s", want, err, &out)
		}
	}
}

func TestInspectPrintsFindings(t *testing.T) {
	t.Parallel()
	const evil = "\x1b[2J"
	summary := admin.FindingSummary{
		State: admin.ScanFailed, Counts: admin.SeverityCounts{High: 25}, Scanned: time.Now(), Database: time.Now().Add(-10 * 24 * time.Hour),
	}
	scan := admin.PlatformFindings{Platform: "linux/arm64", OS: "alpine" + evil, Error: "denied" + evil, Summary: summary}
	for i := range 25 {
		scan.Findings = append(scan.Findings, admin.Finding{ID: fmt.Sprintf("CVE-%d", i), Severity: "high", Package: evil, FixedIn: "1.2.5-r1"})
	}
	found := admin.ImageFindings{Scan: admin.ScanInfo{Database: time.Now()}, Summary: summary, Platforms: []admin.PlatformFindings{scan}}
	var out strings.Builder
	if err := printImageDetails(&out, admin.ImageDetails{Findings: &found}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"scan failed, 25 high (denied", "10 days old", "alpine", "1.2.5-r1  linux/arm64", "and 5 more findings"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, &out)
		}
	}
	if strings.Contains(out.String(), evil) || strings.Contains(out.String(), "CVE-20") {
		t.Errorf("the output is not escaped, or too long: %q", &out)
	}
}
