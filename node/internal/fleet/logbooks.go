package fleet

import (
	"cmp"
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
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

// storeLogbook adds the logbook of a recorded inventory to that of its site, and returns the warnings for the sender.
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

// storeLateLogbook is storeLogbook for an inventory whose report is refused, and returns the error for the sender. Such an
// inventory may still fill a gap, such as the last days of a replaced machine.
func (c *Centre) storeLateLogbook(ctx context.Context, site string, inventory admin.Inventory, refusal *oci.Error) error {
	if !hasLogbook(inventory) {
		return refusal
	}
	isStored, err := c.cfg.StoreLogbook(ctx, site, inventory.Receipt.Logbook)
	if !isStored {
		return cmp.Or(err, error(refusal))
	}
	return oci.ErrDenied.Because("%s; only the logbook was taken from this inventory", refusal.Message)
}

func hasLogbook(inventory admin.Inventory) bool {
	return inventory.Receipt != nil && len(inventory.Receipt.Logbook) > 0
}
