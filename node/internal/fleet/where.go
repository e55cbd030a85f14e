package fleet

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const maxLackingSites = 100

// LocateImage implements api.Fleet. A site counts only if its last report proves that it serves the
// image, however old that report is.
func (c *Centre) LocateImage(ctx context.Context, repo string, ref oci.Reference, sites admin.SiteSelector) (admin.ImageAtSites, error) {
	manifest, err := c.cfg.Catalog.Manifest(ctx, repo, ref)
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	found, err := c.surveySites(ctx, surveyRequest{Sites: sites, Repo: repo})
	if err != nil {
		return admin.ImageAtSites{}, err
	}
	if len(found.sites) == 0 {
		return admin.ImageAtSites{}, oci.ErrNotFound.Because("no site matches %s", sites)
	}
	result := admin.ImageAtSites{Repository: repo, Reference: ref.String(), Digest: manifest.Digest, Sites: len(found.sites), Silent: found.silent}
	entriesByContent := map[*content][]sitelist.Image{}
	for _, v := range found.sites {
		entries, ok := entriesByContent[v.list.content]
		if !ok {
			entries = v.list.content.findEntries(repo, ref.Tag, manifest.Digest)
			entriesByContent[v.list.content] = entries
		}
		if slices.ContainsFunc(entries, v.serves) {
			result.Complete++
			result.Sparse = result.Sparse || slices.ContainsFunc(found.evaluation.pinsFor(v.site), func(p *pinResult) bool {
				return slices.Contains(p.sparse, entries[0].Name())
			})
			continue
		}
		state, why := v.state()
		if len(entries) == 0 && v.list.content.err == nil {
			result.Unlisted++
			why = "its list lacks the image: no pin selects it, or the site may not pull it"
		}
		if len(result.Lacking) < maxLackingSites {
			result.Lacking = append(result.Lacking, admin.LackingSite{Name: v.site.name, State: state, Why: why})
		}
	}
	return result, nil
}

// findEntries returns the entries for the image d in repo, with the given tag unless that is empty.
func (c *content) findEntries(repo, tag string, d digest.Digest) (entries []sitelist.Image) {
	for _, image := range c.images {
		if image.Repo == repo && image.Digest == d && image.Tag == cmp.Or(tag, image.Tag) {
			entries = append(entries, image)
		}
	}
	return entries
}

// serves reports whether the site's last report proves that the site serves wanted, an entry of its current
// list. A report about earlier lists counts if this node still has those lists in its history.
func (v siteView) serves(wanted sitelist.Image) bool {
	if v.isUpToDate() {
		return true
	}
	report := v.known.Report
	listHas := func(hash string) bool {
		list := v.site.lists.find(hash)
		if list.content == nil {
			return false
		}
		image, ok := list.content.find(wanted.Name())
		image.Group = wanted.Group
		return ok && image.Equal(wanted)
	}
	isNamed := slices.ContainsFunc(report.Incomplete, func(i sitelist.IncompleteImage) bool { return i.Repo == wanted.Repo && i.Tag == wanted.Tag })
	if v.isCloned() || isNamed || !listHas(report.Current) {
		return false
	}
	return v.known.IsItemized || listHas(report.Complete)
}
