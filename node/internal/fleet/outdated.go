package fleet

import (
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// maxNamedOutdatedSites limits the outdated sites that a warning names.
const maxNamedOutdatedSites = 10

// minorVersion is a version of flotilla without its patch number and suffix.
type minorVersion struct{ major, minor uint }

// parseMinorVersion reads a version such as v0.11.0-dev.
func parseMinorVersion(text string) (v minorVersion, isValid bool) {
	_, err := fmt.Sscanf(text, "v%d.%d.", &v.major, &v.minor)
	return v, err == nil
}

// isOutdatedVersion reports whether a site's version is older than the minor version before the centre's. It is false
// if either cannot be read.
func isOutdatedVersion(siteVersion, centreVersion string) bool {
	site, isSiteValid := parseMinorVersion(siteVersion)
	centre, isCentreValid := parseMinorVersion(centreVersion)
	if !isSiteValid || !isCentreValid {
		return false
	}

	// The numbers do not tell which minor version was the last of its major version, so none of them is trusted.
	if site.major != centre.major {
		return site.major < centre.major
	}
	return site.minor < centre.minor && centre.minor-site.minor > 1
}

// isOutdated reports whether the site last ran a version outside the support window. Such a site gets its list and its
// images, and the digests that it reports count. What it does not report is unknown.
func (v siteView) isOutdated() bool {
	return isOutdatedVersion(v.known.Report.Version, v.centreVersion)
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

// OutdatedWarnings returns the line for flotilla status about the sites whose version is outside the support window.
func (c *Centre) OutdatedWarnings() []string {
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // requests report the error
	names := listOutdated(views)
	if len(names) == 0 {
		return nil
	}

	const text = "sites that run an outdated version: %s; flotilla edge list shows their versions"
	return []string{fmt.Sprintf(text, admin.AbbreviateNames(names, maxNamedOutdatedSites))}
}
