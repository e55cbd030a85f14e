package fleet

import (
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// FindFallbacks fills in change.Fallbacks, as if the block were in force already, and no tag moved back.
func (c *Centre) FindFallbacks(ctx context.Context, change *admin.BlockChange) error {
	blocks, err := c.cfg.LoadBlocks()
	if err != nil {
		return err
	}
	var sites []*site
	if err := c.directory.read(func(r *records) { sites = r.selectSites(admin.SiteSelector{Site: "*"}) }); err != nil {
		return err
	}
	return c.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		pins, err := offer.Load(offer.ViewSettings{View: view}, nil)
		if err != nil {
			return err
		}
		affected, err := block.NewSet(change.Block).FindImages(view)
		if err != nil || !slices.ContainsFunc(pins, func(p offer.Pin) bool { return p.NamesImages() || p.Newest > 0 }) {
			return err
		}
		blocked, err := blocks.With(change.Block).FindImages(view)
		if err != nil {
			return err
		}
		results, err := c.cfg.selectTags(ctx, view, blocked, pins...)
		if err != nil {
			return err
		}
		dropOmittedFallbacks(results, sites)
		for _, p := range results {
			fallbacks, err := p.DescribeFallbacks(view, affected, blocked, change.Tags)
			if err != nil {
				return err
			}
			change.Fallbacks = append(change.Fallbacks, fallbacks...)
		}
		return nil
	})
}

// dropOmittedFallbacks removes the fallback of each pin for which the list of one of its sites has no room; see mergePins.
func dropOmittedFallbacks(pins []*offer.Result, sites []*site) {
	e := newEvaluation()
	e.pins = pins
	omitted := map[*offer.Result]bool{}
	for _, s := range sites {
		list := e.contentFor(s)
		isOmitted := func(image sitelist.Image) bool {
			_, isListed := list.find(image.Name())
			return !isListed && s.mayPull(image.Repo)
		}
		for _, p := range e.pinsFor(s) {
			if slices.ContainsFunc(p.Repos, func(repo offer.Repository) bool { return slices.ContainsFunc(repo.Fallback, isOmitted) }) {
				omitted[p] = true
			}
		}
	}
	for p := range omitted {
		p.DropFallback()
	}
}
