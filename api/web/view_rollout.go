package web

import (
	"fmt"
	"slices"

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
