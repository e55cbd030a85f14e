//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// checkHeldForSites waits until "pin status" misses nothing for sites, and pulls the step's image at the centre without its upstream.
func (w *world) checkHeldForSites(ctx context.Context, s step) error {
	list, _ := w.operator().Tags(ctx, s.repo) // the next request reports an error
	for _, tag := range list.Tags {
		if tag.Tag == s.tag && tag.Digest != s.target().digest { // until the tag has moved, the status is about its old image
			return cmp.Or(w.pullImage(ctx, s), fmt.Errorf("the tag %s has not moved yet", s.tag))
		}
	}
	if _, err := w.operator().Outline(ctx, s.repo, buildImage(s.image).lastPlatform().Digest.String()); err != nil {
		return err
	}
	status, err := w.operator().PinStatus(ctx)
	if err != nil || status.UnheldCount > 0 {
		return cmp.Or[error](err, &denial{claimPin, fmt.Sprint(status.Unheld)})
	}
	return w.expectImage(ctx, s)
}

// runPromotedImage reports an image as an agent does whose runtime knows it under another repository.
func (w *world) runPromotedImage(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	running := admin.RunningImage{Name: m.publicAddr() + "/" + s.repo + ":" + s.tag, AliasDigest: s.target().digest}
	return m.admin.ReportMachine(ctx, admin.MachineReport{
		Machine: s.image, Verdict: admin.MachineUsesMesh, Images: []admin.RunningImage{running},
	})
}

// awaitUseAtSite returns an error until "where" shows the step's image in use at a site, or with how=running, as running there.
func (w *world) awaitUseAtSite(ctx context.Context, s step) error {
	found, err := w.operator().WhereAtSites(ctx, s.repo, s.target().digest.String(), admin.SiteSelector{Site: s.at})
	if err == nil && (found.InUse == 0 || (s.how == "running" && !found.InUseAt[0].Running)) {
		err = fmt.Errorf("where says %+v", found)
	}
	return err
}
