package api

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"path"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the refresh intervals of an open page. Pages that query other nodes, possibly over slow
// links, refresh less often than those that read only local metadata.
const (
	localRefreshSeconds = 5
	meshRefreshSeconds  = 15
	homeRefreshSeconds  = 30 // the home page queries every node's status and the locations of recent images
	siteRefreshSeconds  = 30 // a site's report can have 16 KiB
)

// addPageRoutes adds the web pages to the router. Page routes match only requests that accept HTML,
// so other clients are unaffected.
func (s *server) addPageRoutes(m *mux.Router) {
	if s.Web == nil {
		return
	}
	m.Path("/web/{file:[a-z.]+}").Handler(s.wrapEndpoint(webFileRoute, methodHandlers{"GET": s.serveStaticFile}))
	m.MatcherFunc(matchImagePath(true)).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"GET": s.requirePullOrAudit(s.serveImagePage)}))
	m.MatcherFunc(matchImagePath(false)).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"GET": s.withRedirectToNestedRepos(s.requireAction(auth.List, s.serveRepositoryPage))}))
	// A browser that saves a link does not ask for HTML.
	m.Path("/download").MatcherFunc(setVarsFromQuery).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"GET": s.requireAction(auth.Pull, s.getImageFile)}))
	m.Path("/sites/{site}").MatcherFunc(acceptsHTML).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"GET": s.requireAdminUnlessOpen(s.serveSitePage)}))
	m.Path("/space/{name:.+}").MatcherFunc(acceptsHTML).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"GET": s.requireAction(auth.List, s.serveRepositorySpacePage)}))
	// A repeated login or logout does no harm, and an earlier response would bring a session that may have ended.
	m.Path(loginPath).MatcherFunc(acceptsHTML).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"GET": s.serveLoginPage, "POST": s.handleLoginForm}))
	m.Path("/logout").MatcherFunc(acceptsHTML).Handler(s.wrapEndpoint(pageRoute, methodHandlers{"POST": s.handleLogoutForm}))
	for path, on := range map[string]methodHandlers{
		"/":          {"GET": s.serveHomePage},
		"/images":    {"GET": s.withOptionalLogin(s.serveImagesPage)},
		"/images/":   {"GET": s.withOptionalLogin(s.serveImagesPage)},
		"/activity":  {"GET": s.withOptionalLogin(s.serveActivityPage)},
		"/space":     {"GET": s.withOptionalLogin(s.serveSpacePage)},
		"/pins":      {"GET": s.requireAdminUnlessOpen(s.servePinsPage)},
		"/blocks":    {"GET": s.requireAdminUnlessOpen(s.serveBlocksPage)},
		"/retention": {"GET": s.requireAdminUnlessOpen(s.serveRetentionPage)},
		"/sites":     {"GET": s.requireAdminUnlessOpen(s.serveSitesPage)},
		"/upstreams": {"GET": s.requireAdminUnlessOpen(s.serveUpstreamsPage)},
		"/webhooks":  {"GET": s.requireAdminUnlessOpen(s.serveWebhooksPage)},
		"/access":    {"GET": s.requireAdminUnlessOpen(s.serveAccessPage)},
		accountPath:  s.pageWithForms(s.buildAccountView, formHandlers{"password": s.handlePasswordForm, "issue-password": s.handleIssuePasswordForm, "revoke-password": s.handleRevokePasswordForm}),

		releasesPagePath: {"GET": s.withOptionalLogin(s.serveReleasesPage)},
		rollbackFormPath: {"GET": s.withOptionalLogin(s.serveRollbackPreview), "POST": s.handleRollbackForm},

		pausePagePath:  s.pageWithForms(s.buildPausePreview, formHandlers{"pause-sites": s.withPreviewedSites(s.handlePauseForm)}),
		resumePagePath: s.pageWithForms(s.buildResumePreview, formHandlers{"resume-sites": s.withPreviewedSites(s.handleResumeForm)}),
		recallPagePath: s.pageWithForms(s.buildRecallPreview, formHandlers{"add-block": s.handleRecallForm}),

		auditPagePath:        {"GET": s.requireAdminOrAuditor(s.serveAuditPage)},
		auth.SSOPath:         {"GET": s.beginSSO},
		auth.SSOCallbackPath: {"GET": s.finishSSO},

		vulnerabilitiesPagePath: {"GET": s.requireAccount(s.serveVulnerabilitiesPage)},
	} {
		m.Path(path).MatcherFunc(acceptsHTML).Handler(s.wrapPage(on))
	}
	for path, on := range map[string]methodHandlers{
		teamsPagePath: s.pageWithForms(s.buildTeamsView, formHandlers{"add-robot": s.handleAddRobotForm}),
		teamsPagePath + "/{team}": s.pageWithForms(s.buildTeamView, formHandlers{
			"add-robot": s.handleAddRobotForm, "save-rule": s.handleRuleForm(replaceOrAppendRule),
			"remove-rule": s.handleRuleForm(removeRule), "move-rule-up": s.handleRuleForm(moveRuleUp),
			"preview-rule-removal": s.previewRuleRemoval,
		}),
		"/robots/{account}": s.pageWithForms(s.buildRobotView, formHandlers{
			"rotate": s.handleRotateRobotForm, "revoke-old": s.handleRevokeOldSecretsForm, "remove": s.handleRemoveRobotForm,
		}),
	} {
		m.Path(path).MatcherFunc(acceptsHTML).Handler(s.wrapPage(on))
	}
	for path, on := range map[string]methodHandlers{
		"/tags/delete":  {"POST": s.requireAction(auth.Delete, s.handleDeleteTagForm)},
		"/tags/set":     {"POST": s.requireAction(auth.Push, s.handleSetTagForm)},
		"/tags/promote": {"POST": s.requireAction(auth.Push, s.limitConcurrentUploads(s.handlePromoteForm))},
		"/undelete":     {"POST": s.requireAction(auth.Push, s.handleUndeleteForm)},
		"/fetch":        {"POST": s.requireAccount(s.requireAction(auth.Pull, s.handlePrefetchForm))},

		"/tags/delete/preview": {"GET": s.requireAction(auth.Delete, s.serveDeleteTagPreview)},
		"/tags/set/preview":    {"GET": s.requireAction(auth.Pull, s.serveSetTagPreview)},
	} {
		m.Path(path).MatcherFunc(acceptsHTML).MatcherFunc(setVarsFromQuery).Handler(s.wrapPage(on))
	}
}

