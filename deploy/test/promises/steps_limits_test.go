//go:build linux && amd64

package promises

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// restrictShop pauses the shop, and gives it a budget that its polls have used up.
func (w *world) restrictShop(ctx context.Context, _ step) error {
	sites := admin.SiteSelector{Site: "shop"}
	if _, err := w.operator().PauseSites(ctx, sites); err != nil {
		return err
	}
	return errorOf(w.operator().EditSites(ctx, sites, admin.SiteEdit{Budget: new(int64(1))}))
}

// liftRestrictions undoes restrictShop.
func (w *world) liftRestrictions(ctx context.Context) error {
	sites := admin.SiteSelector{Site: "shop"}
	return require(ctx,
		func() error { return errorOf(w.operator().EditSites(ctx, sites, admin.SiteEdit{Budget: new(int64)})) },
		func() error { return errorOf(w.operator().ResumeSites(ctx, sites)) })
}
