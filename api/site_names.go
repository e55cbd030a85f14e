package api

import (
	"net/http"
	"regexp"

	"github.com/flotilla-registry/flotilla/api/auth"
)

// maySeeSiteNames reports whether the authenticated sender of r may learn the names of sites, which are often those of
// customers or places. Every route and page that is open to others asks it, and gives them only counts.
func (s *server) maySeeSiteNames(r *http.Request) bool {
	state := requestStateFrom(r)
	return state.isOperator || s.Auth.Open() || s.Auth.Allow(state.principal, "", auth.Audit) == nil
}

// siteSelectorInReason matches the end of a reason of package deletion, such as "pinned for sites shop-1".
var siteSelectorInReason = regexp.MustCompile(`( (?:for|at) sites) [^ )]+`)

// redactReason removes the selector of a pin, which may be a site's name, from a reason why an image stays.
func (s *server) redactReason(r *http.Request, reason string) string {
	if !siteSelectorInReason.MatchString(reason) || s.maySeeSiteNames(r) {
		return reason
	}
	return siteSelectorInReason.ReplaceAllString(reason, "$1")
}
