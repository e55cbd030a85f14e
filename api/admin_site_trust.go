package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// getSiteTrust handles GET /flotilla/v1/site-trust?site=&label=.
func (s *server) getSiteTrust(r *http.Request) (any, error) {
	return s.Fleet.DescribeTrust(r.Context(), parseSiteSelector(r))
}

// editSiteTrust handles PATCH /flotilla/v1/site-trust.
func (s *server) editSiteTrust(r *http.Request) (any, error) {
	var edit admin.SiteTrustEdit
	if err := decodeJSONBody(r, &edit); err != nil {
		return nil, err
	}
	return s.Fleet.EditTrust(r.Context(), auditSiteChange(r, "trust of sites", nil), edit)
}
