package web

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// These constants limit the lists of findings.
const (
	maxFirstFindings    = 10   // on an image's page
	maxExpandedFindings = 1000 // there, with Image.ExpandsFindings
	maxVulnerableImages = 100
	maxMatchesPerImage  = 3
	maxShownAliases     = 3
	maxShownPlaces      = 5 // of one kind
)

// Vulnerabilities is the page that searches the findings of all images.
type Vulnerabilities struct {
	Frame
	Search string // an ID or a package; empty for all images
	Found  admin.Vulnerabilities
}

func (Vulnerabilities) templateName() string { return "vulnerabilities" }

// excerpt is the start of a list.
type excerpt[T any] struct {
	Items   []T
	Omitted int
}

// newExcerpt returns up to limit items of a list of total, of which the caller may have only the first.
func newExcerpt[T any](items []T, total, limit int) excerpt[T] {
	items = items[:min(len(items), limit)]
	return excerpt[T]{items, max(0, total-len(items))}
}

// newExcerptFunc returns a template function that cuts a whole list.
func newExcerptFunc[T any](limit int) func([]T) excerpt[T] {
	return func(items []T) excerpt[T] { return newExcerpt(items, len(items), limit) }
}

func listImageFindings(image Image) excerpt[admin.MergedFinding] {
	limit := maxFirstFindings
	if image.ExpandsFindings {
		limit = maxExpandedFindings
	}
	found := image.Details.Findings
	return newExcerpt(found.MergePlatforms(limit), found.Summary.Counts.Total(), limit)
}

// placeGroup is the places of one kind that have an image.
type placeGroup struct {
	Verb, Noun string
	Count      int
	Names      excerpt[string]
}

// groupPlaces returns the kinds of places that have an image, those that run it first.
func groupPlaces(p admin.ImagePlaces) (groups []placeGroup) {
	add := func(places admin.Places, verb, noun string) {
		if places.Count > 0 {
			groups = append(groups, placeGroup{verb, noun, places.Count, newExcerpt(places.Names, places.Count, maxShownPlaces)})
		}
	}
	add(p.RunsAt, "runs at", "site")
	add(p.RunsIn, "runs in", "cluster")
	add(p.RunsOn, "runs on", "Kubernetes node")
	add(p.ServedAt, "served at", "site")
	add(p.MayBeServedAt, "may be served at", "site")
	add(p.UsedAt, "recently used at", "site")
	add(p.PinnedIn, "pinned in", "zone")
	return groups
}

func listUnknownSites(u admin.ScanUnknowns) excerpt[admin.UnknownSite] {
	return newExcerpt(u.Sites, u.SiteCount, maxShownPlaces)
}

func hasFindings(tags []Tag) bool {
	return slices.ContainsFunc(tags, func(t Tag) bool { return t.Findings != nil })
}

func describeDatabaseAge(scan admin.ScanInfo) string { return scan.DescribeAge(time.Now()) }
