package fleet

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// In these tests sites report to node 1, and the administrator asks node 0.

func TestUnknownIsNotComplete(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.push("pos/till", "stable", "till 1", "")
		m.push("pos/menu", "stable", "menu 1", "")
		shop := m.addSite("shop-1", "pos/**")
		wantAt := func(repo string, complete, unlisted int) {
			t.Helper()
			got, err := m.admin.WhereAtSites(t.Context(), repo, "stable", admin.SiteSelector{Site: "shop-*"})
			m.must(err)
			if got.Complete != complete || got.Unlisted != unlisted || len(got.Lacking) != 1-complete {
				t.Fatalf("%+v, want %d complete and %d unlisted", got, complete, unlisted)
			}
		}
		shop.update()
		shop.wantState(admin.SiteUnknown)
		shop.reportComplete(1)
		if shop.wantState(admin.SiteEmpty).Complete {
			t.Error("a site without images is complete")
		}
		wantAt("pos/till", 0, 1)

		m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
		shop.wantState(admin.SiteCopying)
		wantAt("pos/till", 0, 0)
		shop.update()
		for reason, state := range map[sitelist.Reason]string{
			"": admin.SiteCopying, sitelist.ReasonBudget: admin.SiteWaiting, sitelist.ReasonHeld: admin.SiteHeld, sitelist.ReasonDiskFull: admin.SiteFailing,
		} {
			shop.report(1, sitelist.Report{Current: shop.list.Hash, Reason: reason, Message: "cause", Incomplete: []sitelist.IncompleteImage{{Repo: "pos/till", Tag: "stable"}}})
			if why := shop.wantState(state).Why; (why == "cause") == (state == admin.SiteFailing) {
				t.Errorf("a site that is %s has the details %q", state, why)
			}
		}
		wantAt("pos/till", 0, 0)
		wantAt("pos/menu", 1, 0)
		shop.report(1, sitelist.Report{Current: strings.Repeat("0", len(shop.list.Hash)), Reason: sitelist.ReasonBudget, Message: "cause"})
		if why := shop.wantState(admin.SiteWaiting).Why; why != "it has not reported since its desired tags or settings changed; last reported: cause" {
			t.Errorf("a site that waited with an earlier list has the details %q", why)
		}
		shop.report(1, sitelist.Report{Current: shop.list.Hash, IncompleteCount: 2, Incomplete: []sitelist.IncompleteImage{{Repo: "pos/till", Tag: "stable"}}})
		wantAt("pos/menu", 0, 0) // the report was cut
		shop.reportComplete(1)
		shop.wantState(admin.SiteComplete)

		// The site goes silent. Its summary still proves the image that has not changed.
		m.nodes[1].storeSummaries(t.Context(), 0)
		m.skew.Store(int64(offlineTimeout))
		m.push("pos/till", "stable", "till 2", "")
		if shop.wantState(admin.SiteOffline).Complete {
			t.Error("a site that is behind is complete")
		}
		wantAt("pos/till", 0, 0)
		wantAt("pos/menu", 1, 0)
		menu, _ := shop.list.Find(sitelist.Name{Repo: "pos/menu", Tag: "stable"})
		m.push("pos/menu", "", "signature", menu.Digest)
		wantAt("pos/menu", 0, 0)
	})
}

func TestSummariesAreRareAndTellOfSilentSites(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		ctx, leader, hearer := t.Context(), m.nodes[0], m.nodes[1]
		m.push("pos/till", "stable", "till", "")
		silent, alive := m.addSite("silent", "**"), m.addSite("alive", "**")
		m.pin(admin.SitePin{Site: "*", Repo: "**"})
		for _, s := range []*testSite{silent, alive} {
			s.apply(s.poll(1, "0"))
			s.reportComplete(1)
		}
		wantStored := func(got, want int, counts string) {
			t.Helper()
			_, err := leader.syncEvaluation(ctx)
			m.must(err)
			byState, _ := leader.CountStates()
			if states := fmt.Sprint(byState); got != want || states != counts {
				t.Fatalf("%d summaries stored and the states %s, want %d and %s", got, states, want, counts)
			}
		}
		wantStored(hearer.storeSummaries(ctx, minSummaryAge), 2, "map[complete:2]")

		m.skew.Store(int64(time.Hour))
		alive.reportComplete(1)
		wantStored(hearer.storeSummaries(ctx, minSummaryAge), 0, "map[complete:2]")
		wantStored(leader.markOfflineSites(ctx), 1, "map[complete:1 offline:1]")
		if got := fmt.Sprint(leader.Warnings()); !strings.Contains(got, "offline: 1") || strings.Contains(got, "silent") {
			t.Errorf("warnings: %s", got)
		}

		m.want(silent.poll(1, "0"), 204, "")
		wantStored(hearer.storeSummaries(ctx, minSummaryAge), 0, "map[complete:1 offline:1]")
		m.skew.Add(int64(minSummaryAge))
		wantStored(hearer.storeSummaries(ctx, minSummaryAge), 1, "map[complete:2]")
	})
}

