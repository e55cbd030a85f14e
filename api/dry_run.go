package api

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const dryRunParameter = "dry-run"

// dryRunName matches the parameter, and its forms in other APIs. Headers and the parameters below /v2/ are not
// checked for unknown names, so a request with such a form there would make its change.
var dryRunName = regexp.MustCompile(`(?i)dry[-_]?run`)

// withDryRunRewrite gives a request that asks for a dry run a context in which nothing is committed. One below
// admin.DryRunPrefix also gets the route of the real change. So both have the same access check, warnings and refusals.
func withDryRunRewrite(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasPrefix(r.URL.Path, admin.DryRunPrefix+"/"):
			r = r.Clone(oci.WithDryRun(r.Context(), true))
			r.URL.Path = strings.Replace(r.URL.Path, admin.DryRunPrefix, "/flotilla/v1", 1)
			r.URL.RawPath = strings.Replace(r.URL.RawPath, admin.DryRunPrefix, "/flotilla/v1", 1)
		case mayChange(r) && (turnsDryRunOn(r.URL.Query()) || turnsDryRunOn(r.Header)):
			r = r.WithContext(oci.WithDryRun(r.Context(), true))
		}
		h.ServeHTTP(w, r)
	})
}

// mayChange reports whether the method of r is one for changes.
func mayChange(r *http.Request) bool {
	return methodOrGet(r) != http.MethodGet && r.Method != http.MethodOptions
}

// turnsDryRunOn reports whether any of the parameters or headers turns a dry run on.
func turnsDryRunOn(fields map[string][]string) bool {
	for name, values := range fields {
		if dryRunName.MatchString(name) && slices.ContainsFunc(values, isSwitchValueOn) {
			return true
		}
	}
	return false
}

// checkDryRunSupported refuses the dry run of an operation that is not listed here. List one only if all its effects
// are commits with the request's context, and if its response does not depend on reading them back. The handler of
// an operation that declares the switch asks oci.IsDryRun itself.
func (s *server) checkDryRunSupported(r *http.Request) error {
	if !oci.IsDryRun(r.Context()) {
		return nil
	}

	op := s.operations[formatRoute(r)]
	if slices.Contains(op.Switches, dryRunParameter) {
		return nil
	}

	const refusal = "this operation has no dry run in its URL, so nothing was changed"
	switch op.ID {
	case "addPin", "removePin", "addSitePin", "removeSitePin", "editSites", "removeSite", "removeSiteToken",
		"addUpstream", "removeUpstream", "addSync", "removeSync", "addWebhook", "removeWebhook", "removeQuota", "removeBlock",
		"putTeam", "removeTeam", "removeAccount", "declareTheft", "trustKey", "distrustKey", "removeMember", "restoreBackup",
		"setCopies", "setSurvivalGoal", "setMainZone", "clearMainZone", "setUntaggedRetention", "previewSiteLosses",
		"drainMember", "cancelDrain":
		return nil
	case "addBlock", "replayWebhook":
		return oci.ErrUnsupported.Because(`%s; set "dryRun": true in the body`, refusal)
	case "deleteMany", "deleteReference":
		return oci.ErrUnsupported.Because("%s; POST /flotilla/v1/deletions without a plan is a preview", refusal)
	}
	return oci.ErrUnsupported.Because("this operation has no dry run, so nothing was changed")
}

// withoutDryRun returns r for authentication, which stores the keys of identity providers for all logins.
func withoutDryRun(r *http.Request) *http.Request {
	if !oci.IsDryRun(r.Context()) {
		return r
	}
	return r.WithContext(oci.WithDryRun(r.Context(), false))
}
