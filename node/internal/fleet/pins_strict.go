package fleet

import (
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// strictPinKind is a pinKind that refuses a list in which an absent image takes the place of a stored one. The sites
// would delete the old version of a service, and get no new one.
type strictPinKind struct{ pinKind }

// Put implements settings.Kind.
func (k strictPinKind) Put(ctx context.Context, plan *settings.Plan, p admin.SitePin) error {
	absent, err := k.listAbsentReplacements(ctx, plan, p)
	if err != nil {
		return err
	}
	if len(absent) > 0 {
		const maxNamed = 5
		return oci.ErrConflict.Because("the list %s replaces images with ones that the mesh lacks, so its sites would have "+
			"neither: push %s first, or use flotilla pin add --strict=false", p.List, admin.AbbreviateNames(absent, maxNamed))
	}
	return k.pinKind.Put(ctx, plan, p)
}

// listAbsentReplacements returns the images that p adds to its stored list although the mesh lacks them, in the
// repositories from which p drops an image. It omits mirrored images, which the mesh fetches once they are pinned.
func (k strictPinKind) listAbsentReplacements(ctx context.Context, plan *settings.Plan, p admin.SitePin) (absent []string, _ error) {
	old, err := settings.StoredOr(plan, k.pinKind, p)
	if err != nil || old.Names == p.Names || k.c.cfg.Catalog == nil {
		return nil, err
	}

	before, err := k.listStoredImages(ctx, old)
	if err != nil {
		return nil, err
	}
	after, err := k.listStoredImages(ctx, p)
	if err != nil {
		return nil, err
	}
	resolve, err := k.c.cfg.PatternResolver(plan)
	if err != nil {
		return nil, err
	}

	losesImage := map[string]bool{} // by repository
	for name, isStored := range before {
		if _, stays := after[name]; isStored && !stays {
			losesImage[name.Repo] = true
		}
	}
	for name, isStored := range after {
		_, wasListed := before[name]
		_, isMirrored := resolve(name.Repo)
		if !isStored && !wasListed && !isMirrored && losesImage[name.Repo] {
			absent = append(absent, name.String())
		}
	}
	slices.Sort(absent)
	return absent, nil
}

// listStoredImages returns the names in the list of p, each with whether the mesh has that image.
func (k strictPinKind) listStoredImages(ctx context.Context, p admin.SitePin) (map[admin.ImageName]bool, error) {
	names, err := p.Names.Parse()
	if err != nil {
		return nil, err
	}
	compiled, err := offer.Compile(p)
	if err != nil {
		return nil, err
	}
	results, err := k.c.cfg.evaluateNow(ctx, compiled)
	if err != nil {
		return nil, err
	}

	isStored := map[admin.ImageName]bool{}
	for _, name := range names {
		_, isAbsent := slices.BinarySearch(results[0].Absent, name.String())
		isStored[name] = !isAbsent
	}
	return isStored, nil
}
