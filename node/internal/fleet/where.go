package fleet

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

const maxLackingSites = 100

// LocateImage implements api.Fleet. A site counts only if its last report proves that it serves the
// image, however old that report is. A digest that the centre has deleted is found while a site may serve it, or uses it.
func (c *Centre) LocateImage(ctx context.Context, repo string, ref oci.Reference, sites admin.SiteSelector) (admin.ImageAtSites, error) {
	manifest, lookupErr := c.cfg.Catalog.Manifest(ctx, repo, ref)
	if lookupErr != nil && (ref.Tag != "" || !oci.IsManifestUnknown(lookupErr)) {
		return admin.ImageAtSites{}, lookupErr
	}
	image := imageSearch{repo: repo, tag: ref.Tag, digest: cmp.Or(manifest.Digest, ref.Digest), found: map[*content][]sitelist.Image{}}
	found, err := c.surveySites(ctx, surveyRequest{Sites: sites, Repo: repo, WantsUse: true})
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	related, err := listRelatedManifests(c.cfg.Catalog, repo, image.digest)
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	if len(found.sites) == 0 {
		return admin.ImageAtSites{}, oci.ErrNotFound.Because("no site matches %s", sites)
	}
	result := admin.ImageAtSites{Repository: repo, Reference: ref.String(), Digest: image.digest, Sites: len(found.sites), Silent: found.silent}
	tally := newRolloutTally()
	costs := newCostTally()
	for _, v := range found.sites {
		entries := image.findEntries(v.list.content)
		isServed := slices.ContainsFunc(entries, v.serves)
		if len(entries) > 0 {
			costs.addImage(v, image, isServed || v.isStaged())
		}
		if isServed {
			result.Complete++
			tally.countSite(v.site.Labels, admin.PhaseServing)
			result.Sparse = result.Sparse || slices.ContainsFunc(found.evaluation.pinsFor(v.site), func(p *offer.Result) bool {
				return slices.Contains(p.Sparse, entries[0].Name())
			})
			continue
		}
		if len(entries) == 0 {
			v.addIfLingering(&result, image)
		}
		lack := v.describeLack(entries)
		switch {
		case len(entries) > 0 && v.isStaged():
			result.Staged++
			tally.countSite(v.site.Labels, admin.PhaseStaged)
		case len(entries) > 0 || v.list.content.err != nil:
			tally.addStraggler(v.site.Labels, v.describeStraggler(entries))
		case image.isBlockedIn(v.list.content):
			result.Unlisted++
			result.Blocked = true
			lack.Why = "the image is blocked"
		default:
			result.Unlisted++
			lack.Why = "its list lacks the image: no pin selects it, or the site may not pull it"
		}
		if len(result.Lacking) < maxLackingSites {
			lack.LastServed = v.findLastServed(sitelist.Name{Repo: repo, Tag: ref.Tag})
			result.Lacking = append(result.Lacking, lack)
		}
	}
	found.addUnlistedUse(&result, image, related)
	if lookupErr != nil && result.Lingering+result.InUse == 0 {
		return admin.ImageAtSites{}, lookupErr
	}
	result.Rollout = tally.summarize()
	result.Rollout.Cost = costs.summarize()
	return result, nil
}

// addIfLingering adds a site whose list lacks the image to result, unless the image is known to have no tag there.
func (v siteView) addIfLingering(result *admin.ImageAtSites, image imageSearch) {
	isReported := v.hasLastServed(image)
	if !isReported && !v.mayServe(image) {
		return
	}
	result.Lingering++
	if len(result.LingeringAt) < maxLackingSites {
		state, _ := v.state()
		result.LingeringAt = append(result.LingeringAt, admin.LingeringSite{Name: v.site.name, State: state, Served: isReported, Reported: v.known.Reported})
	}
}

// addUnlistedUse adds to result the sites that use the image beside their lists, and those that may.
func (found survey) addUnlistedUse(result *admin.ImageAtSites, image imageSearch, related []digest.Digest) {
	u := collectUses(found, image.repo)
	isAccountedFor := map[string]bool{}
	for _, v := range found.sites {
		isAccountedFor[v.site.name] = len(image.findEntries(v.list.content)) > 0
	}
	var inUse []admin.SiteUse
	for _, use := range u.listSiteUses(found, image.repo, related) {
		if use.Used {
			inUse = append(inUse, use)
			isAccountedFor[use.Name] = true
		}
	}
	unknown := slices.DeleteFunc(slices.Clone(u.Unknown), func(s admin.UnknownSite) bool { return isAccountedFor[s.Name] })
	result.InUse = len(inUse)
	result.InUseAt = inUse[:min(len(inUse), maxLackingSites)]
	result.UseUnknown = len(unknown)
	result.UseUnknownAt = unknown[:min(len(unknown), maxLackingSites)]
}
