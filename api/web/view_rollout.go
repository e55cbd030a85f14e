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

// countOmittedRollouts returns how many groups with sites selectRollouts leaves out.
func countOmittedRollouts(groups []admin.ReleaseGroup) int {
	n := 0
	for _, g := range groups {
		if g.Rollout.All.Sites > 0 {
			n++
		}
	}
	return max(0, n-maxHomeRollouts)
}

// maxOfferedSelectors limits the pins from whose sites the preview of a pause or a resume lets the client choose.
const maxOfferedSelectors = 10

// ParseSiteSelectors reads the text of some admin.SiteSelector. It returns none if there are too many to offer.
func ParseSiteSelectors(texts []string) (selectors []admin.SiteSelector) {
	if len(texts) > maxOfferedSelectors {
		return nil
	}
	for _, text := range texts {
		site, labels, _ := strings.Cut(strings.TrimSuffix(text, "]"), "[")
		selectors = append(selectors, admin.SiteSelector{Site: site, Labels: strings.FieldsFunc(labels, func(c rune) bool { return c == ',' })})
	}
	return selectors
}

// formatSiteQuery returns the query of a pause or a resume for the sites of some pins. Each of texts is that of an
// admin.SiteSelector. Several do not fit into one selection, so the preview offers them, and selects no site.
func formatSiteQuery(texts []string) template.URL {
	selectors := ParseSiteSelectors(texts)
	query := url.Values{}
	switch {
	case len(selectors) == 0:
		return ""
	case len(selectors) > 1:
		query["pinned"] = texts
	default:
		query.Set("site", selectors[0].Site)
		if labels := selectors[0].Labels; len(labels) > 0 {
			query.Set("label", strings.Join(labels, ","))
		}
	}
	return template.URL("?" + query.Encode())
}

// formatSelectorQuery is formatSiteQuery for one selector.
func formatSelectorQuery(sites admin.SiteSelector) template.URL {
	return formatSiteQuery([]string{sites.String()})
}

// maxRecallButtons limits the buttons of one release. The page of each image has its own.
const maxRecallButtons = 4

// selectRecallable returns the first images that a release has brought, and that are not blocked. A rollback or a
// recall has brought back good images, so it gets no buttons.
func selectRecallable(release admin.Release) excerpt[admin.ReleaseImage] {
	if release.Recall || release.ReturnsTo != "" {
		return excerpt[admin.ReleaseImage]{}
	}
	images := slices.DeleteFunc(slices.Clone(release.Images), func(image admin.ReleaseImage) bool {
		return !image.Changed || image.Digest == "" || image.State == admin.ImageBlocked
	})
	return newExcerpt(images, len(images), maxRecallButtons)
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
