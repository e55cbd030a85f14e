package api

import (
	"net/http"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
)

// allowForecast allows auditors, and the accounts that may push every image of the request.
func (s *server) allowForecast(r *http.Request) error {
	principal := requestStateFrom(r).principal
	images := r.URL.Query()["image"]
	if len(images) == 0 || len(images) > admin.MaxForecastImages {
		return s.Auth.Allow(principal, "", auth.Audit)
	}

	for _, image := range images {
		if err := s.allowAuditorOrPusher(principal, s.findRepositoryOf(image)); err != nil {
			return err
		}
	}
	return nil
}

// findRepositoryOf returns the mesh's name for the repository of REPO:TAG or REPO@DIGEST, as a forecast reads it.
func (s *server) findRepositoryOf(image string) string {
	repo := image
	if before, _, ok := strings.Cut(image, "@"); ok {
		repo = before
	} else if before, _, ok := strings.CutLast(image, ":"); ok {
		repo = before
	}

	if resolved, isMirrored := s.Mirror.Resolve("", repo); isMirrored {
		return resolved
	}
	return repo
}

// forecastCost handles GET /flotilla/v1/site-forecast?image=&site=&label=&platform=.
func (s *server) forecastCost(w http.ResponseWriter, r *http.Request) error {
	sites := parseSiteSelector(r)
	if err := s.checkSitePattern(r, sites.Site); err != nil {
		return err
	}

	query := r.URL.Query()
	forecast, err := s.Admin.Forecast(r.Context(), admin.ForecastQuery{SiteSelector: sites, Images: query["image"], Platforms: query["platform"]})
	if err != nil {
		return err
	}

	if !s.maySeeSiteNames(r) {
		s.redactForecast(requestStateFrom(r).principal, &forecast)
	}
	return writeJSON(w, http.StatusOK, forecast)
}

// redactForecast removes the names of sites, and those of the images that principal may not list.
func (s *server) redactForecast(principal auth.Principal, forecast *admin.Forecast) {
	isHidden := func(image admin.ForecastImage) bool {
		return s.Auth.Allow(principal, s.findRepositoryOf(image.Name), auth.List) != nil
	}
	for i := range forecast.Groups {
		group := &forecast.Groups[i]
		group.Names = []string{}
		group.Have = slices.DeleteFunc(group.Have, isHidden)
	}
}
