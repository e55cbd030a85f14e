package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// ScanUnavailable is the state in a TagInfo or in ImageDetails if the node could not look the image up in time.
const ScanUnavailable ScanState = "unavailable"

// SeverityCount is the number of findings of one severity.
type SeverityCount struct {
	Severity string
	Count    int
}

// List returns the severities that have findings, the highest first.
func (c SeverityCounts) List() []SeverityCount {
	all := []SeverityCount{{"critical", c.Critical}, {"high", c.High}, {"medium", c.Medium}, {"low", c.Low}, {"unknown", c.Unknown}}
	return slices.DeleteFunc(all, func(one SeverityCount) bool { return one.Count == 0 })
}

// DescribeGap says why the image may have more findings than are counted. It returns "" after a complete scan.
func (s FindingSummary) DescribeGap() string {
	switch {
	case s.State == ScanComplete:
		return ""
	case s.State == ScanFailed:
		return "scan failed"
	case s.State == ScanEmpty:
		return s.Gap.describe()
	case s.State == ScanMissing && !s.Scanned.IsZero():
		return "partly scanned"
	}
	return string(cmp.Or(s.State, ScanUnavailable))
}

func (g ScanGap) describe() string {
	switch g {
	case GapEndOfLife:
		return "OS past end of life"
	case GapUnsupportedOS:
		return "OS not supported"
	case GapUnknownCoverage:
		return "OS coverage unknown"
	case GapSkippedPackages:
		return "packages skipped"
	}
	return "packages not recognised"
}

// String returns a text such as "1 critical, 4 low" or "scan failed, 2 high". Only a complete scan gives "none found".
func (s FindingSummary) String() string {
	var parts []string
	if gap := s.DescribeGap(); gap != "" {
		parts = append(parts, gap)
	}
	for _, one := range s.Counts.List() {
		parts = append(parts, fmt.Sprintf("%d %s", one.Count, one.Severity))
	}
	return cmp.Or(strings.Join(parts, ", "), "none found")
}

// DescribeOldestDatabase returns a text such as "the database is 9 hours old" for the oldest scan of the tags, or "" without any.
func DescribeOldestDatabase(tags []TagInfo, now time.Time) string {
	var built []time.Time
	for _, tag := range tags {
		if tag.Findings != nil && !tag.Findings.Scanned.IsZero() {
			built = append(built, tag.Findings.Database)
		}
	}
	if len(built) == 0 {
		return ""
	}
	return ScanInfo{Database: slices.MinFunc(built, time.Time.Compare)}.DescribeAge(now)
}

// Name returns the platform, or the short digest if none is known.
func (p PlatformFindings) Name() string { return cmp.Or(p.Platform, ShortDigest(p.Digest)) }

// MergedFinding is a finding with the names of the platforms that have it.
type MergedFinding struct {
	Finding
	Platforms []string
}

// MergePlatforms returns up to limit findings of all platforms, each once and the most severe first.
func (f ImageFindings) MergePlatforms(limit int) []MergedFinding {
	type key struct{ id, severity, pkg, version, fixedIn string }
	var merged []MergedFinding
	positions := map[key]int{}
	for _, p := range f.Platforms {
		for _, one := range p.Findings {
			k := key{one.ID, one.Severity, one.Package, one.Version, one.FixedIn}
			i, isListed := positions[k]
			if !isListed {
				i = len(merged)
				positions[k] = i
				merged = append(merged, MergedFinding{Finding: one})
			}
			merged[i].Platforms = append(merged[i].Platforms, p.Name())
		}
	}
	ascending := []string{"low", "medium", "high", "critical"}
	slices.SortStableFunc(merged, func(a, b MergedFinding) int {
		return slices.Index(ascending, b.Severity) - slices.Index(ascending, a.Severity)
	})
	return merged[:min(len(merged), limit)]
}
