package web

import (
	"cmp"
	"fmt"
	"html/template"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// barSegment is one phase in the bar of a rollout. X and Width are SVG lengths, because the content security policy
// forbids inline styles.
type barSegment struct {
	Phase    admin.RolloutPhase
	Sites    int
	X, Width string
}

// minSegmentPercent keeps one site among thousands visible.
const minSegmentPercent = 1.0

// layOutRolloutBar returns the segments of the phases that have a site. Together they fill the bar.
func layOutRolloutBar(group admin.RolloutGroup) (segments []barSegment) {
	shared := 100 - minSegmentPercent*float64(len(group.Phases))
	x := 0.0
	for _, phase := range admin.RolloutPhases() {
		n := group.Phases[phase]
		if n == 0 {
			continue
		}
		width := minSegmentPercent + shared*float64(n)/float64(group.Sites)
		segments = append(segments, barSegment{phase, n, fmt.Sprintf("%.2f%%", x), fmt.Sprintf("%.2f%%", width)})
		x += width
	}
	return segments
}

func countUnnamedStragglers(found admin.ImageAtSites) int {
	return found.Rollout.All.Sites - found.Complete - found.Staged - len(found.Rollout.Stragglers)
}

// downloadProgress is how much of an image a site has, in bytes.
type downloadProgress struct{ Stored, Total int64 }

// measureDownload returns nil unless both what the site lacks and what it needs are known.
func measureDownload(image admin.ImageDetails, site admin.Straggler) *downloadProgress {
	total := image.Size
	if len(site.Platforms) > 0 && len(image.Platforms) > 1 {
		total = 0
		for _, p := range image.Platforms {
			if slices.Contains(site.Platforms, p.Platform) {
				total += p.Size
			}
		}
	}
	if site.MissingBytes == 0 || total == 0 {
		return nil
	}
	return &downloadProgress{Stored: max(total-site.MissingBytes, 0), Total: total} // attachments may be missing too
}

// maxHomeRollouts limits the groups of tags on the home page.
const maxHomeRollouts = 3

// selectRollouts returns the first groups that have sites, beginning with those that most sites have yet to follow.
func selectRollouts(groups []admin.ReleaseGroup) []admin.ReleaseGroup {
	countBehind := func(g admin.ReleaseGroup) int {
		all := g.Rollout.All
		return all.Sites - all.Phases[admin.PhaseServing] + all.Unready
	}
	groups = slices.DeleteFunc(slices.Clone(groups), func(g admin.ReleaseGroup) bool { return g.Rollout.All.Sites == 0 })
	slices.SortStableFunc(groups, func(a, b admin.ReleaseGroup) int { return countBehind(b) - countBehind(a) })
	for i, g := range groups {
		if countBehind(g) == 0 { // the bars of all labels would be full
			groups[i].Rollout.ByLabel = nil
		}
	}
	return groups[:min(len(groups), maxHomeRollouts)]
}

// formatSiteQuery returns the query that selects the sites of a group's only pin, or "" if it has several. Each of
// selectors is the text of an admin.SiteSelector.
func formatSiteQuery(selectors []string) template.URL {
	if len(selectors) != 1 {
		return ""
	}

	site, labels, _ := strings.Cut(strings.TrimSuffix(selectors[0], "]"), "[")
	query := url.Values{"site": {site}}
	if labels != "" {
		query.Set("label", labels)
	}
	return template.URL("?" + query.Encode())
}

// maxRecallButtons limits the buttons of one release. The page of each image has its own.
const maxRecallButtons = 4

// selectRecallable returns the first images that a release has brought, and that are not blocked.
func selectRecallable(release admin.Release) []admin.ReleaseImage {
	images := slices.DeleteFunc(slices.Clone(release.Images), func(image admin.ReleaseImage) bool {
		return !image.Changed || image.Digest == "" || image.State == admin.ImageBlocked
	})
	return images[:min(len(images), maxRecallButtons)]
}

// nameRelease returns the version that all images of a release share, or else the first images that it has changed.
func nameRelease(release admin.Release) string {
	const maxNames = 3
	var versions, changed []string
	for _, image := range release.Images {
		versions = append(versions, image.Label())
		if image.Changed {
			changed = append(changed, path.Base(image.Repository)+" "+image.Label())
		}
	}
	if len(slices.Compact(versions)) == 1 {
		return versions[0]
	}
	if more := len(changed) - maxNames; more > 0 {
		changed = append(changed[:maxNames], fmt.Sprint(more, " more"))
	}
	return cmp.Or(formatList(changed), release.ID)
}
