package imagecmd

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestVulnerabilitiesStayTextAndNeverLookClean(t *testing.T) {
	t.Parallel()
	const text = "a\x1b[2J\n\t\u202e"
	now := time.Date(2026, 1, 2, 9, 0, 0, 0, time.UTC)
	image := admin.VulnerableImage{Repository: "app", Tags: []string{"1"}, Blocked: true, PlatformFindings: admin.PlatformFindings{
		OS: text, Findings: []admin.Finding{{ID: text, Package: text, FixedIn: text}},
		Summary: admin.FindingSummary{State: admin.ScanFailed, Scanned: now, Counts: admin.SeverityCounts{High: 1}},
	}}
	answer := admin.Vulnerabilities{
		Scan: admin.ScanInfo{Database: now.Add(-9 * time.Hour)}, Images: []admin.VulnerableImage{image}, Unknown: admin.ScanUnknowns{Failed: 1},
	}
	for search, want := range map[string]string{"": "failed ? 1 ? ? ?", "a": `app:1 (blocked, as of 2026-01-02) - a\x1b[2J\n\t\u202e`} {
		var out strings.Builder
		err := printVulnerabilities(&out, answer, search, now)
		got := out.String()
		isText := strings.Count(got, "\n") == 3 && !strings.ContainsAny(got, "\x1b\u202e")
		hasUnknowns := strings.HasSuffix(got, "unknown: 1 scan has failed; the database is 9 hours old\n")
		if err != nil || !isText || !hasUnknowns || !strings.Contains(strings.Join(strings.Fields(got), " "), want) {
			t.Errorf("%q, %v", got, err)
		}
	}
}

func TestEmptyVulnerabilitySearchExplainsItsTerm(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	err := printVulnerabilities(&out, admin.Vulnerabilities{}, "pos/till:stable", time.Time{})
	for _, want := range []string{"the ID or package pos/till:stable", "PACKAGE@VERSION", "flotilla inspect"} {
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("%q lacks %q: %v", out.String(), want, err)
		}
	}
}
