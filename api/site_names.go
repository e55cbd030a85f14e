package api

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maySeeSiteNames reports whether the authenticated sender of r may learn the names of sites, which are often those of
// customers or places. Every route and page that is open to others asks it, and gives them only counts.
func (s *server) maySeeSiteNames(r *http.Request) bool {
	state := requestStateFrom(r)
	return state.isOperator || s.Auth.IsOpenTo(r) || s.Auth.Allow(state.principal, "", auth.Audit) == nil
}

// checkSitePattern keeps an account that may only pull from spelling out the names of sites with one pattern after another.
func (s *server) checkSitePattern(r *http.Request, pattern string) error {
	if pattern == "*" || !strings.Contains(pattern, "*") {
		return nil
	}
	if s.maySeeSiteNames(r) || s.Auth.MayPushAnywhere(requestStateFrom(r).principal) {
		return nil
	}

	list, err := s.Fleet.ListPins(r.Context())
	if err != nil {
		return err
	}
	if slices.ContainsFunc(list.Pins, func(pin admin.SitePin) bool { return pin.Site == pattern }) {
		return nil
	}
	return oci.ErrDenied.Because("an account that may only pull cannot search for sites; select them by '*', a name, a label, or the pattern of their pin")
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

// redactReasons applies redactReason to each of reasons, in place.
func (s *server) redactReasons(r *http.Request, reasons []string) {
	for i, reason := range reasons {
		reasons[i] = s.redactReason(r, reason)
	}
}