// wrapPage is wrapEndpoint for a path that may take forms.
func (s *server) wrapPage(on methodHandlers) http.Handler {
	if submit := on[http.MethodPost]; submit != nil {
		on[http.MethodPost] = s.submitOnce(submit)
	}
	return s.wrapEndpoint(pageRoute, on)
}

// acceptsHTML matches requests whose Accept header includes text/html.
func acceptsHTML(r *http.Request, _ *mux.RouteMatch) bool {
	return strings.Contains(r.Header.Get("Accept"), "text/html")
}

func (s *server) serveStaticFile(w http.ResponseWriter, r *http.Request) error {
	if !s.pages.File(w, r, mux.Vars(r)["file"]) {
		return oci.ErrNotFound
	}
	return nil
}

// newPageFrame returns the layout data for the page that responds to r.
func (s *server) newPageFrame(r *http.Request, title string) web.Frame {
	_, host := s.clientSchemeAndHost(r)
	principal := requestStateFrom(r).principal
	f := web.Frame{Title: title, Host: host, Node: s.Node, Accounts: s.Auth.HasAccounts()}
	if !principal.Anonymous() {
		f.Account = principal.Name()
	}
	f.LoginURL = formatLoginURL(r)
	f.Refusal = requestStateFrom(r).formRefusal
	f.Admin = s.Auth.IsOpenTo(r) || s.Auth.Allow(principal, "", auth.Audit) == nil
	f.HasTeams = f.Account != "" && s.Auth.ManagerFor(principal).AllowAny(auth.Audit) == nil
	f.HasSites = s.maySeeSiteNames(r) && s.Fleet.CountSites() > 0
	f.HasReleases = (f.Admin || f.Account != "") && s.Fleet.CountSites() > 0
	f.HasBlocks = f.Admin && s.Admin.Blocks.CountBlocks() > 0
	f.MayControlRollouts = f.HasSites && f.Account != "" && s.Auth.Allow(principal, "", auth.Admin) == nil
	f.HasScans = isScanningSetUp(s.Admin.Findings)
	return f
}

// serveHomePage handles GET /. Every client sees whether pulls and pushes work, as with /readyz. The
// mesh's status is shown only to clients that may GET /flotilla/v1/status.
func (s *server) serveHomePage(w http.ResponseWriter, r *http.Request) error {
	view := web.Home{Plain: s.isRemotePlainHTTP(r)}
	err := s.requireAccount(func(_ http.ResponseWriter, r *http.Request) error {
		mesh := s.Web(r.Context())
		for i, note := range mesh.Notes {
			mesh.Notes[i].Text = replaceRulePathsWithNumbers(note.Text)
		}
		view.Mesh = &mesh
		view.Latest = s.listRecentTags(r, mesh.Zones() > 1)
		return nil
	})(w, r)
	if err != nil && !errors.Is(err, oci.ErrUnauthorized) {
		return err
	}
	w.Header().Del("WWW-Authenticate") // the page is served even if the login check failed
	view.Frame = s.newPageFrame(r, "")
	view.Here = "/"
	if view.Mesh != nil && !view.Admin {
		view.Mesh.HideNotesForAuditors()
	}
	view.Every = homeRefreshSeconds
	s.addSiteState(r.Context(), &view)
	view.NoPulls, view.NoPush = s.checkPullAndPushHealth(r)
	view.Failing = s.Outcomes.nameFailingRequests()
	if view.Mesh == nil && view.NoPush == "" { // without a leader, the history would keep the visitor waiting
		view.Latest = s.listRecentTags(r, false)
	}
	s.addFleet(w, r, &view)
	return s.pages.Write(w, http.StatusOK, view)
}

