package fleet

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// maxListLag is how much older than its report a site's newest list can be, beside its poll interval.
const maxListLag = 24 * time.Hour

// SiteImages returns a filter for the untagged images that a site may still serve. The centre needs
// them as the bases of deltas. It reads this node's replica.
//
// A site reports only the hashes of its lists. If this node does not remember one, as after a restart,
// the site may have any image of its pins' repositories that had a tag when it got that list.
func (c *Centre) SiteImages(ctx context.Context) (func(repo string, d digest.Digest, untaggedSince time.Time) bool, error) {
	if c.CountSites() == 0 {
		return func(string, digest.Digest, time.Time) bool { return false }, nil
	}
	e, err := c.awaitEvaluation(ctx)
	if err != nil {
		return nil, err
	}
	views, err := c.viewSites(e, admin.SiteSelector{Site: "*"})
	contents := map[*content]bool{}
	unknownSince := map[*offer.Result]time.Time{}
	for _, v := range views {
		for _, hash := range []string{v.known.Report.Complete, v.known.Report.Current} {
			if list := v.site.lists.find(hash); list.content != nil {
				contents[list.content] = true
			} else if hash != "" {
				since := v.estimateListTime()
				for _, p := range e.pinsFor(v.site) {
					if earliest, ok := unknownSince[p]; !ok || since.Before(earliest) {
						unknownSince[p] = since
					}
				}
			}
		}
	}
	listed := map[ImageID]bool{}
	for list := range contents {
		for _, image := range list.images {
			listed[ImageID{image.Repo, image.Digest}] = true
		}
	}
	return func(repo string, d digest.Digest, untaggedSince time.Time) bool {
		for p, since := range unknownSince {
			if !untaggedSince.Before(since) && p.SelectsRepository(oci.Components(repo)) {
				return true
			}
		}
		return listed[ImageID{repo, d}]
	}, err
}

// estimateListTime returns a lower bound for the time when the site received the lists named in its last
// report.
func (v siteView) estimateListTime() time.Time {
	if report := v.known.Report; report.Complete == report.Current && report.IncompleteCount == 0 {
		return v.known.Reported.Add(-maxListLag - 2*v.site.Settings.Every)
	}
	return v.site.Enrolled.Add(-maxListLag)
}
