package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// previewSiteLosses handles POST /flotilla/v1/site-losses. It is a route of its own, because an earlier release
// would ignore a parameter for a dry run, and make the change.
func (s *server) previewSiteLosses(r *http.Request) (any, error) {
	var proposal admin.SiteProposal
	if err := decodeJSONBodyUpTo(r, settings.MaxSourceSize, &proposal); err != nil { // it can have all pins of a document
		return nil, err
	}
	auditSiteChange(r, "preview of what sites lose", nil)
	return s.Fleet.PreviewLosses(r.Context(), proposal, nil)
}

// addSiteLosses adds to the preview of a deletion what it takes from sites.
func (s *server) addSiteLosses(r *http.Request, preview *admin.Deletion) {
	if s.Fleet.CountSites() == 0 {
		return
	}
	losses, err := s.Fleet.PreviewLosses(r.Context(), admin.SiteProposal{}, preview.Results)
	if err != nil { // that must not keep a person from deleting
		preview.InUse = append(preview.InUse, "it is not known whether sites lose tags")
	}
	if !s.maySeeSiteNames(r) {
		losses.Keepers = nil
		for i := range losses.Groups {
			losses.Groups[i].Sites = nil
		}
	}
	preview.SiteLosses = losses
}
