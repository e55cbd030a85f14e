package api

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// serveSitesPage handles GET /sites?site=&label=&state=&after=. The page does not refresh itself, because
// the other nodes' answers grow with the number of sites.
func (s *server) serveSitesPage(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	filter := web.SiteFilter{Name: query.Get("site"), Labels: query.Get("label"), State: query.Get("state"), After: query.Get("after")}
	view := web.Sites{Frame: s.newPageFrame(r, "Sites"), Filter: filter}
	view.Here = "/sites"
	var err error
	view.SiteList, err = s.Fleet.ListSites(r.Context(), newSiteQuery(filter))
	switch {
	case errors.Is(err, oci.ErrUnsupported): // keep the form, so that the user can correct it
		view.Problem = toClientError(err).Message
		return s.pages.Write(w, http.StatusBadRequest, view)
	case err != nil:
		return err
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// newSiteQuery converts the filter form of the sites page to a query. A name without "*" matches as a
// substring.
func newSiteQuery(filter web.SiteFilter) admin.SiteQuery {
	query := admin.SiteQuery{States: strings.Fields(filter.State), After: filter.After}
	query.Labels = strings.Fields(strings.ReplaceAll(filter.Labels, ",", " "))
	query.Site = strings.ToLower(strings.TrimSpace(filter.Name))
	if anywhere := "*" + query.Site + "*"; !strings.Contains(query.Site, "*") && admin.CheckSitePattern(anywhere) == nil {
		query.Site = strings.Replace(anywhere, "**", "*", 1)
	}
	return query
}

// serveSitePage handles GET /sites/NAME.
func (s *server) serveSitePage(w http.ResponseWriter, r *http.Request) error {
	details, err := describeSiteWithBlocks(r.Context(), s.Fleet, s.Admin.Blocks, mux.Vars(r)["site"])
	if err != nil {
		return err
	}
	view := web.Site{Frame: s.newPageFrame(r, details.Name), SiteDetails: details}
	view.Here = "/sites"
	view.Every = siteRefreshSeconds
	view.Logbook = layOutLogbook(r.Context(), s.Admin.Logbooks, details)
	return s.pages.Write(w, http.StatusOK, view)
}

// maxRefreshedSites is the largest number of sites with which the page of an image refreshes itself, because the other
// nodes' answers grow with that number.
const maxRefreshedSites = 100

// addRollout adds what flotilla where --site '*' says of the image, if the client may see sites.
func addRollout(ctx context.Context, view *web.Image, fleet Fleet, ref oci.Reference) {
	if !view.HasSites {
		return
	}
	if fleet.CountSites() > maxRefreshedSites {
		view.Every = 0
	}
	if view.Stale != "" { // a survey would wait for a leader in vain
		view.SitesProblem = "this node cannot reach the other nodes"
		return
	}
	found, err := fleet.LocateImage(ctx, view.Name, ref, admin.SiteSelector{Site: "*"})
	switch {
	case err != nil:
		view.SitesProblem = toClientError(err).Message
	case found.Digest.String() != view.Digest:
		view.SitesProblem = "the tag has just moved; reload the page"
	default:
		view.Sites = found
		view.PinnedFor = listSitesThatPin(ctx, fleet, ImageID{Repository: view.Name, Digest: found.Digest}, view.ListPinnableTags())
	}
}
