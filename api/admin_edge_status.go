package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// EdgeSite is this mesh in its role as the site of a centre.
type EdgeSite interface {
	// EdgeStatus returns ErrNotFound if the mesh follows no centre.
	EdgeStatus(ctx context.Context) (admin.EdgeStatus, error)
}

// getEdgeStatus handles GET /flotilla/v1/edge/status.
func (s *server) getEdgeStatus(w http.ResponseWriter, r *http.Request) error {
	if s.Admin.Site == nil {
		return oci.ErrUnsupported
	}
	status, err := s.Admin.Site.EdgeStatus(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}
