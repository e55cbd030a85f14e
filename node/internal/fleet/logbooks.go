package fleet

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
)

// SelectLogbookSites is logbook.Config.SelectSites.
func (c *Centre) SelectLogbookSites(selector admin.SiteSelector) (sites []logbook.Site, err error) {
	err = c.directory.read(func(r *records) {
		for _, s := range r.selectSites(selector) {
			known := r.summaryOf(s).merge(c.localObservation(s))
			keepsNone := known.Report.Instance != "" && known.Report.Logbook == ""
			sites = append(sites, logbook.Site{Name: s.name, KeepsNoLogbook: keepsNone, HasLink: s.isEnrolled()})
		}
	})
	return sites, err
}

// storeLogbook adds the logbook of an inventory to that of its site, and returns the warnings for the sender.
func (c *Centre) storeLogbook(ctx context.Context, site string, inventory admin.Inventory) (warnings []string, err error) {
	if !hasLogbook(inventory) {
		return nil, nil
	}
	isStored, err := c.cfg.StoreLogbook(ctx, site, inventory.Receipt.Logbook)
	if err == nil && !isStored {
		warnings = []string{"the site's logbook was not stored, because not all nodes of the centre are upgraded"}
	}
	return warnings, err
}

func hasLogbook(inventory admin.Inventory) bool {
	return inventory.Receipt != nil && len(inventory.Receipt.Logbook) > 0
}
