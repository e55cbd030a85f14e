package api

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

const (
	vulnerabilitiesPagePath = "/vulnerabilities"
	// vulnerabilitySearchTimeout leaves time to wait for silent members.
	vulnerabilitySearchTimeout = 20 * time.Second
)

// serveVulnerabilitiesPage handles GET /vulnerabilities?search=. The page does not refresh itself, because the other
// nodes' answers grow with the number of sites.
func (s *server) serveVulnerabilitiesPage(w http.ResponseWriter, r *http.Request) error {
	view := web.Vulnerabilities{Frame: s.newPageFrame(r, "Vulnerabilities"), Search: strings.TrimSpace(r.URL.Query().Get("search"))}
	view.Here = vulnerabilitiesPagePath
	if !view.HasScans {
		return s.pages.Write(w, http.StatusOK, view)
	}
	ctx, cancel := context.WithTimeout(r.Context(), vulnerabilitySearchTimeout)
	defer cancel()
	found, err := s.Admin.Findings.Search(ctx, s.newFindingsViewer(r), admin.VulnerabilityQuery{Search: view.Search})
	if errors.Is(err, context.DeadlineExceeded) {
		view.Found.Scan.Problem = explainUnavailableFindings(err)
		return s.pages.Write(w, http.StatusServiceUnavailable, view)
	}
	if err != nil {
		return err
	}
	view.Found = found
	return s.pages.Write(w, http.StatusOK, view)
}
