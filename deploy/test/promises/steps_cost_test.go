//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// maxLinkOverhead is what a release may take on the shop's link beside its blobs: lists, manifests and headers.
const maxLinkOverhead = 16 << 10

type byteCounter struct{ total *atomic.Int64 }

func (c byteCounter) Write(p []byte) (int, error) {
	c.total.Add(int64(len(p)))
	return len(p), nil
}

// forecastAndRelease pushes the step's image, asks what it will take at the shop, and then gives it the step's tag, which
// must be pinned there. The forecast must change nothing. Both it and the cost that the centre then shows must agree with
// the bytes on the link. With at, that place restarts in between, and must then compute no delta.
func (w *world) forecastAndRelease(ctx context.Context, s step) error {
	sites := admin.SiteSelector{Site: "shop"}
	isComplete := func(found admin.ImageAtSites) bool { return found.Complete == 1 }
	if err := w.meterShop(ctx, s); err != nil {
		return err
	}
	next := buildImage(s.image)
	if err := cmp.Or(w.storeImage(ctx, "a1", name{s.repo, s.image}, next), w.awaitCompleteShop(ctx)); err != nil {
		return err
	}
	before, err := w.describeShopAndTags(ctx)
	if err != nil {
		return err
	}
	forecast, err := w.operator().Forecast(ctx, admin.ForecastQuery{SiteSelector: sites, Images: []string{s.repo + ":" + s.image}})
	if err != nil {
		return err
	}
	after, err := w.describeShopAndTags(ctx)
	if err != nil {
		return err
	}
	if after != before {
		return &violation{claimForecast, fmt.Errorf("it has changed %s to %s", before, after)}
	}
	if s.at != "" {
		if err := w.restart(ctx, s); err != nil {
			return err
		}
	}
	sentBefore := w.link.sent.Load()
	if err := cmp.Or(w.pushRelease(ctx, s, next), w.awaitAtShop(ctx, s, isComplete)); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err) // a second attempt would find the image at the shop
	}
	sent := w.link.sent.Load() - sentBefore
	found, err := w.operator().WhereAtSites(ctx, s.repo, s.tag, sites)
	if err != nil {
		return err
	}
	shown := found.Rollout.Cost
	if shown.Sites != 1 || shown.Bytes > sent || shown.Bytes < sent-maxLinkOverhead {
		return &violation{claimCost, fmt.Errorf("%d bytes have crossed, and the centre shows %+v", sent, shown)}
	}
	if forecast.Size != shown.Size || max(forecast.Bytes-shown.Bytes, shown.Bytes-forecast.Bytes) > shown.Bytes/10 {
		return &violation{claimForecast, fmt.Errorf("it was %+v, and the release took %+v", forecast, shown)}
	}
	if err := w.checkNothingComputed(ctx, s.at); err != nil {
		return err
	}
	w.tally.add(string(claimCost), 1, 1)
	w.tally.add(string(claimForecast), 1, 1)
	return nil
}

// checkNothingComputed requires that no node of a place has computed a delta since it started.
func (w *world) checkNothingComputed(ctx context.Context, place string) error {
	for _, m := range w.machinesAt(place) {
		metrics, err := m.registry.at(m).send(ctx, http.MethodGet, "/metrics", blob{})
		if err != nil {
			return err
		}
		if !strings.Contains(string(metrics), "\nflotilla_delta_computations_total 0\n") {
			return &violation{claimForecast, fmt.Errorf("%s has computed a prepared delta again", m.Name)}
		}
	}
	return nil
}

// meterShop gives the shop a budget that no script uses up, so that it takes deltas on loopback.
func (w *world) meterShop(ctx context.Context, _ step) error {
	_, err := w.operator().EditSites(ctx, admin.SiteSelector{Site: "shop"}, admin.SiteEdit{Budget: new(int64(1 << 30))})
	return err
}

// checkDeltaCrossed requires that the step's image, which is of the kind "similar", has taken under 5 % of its size at the shop.
func (w *world) checkDeltaCrossed(ctx context.Context, s step) error {
	found, err := w.operator().WhereAtSites(ctx, s.repo, s.tag, admin.SiteSelector{Site: "shop"})
	if err != nil {
		return err
	}
	switch cost := found.Rollout.Cost; {
	case found.Complete != 1 || cost.Sites != 1 || cost.Unfinished > 0:
		return fmt.Errorf("the shop has not reported the cost: %+v", cost)
	case cost.Bytes*20 >= cost.Size:
		return &violation{claimExpected, fmt.Errorf("no delta has crossed: %+v", cost)}
	}
	return nil
}

func (w *world) awaitCompleteShop(ctx context.Context) error {
	return poll(ctx, settleTimeout, func() error {
		site, err := w.operator().Site(ctx, "shop")
		if err == nil && !site.Complete {
			err = fmt.Errorf("the shop is %s: %s", site.State, site.Why)
		}
		return err
	})
}

// describeShopAndTags returns a text that changes with the shop's list, pins and cost, and with any tag's history.
func (w *world) describeShopAndTags(ctx context.Context) (string, error) {
	site, err := w.operator().Site(ctx, "shop")
	if err != nil {
		return "", err
	}
	history, err := w.operator().History(ctx, client.HistoryQuery{})
	return fmt.Sprintf("%s %v %+v %+v", site.List, site.Pins, *site.LastUpdate, history), err
}
