package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/web"
)

// serveWebhooksPage handles GET /webhooks.
func (s *server) serveWebhooksPage(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.Webhooks.Status(r.Context())
	if err != nil {
		return err
	}
	view := web.Webhooks{Frame: s.newPageFrame(r, "Webhooks"), WebhooksStatus: status}
	view.Here = "/webhooks"
	view.Every = meshRefreshSeconds
	return s.pages.Write(w, http.StatusOK, view)
}
