package fleet

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
)

// maxInventoryItems limits the incomplete tags that are stored with an inventory's report.
const maxInventoryItems = 20

// maxInventoryUseBytes limits the images in use that are stored with it. With the rest of the report, they must fit into a record.
const maxInventoryUseBytes = 15 << 10

// inventoryMark tells which inventory a report came in.
type inventoryMark struct {
	Created time.Time `json:"created"`           // by the site's clock
	Applied uint64    `json:"applied,omitempty"` // see admin.Receipt
}

func (o observation) isFromInventory() bool { return !o.Inventory.Created.IsZero() }

// precedes reports whether the inventory o was made before the known report. A site's clock may be set back, and
// its Raft index falls with a restore, so either one counts as progress.
func (o observation) precedes(known observation) bool {
	if !known.isFromInventory() {
		return o.Inventory.Created.Before(known.Reported) || (!known.Reported.IsZero() && o.SentCount < known.SentCount)
	}
	byClock := o.Inventory.Created.Compare(known.Inventory.Created)
	byIndex := 0
	if o.Report.Instance == known.Report.Instance {
		byIndex = cmp.Compare(o.Inventory.Applied, known.Inventory.Applied)
	}
	return byClock+byIndex < 0
}

// RecordInventory stores an inventory as the last report of a site, which need not have enrolled. It returns
// ErrDenied if a later report is known, and then takes only the logbook.
func (c *Centre) RecordInventory(ctx context.Context, actor, name string, inventory admin.Inventory) (admin.SitesChanged, error) {
	centre, err := c.centreID()
	if err = cmp.Or(err, checkInventory(name, inventory)); err != nil {
		return admin.SitesChanged{}, err
	}
	found, err := c.surveySites(ctx, surveyRequest{Sites: admin.SiteSelector{Site: name}})
	if len(found.sites) == 0 {
		return admin.SitesChanged{}, cmp.Or(err, errNoSuchSite(name))
	}
	var lateErr *oci.Error
	everywhere, err := c.updateSiteRecords(ctx, actor, func(r *records) ([]metadata.SiteChange, error) {
		s := r.sites[name]
		if s == nil {
			return nil, errNoSuchSite(name)
		}
		now := c.cfg.Now().UTC()
		known := r.summaryOf(s).merge(found.sites[0].known)
		next := observeInventory(inventory, serialPrefix(centre, s), r.sent[name], now)
		next.Centre = centre
		if next.precedes(known) {
			lateErr = oci.ErrDenied.Because("the centre has a later report of %s, from %s UTC", name, known.Reported.Format(time.DateTime))
			return nil, lateErr
		}
		if !next.Reported.After(known.Reported) {
			next.Reported = known.Reported.Add(time.Millisecond)
		}
		return []metadata.SiteChange{newSummaryChange(s, known.merge(next), now)}, nil
	})
	if lateErr != nil {
		return admin.SitesChanged{}, c.storeLateLogbook(ctx, name, inventory, lateErr)
	}

	var warnings []string
	if err == nil && inventory.Receipt != nil {
		err = c.notePulls(map[*site]usedImages{found.sites[0].site: internImages(inventory.Receipt.Report.Use.Images)})
	}
	if err == nil {
		warnings, err = c.storeLogbook(ctx, name, inventory)
	}
	return admin.SitesChanged{Sites: 1, Everywhere: everywhere, Warnings: warnings}, err
}

func checkInventory(name string, inventory admin.Inventory) error {
	switch receipt := inventory.Receipt; {
	case sitelist.CheckName(name) != nil:
		return errNoSuchSite(name)
	case inventory.Format != admin.InventoryFormat || inventory.Created.IsZero():
		return oci.ErrUnsupported.Because("this is not an inventory of format %d", admin.InventoryFormat)
	case receipt == nil:
	case receipt.Site != "" && receipt.Site != name:
		return oci.ErrDenied.Because("the inventory is from the site %.80q, and not from %s", receipt.Site, name)
	case receipt.Report.Check() != nil:
		return oci.ErrUnsupported.Because("%v", receipt.Report.Check())
	case hasLogbook(inventory):
		if _, err := logbook.Decode(receipt.Logbook); err != nil {
			return oci.ErrUnsupported.Because("%v", err)
		}
	}
	return nil
}

// serialPrefix precedes sentLists.Count in the serial of a bundle. It changes where the count may repeat: after a
// restore of the centre, and when the site is replaced or added again.
func serialPrefix(centre string, s *site) string {
	return digest.FromString(centre + " " + s.TokenHash).Encoded()[:8] + "/"
}

// observeInventory returns what a valid inventory proves. Its report counts as of the export of the bundle that it
// is about, so every list that has left since outdates it. If that export is unknown, all do.
func observeInventory(inventory admin.Inventory, prefix string, sent sentLists, now time.Time) observation {
	o := observation{Reported: now, SentCount: -1, Inventory: inventoryMark{Created: inventory.Created.UTC()}}
	if inventory.Created.Before(now) {
		o.Reported = o.Inventory.Created
	}
	if receipt := inventory.Receipt; receipt != nil {
		o.Report = receipt.Report.Trim()
		o.Report.Runs = nil
		o.Report.RunDetails = sitelist.RunDetails{}
		o.Inventory.Applied = receipt.Applied
		o.Report.Incomplete = o.Report.Incomplete[:min(len(o.Report.Incomplete), maxInventoryItems)]
		if o.Report.Use.IsWhole() {
			o.Report.Use = o.Report.Use.Limit(maxInventoryUseBytes)
		}
		o.IsItemized = isItemized(o.Report)
		text, isOurs := strings.CutPrefix(receipt.Serial, prefix)
		if count, _ := strconv.Atoi(text); isOurs && count > 0 && count <= sent.Count {
			o.SentCount = count
		}
	}
	return o
}

// isUnlinked reports whether the site has not enrolled, and reports through inventories.
func (v siteView) isUnlinked() bool { return !v.site.isEnrolled() && v.known.isFromInventory() }

// explainWaitForBundle says what an unlinked site with an outdated report waits for.
func (v siteView) explainWaitForBundle() string {
	if v.sent.Count == 0 || v.sent.endsWithOther(v.list.hash) {
		return "its desired tags have changed: export a bundle for it"
	}
	return "the import of its last bundle is not confirmed: record its inventory with flotilla bundle report"
}

// FindOldestInventory returns the time of the oldest last report among the sites without a link, or the zero time.
func (c *Centre) FindOldestInventory() (oldest time.Time) {
	_ = c.directory.read(func(r *records) { // requests report the error
		for _, s := range r.sites {
			if o := r.summaryOf(s); !s.isEnrolled() && o.isFromInventory() && (oldest.IsZero() || o.Reported.Before(oldest)) {
				oldest = o.Reported
			}
		}
	})
	return oldest
}
