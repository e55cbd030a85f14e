package syncs

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestHelmVersionsWithBuildMetadata(t *testing.T) {
	ascending := strings.Fields("1.1.0 1.2.0_up3.4.5 1.3.0-rc.1_up3.5.0 v1.3.0_up3.5.0-b.1 1.10.0 1.2.0_a_b 2024_01")
	for want, sync := range map[string]admin.Sync{
		"v1.3.0_up3.5.0-b.1 1.10.0":                    {Newest: 2},
		"1.2.0_up3.4.5 v1.3.0_up3.5.0-b.1":             {Semver: ">1.1, <1.10"},
		"1.3.0-rc.1_up3.5.0 v1.3.0_up3.5.0-b.1 1.10.0": {Semver: ">=1.3.0-0"},
	} {
		f, err := compileTagFilter(sync)
		if got := strings.Join(f.selectTags(ascending), " "); err != nil || got != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
	sorted := slices.Clone(ascending)
	slices.Reverse(sorted)
	slices.SortFunc(sorted, CompareVersions)
	if !slices.Equal(sorted, ascending) {
		t.Errorf("the order is %q", sorted)
	}
}

func TestCandidatesDoNotDisplaceTheCurrentRelease(t *testing.T) {
	tags := strings.Fields("1.8.0 1.9.0 v1.9 1.9.0-alpine 2.0.0-rc1 2.0.0-rc1-alpine 2.0.0-rc2 latest")
	for _, row := range []struct {
		sync          admin.Sync
		blocked, want string
	}{
		{admin.Sync{Newest: 1, Semver: ">=1.0.0-0"}, "", "1.9.0 v1.9 2.0.0-rc2"},
		{admin.Sync{Newest: 1, Semver: ">=1.0.0-0"}, "1.9.0 v1.9", "1.8.0 2.0.0-rc2"},
		{admin.Sync{Newest: 1, Semver: ">=1.0.0-0", Tags: []string{"*-alpine"}}, "", "1.9.0-alpine 2.0.0-rc1-alpine"},
		{admin.Sync{Newest: 1, Semver: ">=2.0.0-0"}, "", "2.0.0-rc2"},
		{admin.Sync{Newest: 1}, "", "1.9.0 v1.9"},
	} {
		f, err := compileTagFilter(row.sync)

		got := strings.Join(f.selectTags(tags, strings.Fields(row.blocked)...), " ")

		if err != nil || got != row.want {
			t.Errorf("%+v without %q selects %q, %v; want %q", row.sync, row.blocked, got, err, row.want)
		}
	}
}