// checkPullAndPushHealth returns why this node cannot serve pulls, and why it cannot accept pushes.
// An empty string means that it can.
func (s *server) checkPullAndPushHealth(r *http.Request) (noPulls, noPush string) {
	if err := s.Health.Ready(); err != nil {
		noPulls = toClientError(err).Message
	}
	ctx, cancel := context.WithTimeout(r.Context(), probeTimeout)
	defer cancel()
	if err := s.Health.Writable(ctx); err != nil {
		noPush = toClientError(err).Message
	}
	return noPulls, noPush
}

// isRemotePlainHTTP reports whether the client uses plain HTTP to a host other than loopback. Docker
// needs extra configuration for that.
func (s *server) isRemotePlainHTTP(r *http.Request) bool {
	scheme, host := s.clientSchemeAndHost(r)
	name, _, err := net.SplitHostPort(host)
	if err != nil {
		name = host
	}
	return scheme == "http" && !oci.IsLoopbackHost(strings.Trim(name, "[]"))
}

// servePinsPage handles GET /pins.
func (s *server) servePinsPage(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.PinStatus(r.Context())
	if err != nil {
		return err
	}
	view := web.Pins{Frame: s.newPageFrame(r, "Pinned images"), Silent: status.Silent, Stale: status.Degraded}
	view.Here = "/pins"
	view.Unheld = status.Unheld
	view.Every = meshRefreshSeconds
	if !status.Degraded {
		forSites, err := s.Fleet.ListPins(r.Context())
		if err != nil {
			return err
		}
		view.SitePins = forSites.Pins
	}
	for _, p := range status.Pins {
		row := web.Pin{
			Zone: p.Zone, Repositories: p.Repo, Tags: p.Tag, Images: p.Images, Size: p.Bytes,
			Complete: p.Holds, Missing: p.MissingBytes, Left: p.TimeToGo, Why: cmp.Or(p.Why, p.Warning),
		}
		view.Pins = append(view.Pins, row)
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// writeErrorPage sends err as a web page. For ErrUnauthorized it redirects to the login page, which
// later returns to the requested page.
func (s *server) writeErrorPage(w http.ResponseWriter, r *http.Request, err error) {
	e := toClientError(err)
	status, _ := httpStatusFor(e.Kind)
	w.Header().Del("WWW-Authenticate") // the header would open the browser's own password dialog
	failure := web.Failure{
		Frame:  s.newPageFrame(r, http.StatusText(status)),
		Status: http.StatusText(status), Message: e.Message, Request: oci.RequestID(r.Context()),
	}
	if errors.Is(err, oci.ErrNameUnknown) {
		failure.Search = path.Base(mux.Vars(r)["name"])
	} else if mux.Vars(r)["reference"] != "" {
		failure.Repository = mux.Vars(r)["name"]
	}
	var view web.View = failure
	switch {
	case r.URL.Path == loginPath, strings.HasPrefix(r.URL.Path, auth.SSOPath):
		view = s.newLoginView(r, e.Message)
	case status == http.StatusUnauthorized && !s.Auth.HasAccounts(): // nobody could log in
		failure.Message = auth.ErrNotOpen.Message
		view = failure
	case status == http.StatusUnauthorized:
		if requestStateFrom(r).principal.Anonymous() { // clear an expired session, which would otherwise block public pages too
			http.SetCookie(w, auth.EndSession(s.clientUsesHTTPS(r)))
		}
		to := r.URL.RequestURI()
		if r.Method == http.MethodPost && !requestStateFrom(r).returnsToPage { // a form's target cannot be fetched with GET after the login
			to = "/"
			if repo := mux.Vars(r)["name"]; repo != "" {
				to = "/images/" + repo
			}
		}
		_ = redirectSeeOther(w, loginPath+"?"+url.Values{"to": {to}}.Encode())
		return
	default:
		if page := rebuildPageOfRefusedForm(r, e.Message); page != nil {
			view = page
		}
	}
	if s.pages.Write(w, status, view) != nil {
		writeError(w, err)
	}
}
