package fleetcmd

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestCostAndForecastAsText(t *testing.T) {
	t.Parallel()
	layer := admin.WholeLayer{Image: "pos/till:v2", Digest: "sha256:0123456789abcdef", Sites: 2, Bytes: 2 << 20, Reason: "unknown_encoder"}.Explain(true)
	limits := admin.ForecastLimits{BudgetPercent: 250, OverBudget: 2, Days: 3, Duration: time.Minute}
	var out strings.Builder
	for _, cost := range []admin.LinkCost{{Unreported: 1}, {Sites: 1, Size: 4 << 20, Bytes: 2 << 20, Whole: []admin.WholeLayer{layer}}, {Sites: 1, Unfinished: 1, Bytes: 1 << 20}} {
		if err := printSiteDetails(&out, admin.SiteDetails{LastUpdate: &cost}); err != nil {
			t.Fatal(err)
		}
	}
	err := printForecast(&out, admin.Forecast{
		Sites: 4, Size: 400 << 20, Bytes: 4 << 20, ForecastLimits: limits, Whole: []admin.WholeLayer{layer},
		Groups: []admin.ForecastGroup{{Sites: 4, Names: []string{"a", "b", "c"}, Size: 100 << 20, Bytes: 1 << 20, IsUnknown: true}},
	})
	if err != nil {
		t.Fatal(err)
	}
	text := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{
		"last update: not reported site:",
		"last update: downloaded 2.0 MiB instead of 4.0 MiB (50.0 % saved) full download: 2.0 MiB of pos/till:v2, layer",
		"remedy: push it with --compression-level 3",
		"last update: downloaded 1.0 MiB so far",
		"4 (a, b, c, ...) unknown 100 MiB 1.0 MiB -",
		"total: 4.0 MiB to download instead of 400 MiB (99.0 % saved) for 4 sites; up to 250 % of the daily budget, 1m0s at the rate limit, 3 days; over today's budget at 2 sites; the table is per site",
		"to download in full at 2 sites: 2.0 MiB of pos/till:v2",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the output lacks %q:\n%s", want, &out)
		}
	}
}

func TestEdgeListPrintsTheCostOnRequest(t *testing.T) {
	t.Parallel()
	layer := admin.WholeLayer{Image: "pos/till:v2", Digest: "sha256:0123456789abcdef", Sites: 2, Bytes: 2 << 20, Reason: "unknown_encoder"}.Explain(true)
	var list admin.SiteList
	list.Counts = map[string]int{"complete": 3}
	list.LastUpdates = admin.LinkCost{Sites: 2, Unreported: 1, Size: 8 << 20, Bytes: 2 << 20, Whole: []admin.WholeLayer{layer}}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/site-usage") {
			site := admin.SiteUsage{Metered: &admin.LinkUsage{Bytes: 45 << 20}, Unmetered: &admin.LinkUsage{}}
			_ = json.NewEncoder(w).Encode(admin.UsageReport{Month: "2027-03", Sites: []admin.SiteUsage{site}})
			return
		}
		_ = json.NewEncoder(w).Encode(list)
	}))
	defer srv.Close()
	run := func(flags ...string) string {
		var out strings.Builder
		c := edgeListCommand()
		c.SetOut(&out)
		c.SetArgs(append(flags, "--server", strings.Replace(srv.URL, "://", "://ann:secret@", 1)))
		if err := c.ExecuteContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		return out.String()
	}
	plain := run()
	if !strings.HasSuffix(plain, "3 sites: 3 complete\n") {
		t.Errorf("without --cost, the counts are not the last line:\n%s", plain)
	}
	want := plain + `last updates: 2 sites downloaded 2.0 MiB instead of 8.0 MiB (75.0 % saved); not reported by 1 site
  downloaded in full by 2 sites: 2.0 MiB of pos/till:v2, layer sha256:0123456789ab: it is zstd:chunked at a level that the site cannot reproduce
    remedy: push it with --compression-level 3
traffic in 2027-03: 45 MiB metered, 0 B unmetered
`
	if got := run("--cost"); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if got := run("--cost", "--json"); !json.Valid([]byte(got)) {
		t.Errorf("with --json, the output is not JSON:\n%s", got)
	}
}
