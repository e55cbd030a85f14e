//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// addWaitingPin pins the step's tags for the shop, which leaves their downloads to an unmetered link.
func (w *world) addWaitingPin(ctx context.Context, s step) error {
	edit := admin.SitePinEdit{WaitForUnmetered: new(sitelist.MaxUnmeteredWait)}
	return errorOf(w.operator().AddOrEditSitePin(ctx, s.sitePin(), edit))
}

// setShopLink tells the shop that its link is "metered" or "unmetered".
func (w *world) setShopLink(ctx context.Context, s step) error {
	var change admin.EdgeLinkChange
	if s.how == "unmetered" {
		change = admin.EdgeLinkChange{Unmetered: true, For: time.Hour}
	}
	return errorOf(w.shop.admin.SetEdgeLink(ctx, change))
}

// spendMonthlyBudget gives the shop a monthly budget that its polls have used up.
func (w *world) spendMonthlyBudget(ctx context.Context, _ step) error {
	return errorOf(w.operator().EditSites(ctx, admin.SiteSelector{Site: "shop"}, admin.SiteEdit{MonthlyBudget: new(int64(1))}))
}

// awaitShopWaiting returns an error until the centre says that the shop waits with its current list, for the reason how.
func (w *world) awaitShopWaiting(ctx context.Context, s step) error {
	site, err := w.readShop(ctx)
	if err != nil {
		return err
	}
	if site.State != admin.SiteWaiting || site.Outdated || site.Report.Reason != sitelist.Reason(s.how) {
		return fmt.Errorf("%w: %s: %s", errNoClaim, site.State, site.Why)
	}
	return nil
}
