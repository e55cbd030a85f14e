package api

import (
	"cmp"
	"encoding/json"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// sendDiagnostics handles POST /flotilla/v1/diagnostics?cpu=5s.
func (s *server) sendDiagnostics(w http.ResponseWriter, r *http.Request) error {
	cpuProfile, err := time.ParseDuration(cmp.Or(r.URL.Query().Get("cpu"), "0"))
	if err != nil || cpuProfile < 0 || cpuProfile > admin.MaxCPUProfile {
		return oci.ErrUnsupported.Because("cpu must be a duration from 0 to %s", admin.MaxCPUProfile)
	}
	w.Header().Set("Content-Type", "application/x-tar")
	return s.Admin.WriteDiagnostics(r.Context(), w, cpuProfile)
}

// serveProbe handles GET of admin.ProbePath. It reveals only what other routes tell clients without a login.
func (s *server) serveProbe(w http.ResponseWriter, r *http.Request) error {
	body, err := json.Marshal(admin.Probe{HasAuthorization: r.Header.Get("Authorization") != ""})
	if err != nil {
		return err
	}
	s.setLocation(w, r, admin.ProbePath)
	w.Header().Set("Flotilla-Mesh-Id", s.Catalog.Cluster().ID)
	w.Header().Set("Content-Type", "application/json")
	return serveBytes(w, r, digest.FromBytes(body), body)
}
