package main

import (
	"runtime/debug"
	"strings"
	"testing"
)

func TestBuildOf(t *testing.T) {
	t.Parallel()
	vcs := []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef0123"}, {Key: "vcs.time", Value: "2026-01-02T03:04:05Z"}}
	for _, row := range []struct {
		name    string
		main    string
		vcs     []debug.BuildSetting
		version string
		long    string
	}{
		{"go install of a version", "v1.2.3", nil, "v1.2.3", "v1.2.3 (go"},
		{"a checkout", "v1.2.4-0.20260102030405-0123456789ab", vcs, "v1.2.4-0.20260102030405-0123456789ab", "(commit 0123456789ab of 2026-01-02, go"},
		{"a checkout without a version", "(devel)", vcs, "devel-0123456789ab", "devel-0123456789ab (commit"},
		{"a folder without a repository", "(devel)", nil, "devel", "devel (go"},
	} {
		b := parseBuildInfo(&debug.BuildInfo{Main: debug.Module{Version: row.main}, Settings: row.vcs}, true)
		if b.version != row.version || !strings.Contains(b.fullVersion(), row.long) {
			t.Errorf("%s: version %q, in full %q", row.name, b.version, b.fullVersion())
		}
	}
	if b := parseBuildInfo(nil, false); b.version != "unknown" {
		t.Errorf("without information: %q", b.version)
	}
}
