package fleet

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/window"
)

// maxNamedOutdatedSites limits the outdated sites that a warning names.
const maxNamedOutdatedSites = 10

// isOutdated reports whether the site last ran a version outside the support window. Such a site gets its list and its
// images, and the digests that it reports count. What it does not report is unknown.
func (v siteView) isOutdated() bool {
	return window.IsOutdated(v.known.Report.Version)
}

// listOutdated returns the names of the outdated sites among views.
func listOutdated(views []siteView) (names []string) {
	for _, v := range views {
		if v.isOutdated() {
			names = append(names, v.site.name)
		}
	}
	return names
}

// ListOutdatedSites returns the names of the sites of the class whose version is outside the support window.
func (c *SiteClass) ListOutdatedSites() (names []string) {
	for _, v := range c.members {
		if v.isOutdated() {
			names = append(names, v.site.name)
		}
	}
	return names
}

// ListOutdated returns the names of all sites whose version is outside the support window, or cannot obey their link rules.
func (c *Centre) ListOutdated() (names []string) {
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // requests report the error
	for _, v := range views {
		if v.isOutdated() || v.ignoresLinkRules() {
			names = append(names, v.site.name)
		}
	}
	return names
}

// OutdatedWarnings returns the line for flotilla status about those sites. It only counts them, because every account
// may read it.
func (c *Centre) OutdatedWarnings() []string {
	var counts []string
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // requests report the error
	if n := len(listOutdated(views)); n > 0 {
		counts = append(counts, fmt.Sprintf("sites that run a version before %s: %d", window.PreviousVersion, n))
	}

	ignoring := slices.DeleteFunc(views, func(v siteView) bool { return !v.ignoresLinkRules() })
	if n := len(ignoring); n > 0 {
		counts = append(counts, fmt.Sprintf("sites whose version ignores --wait-for-unmetered or a monthly budget: %d", n))
	}
	if len(counts) == 0 {
		return nil
	}
	return []string{strings.Join(counts, "; ")}
}
