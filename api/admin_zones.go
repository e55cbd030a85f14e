package api

import (
	"net/http"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxZoneLen is the longest name of a zone, in bytes.
const maxZoneLen = 63

// setSurvivalGoal handles PUT /flotilla/v1/settings/survive?value=zone.
func (s *server) setSurvivalGoal(w http.ResponseWriter, r *http.Request) error {
	goal := r.URL.Query().Get("value")
	if goal != admin.SurviveNode && goal != admin.SurviveZone {
		return oci.ErrUnsupported.Because("value must be node or zone")
	}
	return writeAccepted(w, s.Admin.SetSurviveZone(r.Context(), requestStateFrom(r).accountName, goal == admin.SurviveZone))
}

// setMainZone handles PUT /flotilla/v1/settings/main-zone?value=b, and DELETE, which clears the
// setting.
func (s *server) setMainZone(w http.ResponseWriter, r *http.Request) error {
	zone := ""
	if r.Method == http.MethodPut {
		zone = r.URL.Query().Get("value")
		if zone == "" || len(zone) > maxZoneLen || !utf8.ValidString(zone) {
			return oci.ErrUnsupported.Because("value must be the name of a zone")
		}
	}
	return writeAccepted(w, s.Admin.SetMainZone(r.Context(), requestStateFrom(r).accountName, zone))
}
