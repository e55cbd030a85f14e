package api

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strconv"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// errNoAccountsForSites keeps anybody from believing that a site's rights are limited while every
// client may do everything.
var errNoAccountsForSites = oci.ErrDenied.Because("this mesh has no accounts, so sites cannot log in: run flotilla user add NAME --admin before you add sites")

// requireFleetAdmin protects the admin routes about sites, and sends the result of h as JSON.
func (s *server) requireFleetAdmin(status int, h func(*http.Request) (any, error)) handler {
	return s.requireAdminOrAuditor(func(w http.ResponseWriter, r *http.Request) error {
		result, err := h(r)
		if err != nil {
			return err
		}
		return writeJSON(w, status, result)
	})
}

// parseSiteSelector reads the query parameters site and label. For GET and HEAD, site defaults to "*". For
// requests that change sites it has no default.
func parseSiteSelector(r *http.Request) admin.SiteSelector {
	query := r.URL.Query()
	selector := admin.SiteSelector{Site: query.Get("site"), Labels: query["label"]}
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		selector.Site = cmp.Or(selector.Site, "*")
	}
	return selector
}

// auditSiteChange adds subject and change to the request's audit log entry, and returns the sender's name.
// change must not contain a secret, and may be nil.
func auditSiteChange(r *http.Request, subject string, change any) (actor string) {
	state := requestStateFrom(r)
	state.subject = truncateForLog(subject)
	if text, err := json.Marshal(change); change != nil && err == nil {
		state.auditAttrs = append(state.auditAttrs, slog.String("changes", truncateForLog(string(text))))
	}
	return state.accountName
}

// addSite handles POST /flotilla/v1/sites.
func (s *server) addSite(r *http.Request) (any, error) {
	var site admin.NewSite
	if err := decodeJSONBody(r, &site); err != nil {
		return nil, err
	}
	if !s.Auth.HasAccounts() {
		return nil, errNoAccountsForSites
	}
	return s.Fleet.AddSite(r.Context(), auditSiteChange(r, "site "+site.Name, site), site)
}

// editSites handles PATCH /flotilla/v1/sites?site=&label=.
func (s *server) editSites(r *http.Request) (any, error) {
	var edit admin.SiteEdit
	if err := decodeJSONBody(r, &edit); err != nil {
		return nil, err
	}
	sites := parseSiteSelector(r)
	return s.Fleet.EditSites(r.Context(), auditSiteChange(r, "sites "+sites.String(), edit), sites, edit)
}

// pauseSites handles POST /flotilla/v1/site-pause?site=&label=&hold-new-tags=.
func (s *server) pauseSites(r *http.Request) (any, error) {
	sites := parseSiteSelector(r)
	holdsNewTags := isSwitchValueOn(r.URL.Query().Get("hold-new-tags")) // also without the parameter
	return s.Fleet.PauseSites(r.Context(), auditSiteChange(r, "pause sites "+sites.String(), nil), sites, holdsNewTags)
}

// resumeSites handles POST /flotilla/v1/site-resume?site=&label=.
func (s *server) resumeSites(r *http.Request) (any, error) {
	sites := parseSiteSelector(r)
	return s.Fleet.ResumeSites(r.Context(), auditSiteChange(r, "resume sites "+sites.String(), nil), sites)
}

// removeSite handles DELETE /flotilla/v1/sites/NAME.
func (s *server) removeSite(r *http.Request) (any, error) {
	name := mux.Vars(r)["site"]
	return s.Fleet.RemoveSite(r.Context(), auditSiteChange(r, "site "+name, nil), name)
}

// listSites handles GET /flotilla/v1/sites?site=&label=&state=&after=&n=.
func (s *server) listSites(r *http.Request) (any, error) {
	query := r.URL.Query()
	limit, err := strconv.Atoi(cmp.Or(query.Get("n"), "0"))
	if err != nil || limit < 0 {
		return nil, oci.ErrUnsupported.Because("n must be a number, 0 or more")
	}
	return s.Fleet.ListSites(r.Context(), admin.SiteQuery{SiteSelector: parseSiteSelector(r), States: query["state"], After: query.Get("after"), Limit: limit})
}