func TestClonesAreFoundButRestartsAreNot(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.push("pos/till", "stable", "till", "")
		shop := m.addSite("shop-1", "**")
		m.pin(admin.SitePin{Site: "*", Repo: "**"})
		shop.update()
		report := func(node int, instance string) {
			shop.report(node, sitelist.Report{Instance: instance, Complete: shop.list.Hash, Current: shop.list.Hash})
			m.nodes[node].storeSummaries(t.Context(), 0)
		}
		for _, node := range []string{"a", "b", "a"} { // the site's poller fails over and back
			shop.report(0, sitelist.Report{Instance: "process-" + node, Node: node, Complete: shop.list.Hash, Current: shop.list.Hash})
			shop.wantState(admin.SiteComplete)
		}
		report(0, "earlier")
		report(0, "original")
		report(1, "clone")
		shop.wantState(admin.SiteComplete)
		report(0, "original")
		if shop.wantState(admin.SiteCloned).Complete {
			t.Error("a cloned site is complete")
		}
		m.skew.Store(int64(cloneTTL))
		report(0, "original")
		shop.wantState(admin.SiteComplete)
	})
}

func TestClonesAreFoundThatReportToDifferentNodes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.push("pos/till", "stable", "till", "")
		shop := m.addSite("shop-1", "**")
		m.pin(admin.SitePin{Site: "*", Repo: "**"})
		shop.update()
		report := func(node int, instance string, uptime time.Duration) {
			shop.report(node, sitelist.Report{Instance: instance, Uptime: uptime, Complete: shop.list.Hash, Current: shop.list.Hash})
		}
		report(0, "before-restart", 24*time.Hour)
		m.skew.Store(int64(2 * time.Minute))
		report(1, "original", 2*time.Minute)
		shop.wantState(admin.SiteComplete)
		m.skew.Store(int64(3 * time.Minute))
		report(0, "clone", time.Second)
		shop.wantState(admin.SiteComplete) // so far, it may be another restart
		m.skew.Store(int64(4 * time.Minute))
		report(1, "original", 4*time.Minute)
		shop.wantState(admin.SiteCloned)
	})
}

func TestTheNewestReportCountsAlthoughItRepeatsTheSummary(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.push("pos/till", "stable", "till", "")
		shop := m.addSite("shop-1", "**")
		m.pin(admin.SitePin{Site: "*", Repo: "**"})
		shop.update()
		failure := sitelist.Report{Current: shop.list.Hash, Reason: sitelist.ReasonError}
		shop.report(1, failure)
		m.nodes[1].storeSummaries(t.Context(), 0)
		shop.reportComplete(0)
		m.skew.Store(int64(time.Second))
		shop.report(1, failure)
		list, err := m.nodes[0].ListSites(t.Context(), admin.SiteQuery{SiteSelector: admin.SiteSelector{Site: "*"}})
		m.must(err)
		if list.Counts[admin.SiteFailing] != 1 {
			t.Errorf("states %v, want one failing site", list.Counts)
		}
	})
}

func TestARarePollIsStoredBeforeTheNodeStops(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		shop := m.addSite("ship-1", "**")
		_, err := m.admin.EditSites(t.Context(), admin.SiteSelector{Site: "*"}, admin.SiteEdit{Every: new(time.Hour)})
		m.must(err)
		shop.apply(shop.poll(1, "0"))
		shop.reportComplete(1)
		m.nodes[1].storeSummaries(t.Context(), 0)
		m.skew.Store(int64(3 * time.Hour))
		m.want(shop.poll(1, "0"), 204, "")
		m.nodes[1].Stop(t.Context())
		m.nodes[1].contactsMu.Lock()
		clear(m.nodes[1].contacts) // as a restart does
		m.nodes[1].contactsMu.Unlock()
		shop.wantState(admin.SiteEmpty)
	})
}

func TestEnrolmentCountsAsContact(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("shop-1", "pos/**") // at node 0
		m.await("node 1 to call the new site unknown, and not offline", func() bool {
			states, _ := m.nodes[1].CountStates()
			if states[admin.SiteOffline] > 0 {
				t.Fatal("node 1 calls a site offline that has just enrolled")
			}
			return states[admin.SiteUnknown] == 1
		})

		m.skew.Store(int64(offlineTimeout))
		m.await("a site that stays silent to be offline", func() bool {
			states, _ := m.nodes[1].CountStates()
			return states[admin.SiteOffline] == 1
		})
	})
}
