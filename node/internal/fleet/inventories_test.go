package fleet

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestOldInventoryProvesNothingAboutANewerBundle(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 100)
		ship, newSite := &testSite{m: m, name: "ship"}, admin.NewSite{Name: "ship", SiteEdit: admin.SiteEdit{Allow: []string{"**"}}}
		_, err := m.admin.AddSite(t.Context(), newSite)
		m.must(err)
		m.pin(admin.SitePin{Site: "ship", Repo: "app"})
		start := time.Now().Add(-time.Hour)
		// release exports a bundle, and returns the inventory that its import would give.
		release := func(content string) admin.Inventory {
			m.push("app", "stable", content, "")
			list, err := m.nodes[1].ListForSite(t.Context(), "ship")
			m.must(err)
			report := sitelist.Report{Instance: "mesh", Current: list.Hash, Complete: list.Hash}.WithDirectives(list)
			return admin.Inventory{Format: admin.InventoryFormat, Created: start, Receipt: &admin.Receipt{Site: "ship", Serial: list.Serial, Applied: list.Index, Report: report}}
		}
		record := func(inventory admin.Inventory, state string) {
			t.Helper()
			_, err := m.admin.RecordInventory(t.Context(), "ship", inventory)
			m.must(err)
			ship.wantState(state)
			found, err := m.admin.WhereAtSites(t.Context(), "app", "stable", admin.SiteSelector{Site: "ship"})
			if err != nil || (found.Complete == 1) != (state == admin.SiteComplete) {
				t.Fatalf("where: %+v, %v", found, err)
			}
		}
		first := release("good")
		ship.wantState(admin.SitePending)
		record(admin.Inventory{Format: admin.InventoryFormat, Created: start}, admin.SiteUnknown) // of an older version
		record(first, admin.SiteComplete)
		release("bad")
		rollback := release("good")
		record(first, admin.SiteWaiting)
		record(rollback, admin.SiteComplete)
		if _, err := m.admin.RecordInventory(t.Context(), "ship", first); err == nil || !strings.Contains(err.Error(), "later report") {
			t.Errorf("an overtaken inventory: %v", err)
		}
		rollback.Receipt.Report.Directives = "0123456789abcdef"
		_, err = m.admin.RecordInventory(t.Context(), "ship", rollback)
		m.must(err)
		ship.wantState(admin.SiteWaiting)
		afterClockReset := release("next")
		afterClockReset.Created = time.Unix(1000, 0)
		record(afterClockReset, admin.SiteComplete)
		if m.nodes[1].FindOldestInventory().IsZero() {
			t.Error("the metric has no inventory")
		}

		newSite.Replace = true
		_, err = m.admin.AddSite(t.Context(), newSite)
		m.must(err)
		record(afterClockReset, admin.SiteWaiting)
		release("good")
		record(first, admin.SiteWaiting)
	})
}