// describeSite handles GET /flotilla/v1/sites/NAME.
func (s *server) describeSite(r *http.Request) (any, error) {
	return describeSiteWithBlocks(r.Context(), s.Fleet, s.Admin.Blocks, mux.Vars(r)["site"])
}

func describeSiteWithBlocks(ctx context.Context, fleet Fleet, blocks Blocks, name string) (admin.SiteDetails, error) {
	details, err := fleet.DescribeSite(ctx, name)
	for _, image := range details.Report.Use.Images {
		if isImageBlocked(ctx, blocks, image.Repo, image.Digest) {
			details.BlockedInUse = append(details.BlockedInUse, image)
		}
	}
	return details, err
}

// locateImageAtSites handles GET /flotilla/v1/site-where?repo=&ref=&site=&label=. A pipeline gets only the
// counts, because the state of a site can name the images of other repositories.
func (s *server) locateImageAtSites(w http.ResponseWriter, r *http.Request) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	sites := parseSiteSelector(r)
	if err := s.checkSitePattern(r, sites.Site); err != nil {
		return err
	}
	upstream, err := s.recheckTagIfAsked(w, r, ref)
	if err != nil {
		return err
	}

	found, err := s.Fleet.LocateImage(r.Context(), mux.Vars(r)["name"], ref, sites)
	if err != nil {
		return err
	}
	found.Upstream = upstream
	summary, _ := s.inspector.Summarize(r.Context(), found.Repository, found.Digest)
	found.Kind = summary.Kind
	if !s.maySeeSiteNames(r) {
		found.Lacking = nil
		found.NotRunningAt = nil
		found.LingeringAt = nil
		found.Indirect.Below.Names = nil
		found.InUseAt = nil
		found.UseUnknownAt = nil
		found.Rollout = admin.Rollout{All: found.Rollout.All, Cost: found.Rollout.Cost}
	}
	return writeJSON(w, http.StatusOK, found)
}

// addSiteToken handles POST /flotilla/v1/site-tokens.
func (s *server) addSiteToken(r *http.Request) (any, error) {
	var token admin.NewSiteToken
	if err := decodeJSONBody(r, &token); err != nil {
		return nil, err
	}
	if !s.Auth.HasAccounts() {
		return nil, errNoAccountsForSites
	}
	return s.Fleet.AddToken(r.Context(), auditSiteChange(r, "site token "+token.Name, token), token)
}

func (s *server) listSiteTokens(r *http.Request) (any, error) { return s.Fleet.ListTokens(r.Context()) }

// removeSiteToken handles DELETE /flotilla/v1/site-tokens/NAME.
func (s *server) removeSiteToken(r *http.Request) (any, error) {
	name := mux.Vars(r)["token"]
	return s.Fleet.RemoveToken(r.Context(), auditSiteChange(r, "site token "+name, nil), name)
}

// addSitePin handles POST /flotilla/v1/site-pins.
func (s *server) addSitePin(r *http.Request) (any, error) {
	pin, edit, err := decodeEntry[admin.SitePin, admin.SitePinEdit](r)
	if err != nil {
		return nil, err
	}
	edit.AllowsIncomplete = isSwitchOn(r, "allow-incomplete")
	return s.Fleet.AddPin(r.Context(), auditSiteChange(r, "site pin "+pin.String(), pin), pin, edit)
}

func (s *server) listSitePins(r *http.Request) (any, error) { return s.Fleet.ListPins(r.Context()) }

// removeSitePin handles DELETE /flotilla/v1/site-pins?site=&label=&repo=&tag=&list=.
func (s *server) removeSitePin(r *http.Request) (any, error) {
	query := r.URL.Query()
	pin := admin.SitePin{Site: query.Get("site"), Labels: query["label"], Repo: query.Get("repo"), Tag: query.Get("tag"), List: query.Get("list")}
	return s.Fleet.RemovePin(r.Context(), auditSiteChange(r, "site pin "+pin.String(), nil), pin)
}
