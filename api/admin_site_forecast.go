package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// forecastCost handles GET /flotilla/v1/site-forecast?image=&site=&label=&platform=.
func (s *server) forecastCost(r *http.Request) (any, error) {
	if s.Admin.Forecast == nil {
		return nil, oci.ErrUnsupported
	}
	query := r.URL.Query()
	return s.Admin.Forecast(r.Context(), admin.ForecastQuery{SiteSelector: parseSiteSelector(r), Images: query["image"], Platforms: query["platform"]})
}
