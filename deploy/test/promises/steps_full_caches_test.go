//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	// fullCapacity has room for all that a script pushes.
	fullCapacity = 16 << 20
	// ballastSize exceeds the blobs that a node spares for some seconds after their download.
	ballastSize = 1<<20 + 1
	ballastRepo = "ballast/cold"
)

// withFullCaches lets every fourth seed begin with caches that are at their limits.
func withFullCaches(seed int, steps script) script {
	if seed%4 != 0 {
		return steps
	}
	return slices.Insert(steps, 0, step{action: "fill-caches"})
}

// fillCaches gives the centre and the shop a capacity, and pulls through each node until it has had to evict.
func (w *world) fillCaches(ctx context.Context, _ step) error {
	machines := slices.DeleteFunc(append(slices.Clone(w.centre), w.shop), func(m *machine) bool { return !m.isUp() })
	for _, m := range machines {
		m.Capacity = strconv.Itoa(fullCapacity)
	}
	if err := w.restartWithZoneRate(ctx, machines, 0); err != nil { // the ballast would take minutes between zones
		return err
	}
	if err := w.fillCachesOf(ctx, machines); err != nil {
		return err
	}
	if len(w.centre) == 1 {
		return nil
	}
	return w.restartWithZoneRate(ctx, machines, zoneRate)
}

func (w *world) restartWithZoneRate(ctx context.Context, machines []*machine, rate int) error {
	for _, m := range machines {
		m.stop(syscall.SIGKILL)
		m.ZoneRate = rate
	}
	if err := w.bringUp(ctx, machines...); err != nil {
		return err
	}
	return w.settle(ctx)
}

func (w *world) fillCachesOf(ctx context.Context, machines []*machine) error {
	first, err := w.pullBallast(ctx, machines...)
	hasFirst := func(m *machine) bool { return m.findFile(first) != "" }
	for pulled := 0; err == nil && slices.ContainsFunc(machines, hasFirst); pulled += ballastSize {
		if pulled > 2*fullCapacity {
			return &violation{claimExpected, fmt.Errorf("a node has not evicted its oldest blob after %d bytes", pulled)}
		}
		_, err = w.pullBallast(ctx, machines...)
	}
	return err
}

// pullBallast brings a new layer of the upstream into the caches of machines. No claim covers its repository.
func (w *world) pullBallast(ctx context.Context, machines ...*machine) (blob, error) {
	layer := buildLayer(rand.Text(), ballastSize)
	i := buildPlatform("ballast", "amd64", layer)
	for _, b := range i.blobs {
		w.upstream.Blob(ballastRepo, b.MediaType, b.body)
	}
	w.upstream.Manifest(ballastRepo, i.MediaType, i.body)

	var pulls []func() error
	for _, m := range machines {
		pulls = append(pulls, func() error {
			err := m.registry.pull(ctx, target{name: name{repo: upstreamHost + "/" + ballastRepo}, digest: i.Digest})
			if err == nil && m.findFile(layer) == "" {
				err = fmt.Errorf("%s has not cached the layer", m.Name)
			}
			return err
		})
	}
	return layer, require(ctx, pulls...)
}

// releaseToFullSites starts three sites with full caches, which take the step's tag. It then forecasts the step's image,
// lets the centre's cache move on, and gives the image to one site after another. All that must compute one delta.
func (w *world) releaseToFullSites(ctx context.Context, s step) error {
	var sites []*machine
	for i := range 3 {
		siteName := fmt.Sprint("kiosk-", i+1)
		m := w.newMachine(siteName, siteName, 20+i)
		defer m.stop(syscall.SIGKILL)
		if err := w.startMeteredSite(ctx, m); err != nil {
			return err
		}
		if _, err := w.deliverToSite(ctx, m, s.tagName()); err != nil {
			return err
		}
		sites = append(sites, m)
	}
	next := name{s.repo, s.image}
	if err := cmp.Or(w.storeImage(ctx, "a1", next, buildImage(s.image)), w.fillCachesOf(ctx, sites)); err != nil {
		return err
	}

	query := admin.ForecastQuery{SiteSelector: admin.SiteSelector{Site: "kiosk-*"}, Images: []string{s.repo + ":" + s.image}}
	if _, err := w.operator().Forecast(ctx, query); err != nil {
		return err
	}
	centre := w.nodeAt("centre")
	for _, m := range sites {
		if _, err := w.pullBallast(ctx, centre); err != nil {
			return err
		}
		cost, err := w.deliverToSite(ctx, m, next)
		if err != nil {
			return err
		}
		if cost.Bytes*5 >= cost.Size {
			return &violation{claimForecast, fmt.Errorf("no delta has crossed to %s: %+v", m.Name, cost)}
		}
	}

	metrics, err := centre.registry.at(centre).send(ctx, http.MethodGet, "/metrics", blob{})
	if err == nil && !strings.Contains(string(metrics), "\nflotilla_delta_computations_total 1\n") {
		return &violation{claimForecast, fmt.Errorf("%s has computed a prepared delta again", centre.Name)}
	}
	return err
}

func (w *world) startMeteredSite(ctx context.Context, m *machine) (err error) {
	m.Capacity = strconv.Itoa(fullCapacity)
	m.ZoneRate = 0
	m.EdgeOf = w.link.url()
	m.EdgeTokenFile, err = w.addSite(ctx, m)
	if err != nil {
		return err
	}
	if _, err := w.operator().EditSites(ctx, admin.SiteSelector{Site: m.Name}, admin.SiteEdit{Budget: new(int64(1 << 30))}); err != nil {
		return err
	}
	return w.bringUp(ctx, m)
}

// deliverToSite pins a tag for the site m, and returns what it has cost once m serves it.
func (w *world) deliverToSite(ctx context.Context, m *machine, n name) (cost admin.LinkCost, err error) {
	if _, err := w.operator().AddSitePin(ctx, admin.SitePin{Site: m.Name, Repo: n.repo, Tag: n.tag}); err != nil {
		return cost, err
	}
	err = require(ctx, func() error {
		found, err := w.operator().WhereAtSites(ctx, n.repo, n.tag, admin.SiteSelector{Site: m.Name})
		if err != nil {
			return err
		}
		cost = found.Rollout.Cost
		if found.Complete != 1 || cost.Sites != 1 {
			return fmt.Errorf("%s lacks the image, or has not reported its cost: %v", m.Name, found.Lacking)
		}
		return nil
	})
	return cost, err
}
