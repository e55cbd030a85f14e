package admin_test

import (
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestDescribeSaving(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		bytes, size int64
		want        string
	}{
		{23 << 10, 1000 << 10, "instead of 1000 KiB (97.7 % saved)"},
		{1, 1 << 30, "instead of 1.0 GiB (99.9 % saved)"},
		{0, 1 << 20, "instead of 1.0 MiB (100.0 % saved)"},
		{1 << 20, 1 << 20, "in full"},
		{1<<20 + 100, 1 << 20, "in full"},
		{2 << 20, 1 << 20, "for 1.0 MiB of layers (nothing saved)"},
	} {
		if got := admin.DescribeSaving(row.bytes, row.size); got != row.want {
			t.Errorf("a download of %d bytes for %d is described as %q, want %q", row.bytes, row.size, got, row.want)
		}
	}
}

func TestServedAndDesiredVersionsInWords(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ serves, state, described, summarized string }{
		{"v2", admin.SiteComplete, "v2", "v2"},
		{"v1 → v2", admin.SiteStaged, "v1 (desired: v2, downloaded)", "v1, desired v2"},
		{"v1 → v2 + v3", admin.SiteCopying, "v1 (desired: v2 + v3)", "v1, desired v2 + v3"},
		{"none → 4 versions", admin.SiteCopying, "none (desired: 4 versions)", "none, desired 4 versions"},
		{"till v1 → v3, pay v1", admin.SiteCopying, "till v1 (desired: v3), pay v1", "till v1 (desired: v3), pay v1"},
	} {
		site := admin.Site{Serves: row.serves, State: row.state}
		if got := site.DescribeServes(); got != row.described {
			t.Errorf("%q at a %s site is described as %q, want %q", row.serves, row.state, got, row.described)
		}
		if got := site.SummarizeServes(); got != row.summarized {
			t.Errorf("%q at a %s site is summarized as %q, want %q", row.serves, row.state, got, row.summarized)
		}
	}
}

func TestAuditDiffNamesPausesAndResumes(t *testing.T) {
	t.Parallel()
	got := admin.FormatAuditDiff([]admin.AuditChange{
		{Key: "site/a", Field: "settings.resume.centre", After: "hold-new-tags"},
		{Key: "site/a", Field: "settings.resume.hash", After: "paused"},
		{Key: "site/b", Field: "settings.resume.hash", Before: "paused", After: "395d"},
	}, 0)
	if want := []string{"~ site/a: paused", "~ site/b: resumed"}; !slices.Equal(got, want) {
		t.Errorf("a pause and a resume are printed as %q, want %q", got, want)
	}
}
