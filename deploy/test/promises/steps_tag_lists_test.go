//go:build linux && amd64

package promises

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// holdNewTags pauses the shop, and waits until it has confirmed that.
func (w *world) holdNewTags(ctx context.Context, _ step) error {
	_, err := w.operator().PauseSites(ctx, admin.SiteSelector{Site: "shop"})
	if err != nil {
		return err
	}

	return poll(ctx, settleTimeout, func() error {
		site, err := w.operator().Site(ctx, "shop")
		if err != nil {
			return err
		}
		if site.Pause != admin.PauseConfirmed {
			return fmt.Errorf("the pause is %q", site.Pause)
		}
		return nil
	})
}

// checkNewestTag checks that a version range at the shop selects the step's tag.
func (w *world) checkNewestTag(ctx context.Context, s step) error {
	check := func() error {
		body, err := w.shop.registry.send(ctx, http.MethodGet, "/v2/"+s.repo+"/tags/list", blob{})
		if err != nil {
			return err
		}

		var list struct{ Tags []string }
		if err := json.Unmarshal(body, &list); err != nil {
			return err
		}
		if len(list.Tags) == 0 || slices.Max(list.Tags) != s.tag {
			return fmt.Errorf("the shop lists %v for %s, want %s as the highest", list.Tags, s.repo, s.tag)
		}
		return nil
	}

	return w.expect(ctx, claimRange, check)
}
