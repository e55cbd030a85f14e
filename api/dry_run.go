package api

import (
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// withDryRunRewrite sends a request below admin.DryRunPrefix to the route of the real change, with a context in which
// nothing is committed. So both have the same access check, warnings and refusals.
func withDryRunRewrite(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, admin.DryRunPrefix+"/") {
			r = r.Clone(oci.WithDryRun(r.Context(), true))
			r.URL.Path = strings.Replace(r.URL.Path, admin.DryRunPrefix, "/flotilla/v1", 1)
			r.URL.RawPath = strings.Replace(r.URL.RawPath, admin.DryRunPrefix, "/flotilla/v1", 1)
		}
		h.ServeHTTP(w, r)
	})
}

// checkDryRunSupported refuses the dry run of an operation that is not listed here. List one only if all its effects
// are commits with the request's context, and if its response does not depend on reading them back.
func (s *server) checkDryRunSupported(r *http.Request) error {
	if !oci.IsDryRun(r.Context()) {
		return nil
	}
	switch s.operations[formatRoute(r)].ID {
	case "addPin", "removePin", "addSitePin", "removeSitePin", "editSites", "removeSite", "removeSiteToken",
		"addUpstream", "removeUpstream", "addSync", "removeSync", "addWebhook", "removeWebhook", "removeQuota", "removeBlock",
		"putTeam", "removeTeam", "removeAccount", "declareTheft", "trustKey", "distrustKey", "removeMember", "restoreBackup",
		"setCopies", "setSurvivalGoal", "setMainZone", "clearMainZone", "setUntaggedRetention":
		return nil
	}
	return oci.ErrUnsupported.Because("this operation has no dry run below %s", admin.DryRunPrefix)
}

// withoutDryRun returns r for authentication, which stores the keys of identity providers for all logins.
func withoutDryRun(r *http.Request) *http.Request {
	if !oci.IsDryRun(r.Context()) {
		return r
	}
	return r.WithContext(oci.WithDryRun(r.Context(), false))
}
