package buildinfo

import (
	"os"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/Masterminds/semver/v3"
)

func TestBuildOf(t *testing.T) {
	t.Parallel()
	const release, suffix = "v" + sourceVersion, "20260102030405-0123456789ab"
	vcs := []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef0123"}, {Key: "vcs.time", Value: "2026-01-02T03:04:05Z"}}
	for _, row := range []struct {
		name    string
		main    string
		vcs     []debug.BuildSetting
		version string
		long    string
	}{
		{"go install of the release", release, nil, release, release + " (go"},
		{"go install of a commit", "v0.0.0-" + suffix, nil, release + "-dev." + suffix, " (go"},
		{"a release candidate", release + "-rc.1", vcs, release + "-rc.1", "(commit"},
		{"a checkout", "v0.3.1-0." + suffix, vcs, release + "-dev." + suffix, "(commit 0123456789ab of 2026-01-02, go"},
		{"a checkout with changes", "v0.0.0-" + suffix + "+dirty", vcs, release + "-dev." + suffix + "+dirty", "(commit"},
		{"a checkout without a version", "(devel)", vcs, release + "-dev." + suffix, "(commit"},
		{"a folder without a repository", "(devel)", nil, release + "-dev", "-dev (go"},
	} {
		b := Parse(&debug.BuildInfo{Main: debug.Module{Version: row.main}, Settings: row.vcs}, true)
		if b.Version != row.version || !strings.Contains(b.FullVersion(), row.long) {
			t.Errorf("%s: version %q, in full %q", row.name, b.Version, b.FullVersion())
		}
		// Helm orders charts with this library. The last release called itself the first of these, and its chart the second.
		for _, earlier := range []string{"v0.0.0-20261228114602-878880970829", "0.1.0", "0.3.0", "0.4.0"} {
			if v := semver.MustParse(b.Version); !v.GreaterThan(semver.MustParse(earlier)) || v.GreaterThan(semver.MustParse(release)) {
				t.Errorf("%s is not between %s and %s", v, earlier, release)
			}
		}
	}
}

func TestOneVersionNamesEverything(t *testing.T) {
	t.Parallel()
	chart, err := os.ReadFile("../../../../deploy/helm/Chart.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, field := range []string{"version", "appVersion"} {
		if want := "\n" + field + ": " + sourceVersion + "\n"; !strings.Contains(strings.ReplaceAll(string(chart), `"`, ""), want) {
			t.Errorf("Chart.yaml lacks %q", want)
		}
	}
}
