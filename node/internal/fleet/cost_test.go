package fleet

import (
	"fmt"
	"math"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

func newCost(image digest.Digest, reason string) *sitelist.Cost {
	layer := sitelist.WholeLayer{Digest: digest.FromString("layer"), Size: 900, Bytes: 900, Reason: reason}
	return &sitelist.Cost{
		Updated: time.Now(), Size: 5000, Bytes: 1000, WholeBytes: map[string]int64{reason: 900},
		Images: []sitelist.ImageCost{{
			Name: sitelist.Name{Repo: "pos/till", Tag: "stable"}, ID: sitelist.ReferrerID(image), Size: 5000, Bytes: 1000, Whole: []sitelist.WholeLayer{layer},
		}},
	}
}

// reportCost reports the current list as complete, and returns whether the node asks for the cost.
func (s *testSite) reportCost(node int, id string, cost *sitelist.Cost) (isWanted bool) {
	report := sitelist.Report{Instance: "one", Complete: s.list.Hash, Current: s.list.Hash, CostID: id, Cost: cost}
	answer := s.m.send(node, http.MethodPut, sitelist.ReportPath, s.credentials(), toJSON(report))
	return strings.Contains(answer.body, `"wantsCost":true`)
}

func TestCostOfSitesAndOfTheFleet(t *testing.T) {
	m := newTestMesh(t, 0)
	image := m.push("pos/till", "stable", "one", "")
	m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
	sites := map[string]*testSite{}
	for _, name := range []string{"a", "b", "newer", "older"} {
		sites[name] = m.addSite(name, "pos/**")
		sites[name].update()
	}
	sites["older"].reportCost(0, "", nil)
	sites["newer"].reportCost(0, "1", newCost(image, "a_later_reason"))
	if !sites["a"].reportCost(0, "1", nil) || sites["a"].reportCost(0, "1", newCost(image, "no_base")) || sites["a"].reportCost(0, "1", nil) {
		t.Error("a node must ask for a cost exactly while it lacks it")
	}
	sites["b"].reportCost(1, "1", newCost(image, "no_base"))
	sites["b"].reportCost(0, "1", nil) // behind a load balancer

	list, err := m.admin.Sites(t.Context(), admin.SiteQuery{})
	m.must(err)
	found, err := m.admin.WhereAtSites(t.Context(), "pos/till", "stable", admin.SiteSelector{Site: "*"})
	m.must(err)
	for _, cost := range []admin.LinkCost{list.LastUpdates, found.Rollout.Cost} {
		if text := cost.SummarizeSites(); text != "3 sites downloaded 2.9 KiB instead of 15 KiB (80.0 % saved); not reported by 1 site" {
			t.Error(text)
		}
		if w := cost.Whole; len(w) != 2 || w[0].Sites != 2 || w[0].Bytes != 1800 || w[1].Reason != "other" {
			t.Errorf("whole layers: %+v", w)
		}
	}
	if text := sites["older"].wantState(admin.SiteComplete).LastUpdate.Summarize(); text != "not reported" {
		t.Errorf("an older site: %s", text)
	}
	sites["a"].reportCost(0, "2", nil)
	if got := sites["a"].wantState(admin.SiteComplete).LastUpdate; got.Unreported != 1 {
		t.Errorf("an outdated cost is shown: %+v", got)
	}
}

func TestMalformedCostIsBoundedAndKeepsTheReport(t *testing.T) {
	m := newTestMesh(t, 0)
	image := m.push("pos/till", "stable", "one", "")
	m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
	site := m.addSite("shop", "pos/**")
	site.update()
	cost := newCost(image, "\x1b[2J")
	cost.Size = -1
	cost.Bytes = math.MaxInt64
	for i := range 300 {
		cost.WholeBytes[fmt.Sprint("reason", i)] = math.MaxInt64
		cost.Kept = append(cost.Kept, sitelist.ReferrerID(image), "<b>")
		cost.Formats = append(cost.Formats, strings.Repeat("f", 32))
		for _, repo := range []string{"<b>", strings.Repeat("r", 100)} {
			cost.Images = append(cost.Images, sitelist.ImageCost{Name: sitelist.Name{Repo: repo, Tag: "v1"}, ID: sitelist.ReferrerID(image)})
		}
	}
	site.reportCost(0, "1", cost)
	got := site.wantState(admin.SiteComplete)
	if stored := toJSON(got.Report.Cost); len(stored) > 2560 || strings.Contains(stored, `\u00`) || got.LastUpdate.Size != 0 || got.LastUpdate.Bytes != 1<<44 {
		t.Errorf("%d bytes: %s", len(stored), stored)
	}
	if _, byReason := m.nodes[0].SumLastUpdates(); len(byReason) >= len(admin.WholeReasons()) || byReason["other"] <= 0 {
		t.Errorf("labels: %v", byReason)
	}
}

func TestLargestSummariesFitIntoAnEntry(t *testing.T) {
	for _, size := range []int{500, maxSummarySize} {
		var changes []metadata.SiteChange
		for !isEntryFull(changes) {
			changes = append(changes, putRecord("", strings.Repeat("x", size-2), 0))
		}
		if n := len(changes); n*size > 4<<20 || n < minFullEntry || (size == 500 && n != maxSummariesPerEntry) {
			t.Errorf("an entry has %d summaries of %d bytes", n, size)
		}
	}
}
