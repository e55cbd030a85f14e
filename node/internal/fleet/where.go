package fleet

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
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
	found, err := c.surveySites(ctx, surveyRequest{Sites: sites, Repo: repo, WantsUse: true})
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	image := found.evaluation.newImageSearch(repo, ref.Tag, cmp.Or(manifest.Digest, ref.Digest))
	related, err := listRelatedManifests(c.cfg.Catalog, repo, image.digest)
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	if len(found.sites) == 0 {
		return admin.ImageAtSites{}, oci.ErrNotFound.Because("no site matches %s", sites)
	}
	var history repositoryHistory
	err = c.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		history, err = readRepositoryHistory(view, found.evaluation, repo)
		return err
	})
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	byDigest := found.evaluation.newImageSearch(repo, "", image.digest)
	byTag := []imageSearch{image}
	for _, tag := range history.takenBack[image.digest] {
		byTag = append(byTag, found.evaluation.newImageSearch(repo, tag, image.digest))
	}
	result := admin.ImageAtSites{Repository: repo, Reference: ref.String(), Digest: image.digest, Sites: len(found.sites), Silent: found.silent}
	result.TakenBack = len(history.takenBack[image.digest]) > 0
	result.Indirect = found.sumIndirectSites()
	tally := newRolloutTally()
	costs := newCostTally()
	for _, v := range found.sites {
		entries := image.findEntries(v.list.content)
		isServed := slices.ContainsFunc(entries, v.serves)
		if len(entries) > 0 {
			costs.addImage(v, image, isServed || v.isStaged())
		}
		underAnyTag := byDigest.findEntries(v.list.content)
		if len(underAnyTag) == 0 {
			v.addIfLingering(&result, byDigest)
		} else {
			v.addIfLingering(&result, byTag...)
		}
		run := v.addRun(&result, isServed)
		if isServed {
			result.Complete++
			tally.countServing(v.site.Labels, run)
			result.Sparse = result.Sparse || slices.ContainsFunc(found.evaluation.pinsFor(v.site), func(p *offer.Result) bool {
				return slices.Contains(p.Sparse, entries[0].Name())
			})
			continue
		}
		lack := v.describeLack(entries)
		switch {
		case len(entries) > 0 && v.isStaged():
			result.Staged++
			tally.countSite(v.site.Labels, admin.PhaseStaged)
		case len(entries) > 0 || v.list.content.err != nil:
			tally.addStraggler(v.site.Labels, v.describeStraggler(entries))
		case image.isBlocked || byDigest.isBlockedIn(v.list.content):
			result.Unlisted++
			result.Blocked = true
			lack.Why = "the image is blocked"
		case len(underAnyTag) > 0:
			result.Unlisted++
			lack.Why = "the image is pinned for it as " + underAnyTag[0].Tag + ", but no pin selects the tag " + ref.Tag
		case result.TakenBack:
			result.Unlisted++
			lack.Why = "no longer pinned for it: the image was rolled back"
		default:
			result.Unlisted++
			lack.Why = "the image is not assigned to it: no pin selects it, or the site's --allow excludes it"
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

// addIfLingering adds the site to result if it may serve one of images against its list.
func (v siteView) addIfLingering(result *admin.ImageAtSites, images ...imageSearch) {
	i := slices.IndexFunc(images, v.isLingering)
	if i < 0 {
		return
	}
	result.Lingering++
	if len(result.LingeringAt) < maxLackingSites {
		result.LingeringAt = append(result.LingeringAt, v.describeLingering(images[i]))
	}
}

// isLingering reports whether the site's list lacks the image, and the image is not known to have lost its tag there.
func (v siteView) isLingering(image imageSearch) bool {
	return len(image.findEntries(v.list.content)) == 0 && (v.hasLastServed(image) || v.mayServe(image))
}

func (v siteView) describeLingering(image imageSearch) admin.LingeringSite {
	state, _ := v.state()
	return admin.LingeringSite{
		Name: v.site.name, State: state, Tag: image.tag, WaitsFor: v.describeWait(image), Served: v.hasLastServed(image), Reported: v.known.Reported,
	}
}

// describeWait returns admin.LingeringSite.WaitsFor.
func (v siteView) describeWait(image imageSearch) string {
	state, why := v.state()
	resume := "flotilla edge resume " + v.site.name
	var wait string
	switch reason := v.known.Report.Reason; {
	case v.isUpToDate():
		return "the tag's grace period to end, or the site to stop using it"
	case !v.site.isEnrolled():
		wait = "a new bundle, and then flotilla bundle report"
	case state == admin.SiteStaged, state == admin.SiteHeld:
		return resume
	case state == admin.SiteOffline:
		wait = "the site to reconnect"
	case state == admin.SiteFailing, state == admin.SiteCloned:
		wait = "an operator (" + why + ")"
	case !v.isReportCurrent():
		wait = "its next contact"
	case reason == sitelist.ReasonWindow, reason == sitelist.ReasonBudget:
		wait = "its download " + string(reason)
	case reason == sitelist.ReasonMetered:
		wait = "an unmetered link"
	default:
		wait = "its download to finish"
	}
	if v.site.Settings.IsPaused() && !image.isBlocked { // a block does not wait for the end of a pause
		wait += ", and " + resume
	}
	return wait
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
