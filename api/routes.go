package api

import (
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// handler writes a response, or returns an error for wrapEndpoint to send.
type handler func(http.ResponseWriter, *http.Request) error

// methodHandlers maps the HTTP methods of one path to their handlers. The GET handler also serves
// HEAD.
type methodHandlers map[string]handler

// routeRow is one path of the route table. Its name labels requests in logs and metrics.
type routeRow struct {
	name, path string
	on         methodHandlers
}

// newRouter builds the route table. The mux router matches only paths. The HTTP method is selected later, by
// dispatch, because mux would not set the Allow header in a 405 response.
func (s *server) newRouter() http.Handler {
	// Refuse unclean paths. Cleaning would redirect the client to a path that it did not request.
	m := mux.NewRouter().SkipClean(true)
	m.NotFoundHandler = s.wrapEndpoint("none", nil)
	for _, row := range slices.Concat(s.listRegistryRoutes(), s.listAdminRoutes()) {
		route := m.NewRoute()
		if rest, ok := strings.CutPrefix(row.path, "/v2/{name}"); ok {
			route.MatcherFunc(matchRepositoryPath(rest))
		} else if path, asks := strings.CutSuffix(row.path, "?repo={name}&ref={reference}"); asks {
			route.Path(path).MatcherFunc(setVarsFromQuery)
		} else {
			route.Path(row.path)
		}
		route.Handler(s.wrapEndpoint(row.name, row.on))
	}
	s.addPageRoutes(m)
	return m
}

// listRegistryRoutes returns the routes of the distribution specification and its extensions.
func (s *server) listRegistryRoutes() []routeRow {
	return []routeRow{
		{"status", probePath, methodHandlers{"GET": s.withOptionalLogin(s.answerProbe)}}, // must precede "manifest"
		// mux tries routes in order, so the most frequent come first.
		{"manifest", "/v2/{name}/manifests/{reference}", methodHandlers{
			"GET": s.requireAction(auth.Pull, s.getManifest), "PUT": s.requireAction(auth.Push, s.limitConcurrentUploads(s.putManifest)),
			"DELETE": s.requireAction(auth.Delete, s.deleteManifest),
		}},
		{"uploads", "/v2/{name}/blobs/uploads", methodHandlers{ // must precede "blob", which would match "uploads" as a digest
			"POST": s.requireAction(auth.Push, s.limitConcurrentUploads(s.allowResume(pushedBlobTransfers, s.startUpload))),
		}},
		{"blob", "/v2/{name}/blobs/{digest}", methodHandlers{"GET": s.requireAction(auth.Pull, s.limitAndRecheckSiteDownload(s.getBlob)), "DELETE": s.requireAction(auth.Delete, s.deleteBlob)}},
		{"upload", "/v2/{name}/blobs/uploads/{id}", methodHandlers{
			"GET": s.requireUploader(s.getUpload), "PATCH": s.requireUploader(s.limitConcurrentUploads(s.appendUpload)),
			"PUT": s.requireUploader(s.limitConcurrentUploads(s.finishUpload)), "DELETE": s.requireUploader(s.cancelUpload),
		}},
		{"tags", "/v2/{name}/tags/list", methodHandlers{"GET": s.requireAction(auth.List, s.listTags)}},
		{"referrers", "/v2/{name}/referrers/{digest}", methodHandlers{"GET": s.requireAction(auth.Pull, s.listReferrers)}},

		{"base", "/v2", methodHandlers{"GET": s.requireLogin(s.getAPIVersionCheck)}},
		{"base", "/v2/", methodHandlers{"GET": s.requireLogin(s.getAPIVersionCheck)}},
		{"token", "/token", methodHandlers{"GET": s.issueToken, "POST": s.issueToken}},
		{"token", "/v2/token", methodHandlers{"GET": s.issueToken, "POST": s.issueToken}},
		{"catalog", "/v2/_catalog", methodHandlers{"GET": s.withOptionalLogin(s.listRepositories)}},
		{"catalog", "/v2/_catalog/", methodHandlers{"GET": s.withOptionalLogin(s.listRepositories)}},
		{"extensions", "/v2/_oci/ext/discover", methodHandlers{"GET": s.requireLogin(s.listExtensions)}},
		{"extensions", "/v2/{name}/_oci/ext/discover", methodHandlers{"GET": s.requireAction(auth.Pull, s.listExtensions)}},
		{"status", "/v2/_flotilla/mesh/status", methodHandlers{"GET": s.requireAccount(s.getStatus)}},
		{"base", "/v2/_flotilla/mesh/probe", methodHandlers{"GET": s.serveProbe}},
		{"extensions", "/v2/{name}/_flotilla/push/check", methodHandlers{"GET": s.requireAction(auth.Push, s.getPushCheck)}},
	}
}

// listAdminRoutes returns the routes for sites, probes and the admin API.
func (s *server) listAdminRoutes() []routeRow {
	return []routeRow{
		{SiteListRoute, sitelist.ListPath, methodHandlers{"GET": s.requireSite(s.pollSiteList)}},
		{siteReportRoute, sitelist.ReportPath, methodHandlers{"PUT": s.requireSite(s.putSiteReport)}},
		{siteManifestsRoute, sitelist.ManifestsPath, methodHandlers{"POST": s.requireSite(s.sendSiteManifests)}},
		{siteLogbookRoute, sitelist.LogbookPath, methodHandlers{"PUT": s.requireSite(s.putSiteLogbook)}},
		{siteEnrolRoute, sitelist.EnrolPath, methodHandlers{"POST": s.enrolSite}},

		{"health", "/healthz", methodHandlers{"GET": s.getLiveness}},
		{"ready", "/readyz", methodHandlers{"GET": s.getReadiness}},
		{"metrics", "/metrics", methodHandlers{"GET": s.serveMetrics}},
		{"status", "/flotilla/v1/status", methodHandlers{"GET": s.requireAccount(s.getStatus)}},
		{"where", "/flotilla/v1/where?repo={name}&ref={reference}", methodHandlers{
			"GET": s.requireActionOrOperator(auth.Pull, s.getImageLocation), "POST": s.requireAccount(s.requireActionOrOperator(auth.Pull, s.prefetchImage)),
		}},
		{"images", "/flotilla/v1/images", methodHandlers{"GET": s.branchOnOperatorToken(s.listRepositorySummaries, s.withOptionalLogin(s.listRepositorySummaries))}},
		{"inspect", "/flotilla/v1/inspect?repo={name}&ref={reference}", methodHandlers{
			"GET": s.branchOnOperatorToken(s.getImageDetails, s.requirePullOrAudit(s.getImageDetails)),
		}},
		{"inspect", "/flotilla/v1/inspect/file?repo={name}&ref={reference}", methodHandlers{"GET": s.requireActionOrOperator(auth.Pull, s.getImageFile)}},
		{"history", "/flotilla/v1/history", methodHandlers{"GET": s.branchOnOperatorToken(s.listHistory, s.withOptionalLogin(s.listHistory))}},
		{"tags", "/flotilla/v1/tags?repo={name}&ref={reference}", methodHandlers{
			"GET": s.requireActionOrOperator(auth.List, s.listTagDetails), "PUT": s.requireActionOrOperator(auth.Push, s.setTags),
			"DELETE": s.requireActionOrOperator(auth.Delete, s.deleteManifest),
		}},
		{"tags", "/flotilla/v1/tags/batch", methodHandlers{"POST": s.branchOnOperatorToken(s.setTagBatch, s.authenticateFor(auth.Push, s.setTagBatch))}},
		{"history", "/flotilla/v1/releases", methodHandlers{"GET": s.branchOnOperatorToken(s.listReleases, s.withOptionalLogin(s.listReleases))}},
		{"tags", "/flotilla/v1/releases/rollback", methodHandlers{
			"GET":  s.branchOnOperatorToken(s.previewRollback, s.withOptionalLogin(s.previewRollback)),
			"POST": s.branchOnOperatorToken(s.rollBackRelease, s.authenticateFor(auth.Push, s.rollBackRelease)),
		}},
		{"tags", "/flotilla/v1/tags/promote", methodHandlers{"POST": s.branchOnOperatorToken(s.promoteImage, s.authenticateFor(auth.Push, s.limitConcurrentUploads(s.promoteImage)))}},
		{"images", "/flotilla/v1/space", methodHandlers{"GET": s.branchOnOperatorToken(s.listStorageUsage, s.withOptionalLogin(s.listStorageUsage))}},
		{"images", "/flotilla/v1/space/untagged?repo={name}&ref={reference}", methodHandlers{"GET": s.requireActionOrOperator(auth.List, s.listUntaggedImages)}},
		{"admin", "/flotilla/v1/quotas", methodHandlers{"GET": s.requireAdminUnlessOpen(s.listQuotas), "PUT": s.requireAdmin(s.setQuota), "DELETE": s.requireAdmin(s.removeQuota)}},
		{"admin", "/flotilla/v1/verify", methodHandlers{"GET": s.requireAdmin(s.verifyAllTags)}},
		{"tags", "/flotilla/v1/deletions", methodHandlers{"POST": s.branchOnOperatorToken(s.deleteMany, s.authenticateFor(auth.Delete, s.deleteMany))}},
		{"tags", "/flotilla/v1/undelete?repo={name}&ref={reference}", methodHandlers{
			"GET": s.requireActionOrOperator(auth.List, s.previewUndelete), "POST": s.requireActionOrOperator(auth.Push, s.undelete),
		}},
		{"admin", "/flotilla/v1/retention", methodHandlers{"GET": s.requireAdminUnlessOpen(s.getRetentionStatus)}},
		{"admin", "/flotilla/v1/retention/confirm", methodHandlers{"POST": s.requireAdmin(s.confirmRetention)}},
		{"admin", "/flotilla/v1/members/{member:[^/]+}", methodHandlers{"DELETE": s.requireAdmin(s.removeMember)}},
		{"admin", "/flotilla/v1/members/{member:[^/]+}/drain", methodHandlers{"PUT": s.requireAdmin(s.drainMember), "DELETE": s.requireAdmin(s.cancelDrain)}},
		{"admin", "/flotilla/v1/failover", methodHandlers{
			"GET": s.requireFailoverOperator(s.getFailover), "POST": s.requireFailoverOperator(s.startFailover),
		}},
		{"admin", "/flotilla/v1/secrets", methodHandlers{"GET": s.requireAdminOrAuditor(s.getSecretStatus)}},
		{"admin", "/flotilla/v1/secrets/theft", methodHandlers{"POST": s.requireAdmin(s.declareTheft)}},
		{"admin", "/flotilla/v1/secrets/accepted", methodHandlers{"POST": s.requireAdmin(s.acceptSecrets)}},
		{"admin", "/flotilla/v1/broken", methodHandlers{"GET": s.requireAdminOrAuditor(s.listBrokenImages)}},
		{"admin", "/flotilla/v1/broken/rollback", methodHandlers{"POST": s.requireAdmin(s.rollBackTag)}},
		{"admin", "/flotilla/v1/blocks", methodHandlers{
			"GET": s.requireAdminUnlessOpen(s.listBlocks), "POST": s.requireAdmin(s.addBlock),
			"DELETE": s.requireAdmin(s.removeBlock),
		}},
		{"admin", "/flotilla/v1/gc", methodHandlers{"GET": s.requireAdminOrAuditor(s.listGarbage), "POST": s.requireAdmin(s.startGarbageCollection)}},
		{"admin", "/flotilla/v1/gc/untagged", methodHandlers{"PUT": s.requireAdmin(s.setUntaggedRetention)}},
		{"admin", "/flotilla/v1/settings/copies", methodHandlers{"PUT": s.requireAdmin(s.setCopyCount)}},
		{"admin", "/flotilla/v1/settings/survive", methodHandlers{"PUT": s.requireAdmin(s.setSurvivalGoal)}},
		{"admin", "/flotilla/v1/settings/main-zone", methodHandlers{"PUT": s.requireAdmin(s.setMainZone), "DELETE": s.requireAdmin(s.setMainZone)}},
		{"admin", "/flotilla/v1/scrub", methodHandlers{"POST": s.requireAdmin(s.startScrub)}},
		{"admin", "/flotilla/v1/statehash", methodHandlers{"GET": s.requireAdminOrAuditor(s.getStateHash)}},
		{"admin", "/flotilla/v1/diagnostics", methodHandlers{"POST": s.requireAdmin(s.sendDiagnostics)}},
		{"admin", "/flotilla/v1/backup", methodHandlers{"POST": s.requireAdmin(s.allowResume(backupTransfers, s.streamBackup))}},
		{"admin", "/flotilla/v1/backup/confirm", methodHandlers{"POST": s.requireAdmin(s.confirmBackup)}},
		{"admin", "/flotilla/v1/bucket", methodHandlers{"GET": s.requireAdminOrAuditor(s.getBucket)}},
		{"admin", "/flotilla/v1/bucket/blobs", methodHandlers{"GET": s.requireAdminOrAuditor(s.listBucketBlobs)}},
		{"admin", "/flotilla/v1/bucket/check", methodHandlers{"POST": s.requireAdmin(s.checkBucket)}},
		{"admin", "/flotilla/v1/bucket/saves", methodHandlers{
			"POST": s.requireAdmin(s.beginBucketSave), "PUT": s.requireAdmin(s.continueBucketSave),
		}},
		{"admin", "/flotilla/v1/restore", methodHandlers{"POST": s.requireAdmin(s.allowResume(restoreTransfers, s.restoreBackup))}},
		{"admin", "/flotilla/v1/restore/tags?repo={name}&ref={reference}", methodHandlers{
			"GET": s.requireRestorableRepository(s.listExistingTags), "PUT": s.requireRestorableRepository(s.restoreTagStack),
		}},
		{"admin", "/flotilla/v1/restore/blob?repo={name}&ref={reference}", methodHandlers{
			"PUT":  s.requireRestorableRepository(s.allowResume(restoredBlobTransfers, s.restoreBlob)),
			"POST": s.requireRestorableRepository(s.relinkBlob),
		}},
		{"admin", "/flotilla/v1/restore/manifest?repo={name}&ref={reference}", methodHandlers{"PUT": s.requireRestorableRepository(s.restoreManifest)}},
		{"admin", "/flotilla/v1/transfer", methodHandlers{
			"GET": s.requireOwnTransfer(getTransfer), "POST": s.requireOwnTransfer(resumeTransfer), "DELETE": s.requireOwnTransfer(cancelTransfer),
		}},
		{"admin", "/flotilla/v1/bundles/export", methodHandlers{"POST": s.requireAdmin(s.allowResume(exportTransfers, s.exportBundle))}},
		{"admin", "/flotilla/v1/bundles/import", methodHandlers{"POST": s.requireAdmin(s.allowResume(importTransfers, s.importBundle))}},
		{"admin", "/flotilla/v1/bundles/inventory", methodHandlers{"GET": s.requireAdminOrAuditor(s.getInventory)}},
		{"admin", "/flotilla/v1/bundles/key", methodHandlers{"POST": s.requireAdmin(s.ensureSigningKey)}},
		{"admin", "/flotilla/v1/bundles/trust", methodHandlers{
			"GET": s.requireAdminOrAuditor(s.listTrustedKeys), "PUT": s.requireAdmin(s.trustKey), "DELETE": s.requireAdmin(s.distrustKey),
		}},
		{"admin", "/flotilla/v1/accounts", methodHandlers{"GET": s.requireManager(s.listAccounts), "POST": s.requireManager(s.addAccount)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}", methodHandlers{"DELETE": s.requireManager(s.removeAccount)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}/secret", methodHandlers{"POST": s.requireManager(s.rotateAccountSecret)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}/secrets", methodHandlers{"POST": s.requireManager(s.rotateAccountSecret)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}/secrets/old", methodHandlers{"DELETE": s.requireManager(s.revokeOldSecrets)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}/groups", methodHandlers{"PUT": s.requireAdmin(s.setAccountGroups)}},
		{"admin", "/flotilla/v1/password", methodHandlers{"POST": s.requireAccountAfterSync(s.changeOwnPassword)}},
		{"admin", "/flotilla/v1/tokens/exchange", methodHandlers{"POST": s.requireAccountAfterSync(s.exchangeToken)}},
		{"admin", "/flotilla/v1/access?repo={name}&ref={reference}", methodHandlers{"GET": s.requireAccountAfterSync(s.getAccessCheck)}},
		{"admin", "/flotilla/v1/teams", methodHandlers{"GET": s.requireManager(s.listTeams), "POST": s.requireAdmin(s.putTeam)}},
		{"admin", "/flotilla/v1/teams/{team:[^/]+}", methodHandlers{"DELETE": s.requireAdmin(s.removeTeam)}},
		{"admin", "/flotilla/v1/teams/{team:[^/]+}/rules", methodHandlers{"PUT": s.requireManager(s.setTeamRules)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}/admin", methodHandlers{"PUT": s.requireAdmin(s.setAccountAdmin), "DELETE": s.requireAdmin(s.setAccountAdmin)}},
		{"admin", "/flotilla/v1/audit", methodHandlers{"GET": s.requireAdminOrAuditor(s.listAuditEntries)}},
		{"admin", "/flotilla/v1/policy", methodHandlers{"GET": s.requireAdminOrAuditor(s.getPolicy), "PUT": s.requireAdmin(s.putPolicy)}},
		{"admin", "/flotilla/v1/pins", methodHandlers{"GET": s.requireAdminUnlessOpen(s.listPins), "POST": s.requireAdmin(s.addPin), "DELETE": s.requireAdmin(s.removePin)}},
		{"admin", "/flotilla/v1/pins/check", methodHandlers{"POST": s.requireAdmin(s.checkImages)}},
		{"status", "/flotilla/v1/pins/status", methodHandlers{"GET": s.requireAdminUnlessOpen(s.getPinStatus)}},
		{"admin", "/flotilla/v1/sites", methodHandlers{
			"GET": s.requireFleetAdmin(http.StatusOK, s.listSites), "POST": s.requireFleetAdmin(http.StatusCreated, s.addSite),
			"PATCH": s.requireFleetAdmin(http.StatusOK, s.editSites),
		}},
		{"admin", "/flotilla/v1/sites/{site:[^/]+}", methodHandlers{
			"GET": s.requireFleetAdmin(http.StatusOK, s.describeSite), "DELETE": s.requireFleetAdmin(http.StatusOK, s.removeSite),
		}},
		{"admin", "/flotilla/v1/site-losses", methodHandlers{"POST": s.requireFleetAdmin(http.StatusOK, s.previewSiteLosses)}},
		{"admin", "/flotilla/v1/site-forecast", methodHandlers{"GET": s.requireOperatorOr(s.allowForecast, s.forecastCost)}},
		{"admin", "/flotilla/v1/site-inventory", methodHandlers{"POST": s.requireFleetAdmin(http.StatusOK, s.recordSiteInventory)}},
		{"admin", "/flotilla/v1/site-usage", methodHandlers{"GET": s.requireFleetAdmin(http.StatusOK, s.sumSiteUsage)}},
		{"admin", "/flotilla/v1/site-log", methodHandlers{"GET": s.requireFleetAdmin(http.StatusOK, s.getSiteLog)}},
		{"admin", "/flotilla/v1/site-history", methodHandlers{"GET": s.requireFleetAdmin(http.StatusOK, s.locateImageAtTime)}},
		{"admin", "/flotilla/v1/site-pause", methodHandlers{"POST": s.requireFleetAdmin(http.StatusOK, s.pauseSites)}},
		{"admin", "/flotilla/v1/site-resume", methodHandlers{
			"GET": s.requireFleetAdmin(http.StatusOK, s.previewResume), "POST": s.requireFleetAdmin(http.StatusOK, s.resumeSites),
		}},
		{"admin", "/flotilla/v1/site-trust", methodHandlers{
			"GET": s.requireFleetAdmin(http.StatusOK, s.getSiteTrust), "PATCH": s.requireFleetAdmin(http.StatusOK, s.editSiteTrust),
		}},
		{"where", "/flotilla/v1/site-where?repo={name}&ref={reference}", methodHandlers{"GET": s.requireAuditorOrPusher(s.locateImageAtSites)}},
		{"admin", "/flotilla/v1/site-tokens", methodHandlers{
			"GET": s.requireFleetAdmin(http.StatusOK, s.listSiteTokens), "POST": s.requireFleetAdmin(http.StatusCreated, s.addSiteToken),
		}},
		{"admin", "/flotilla/v1/site-tokens/{token:[^/]+}", methodHandlers{"DELETE": s.requireFleetAdmin(http.StatusOK, s.removeSiteToken)}},
		{"admin", "/flotilla/v1/site-pins", methodHandlers{
			"GET": s.requireFleetAdmin(http.StatusOK, s.listSitePins), "POST": s.requireFleetAdmin(http.StatusCreated, s.addSitePin),
			"DELETE": s.requireFleetAdmin(http.StatusOK, s.removeSitePin),
		}},
		{"status", "/flotilla/v1/registries", methodHandlers{"GET": s.withOptionalLogin(s.listRegistries)}},
		{"admin", "/flotilla/v1/scan-targets", methodHandlers{"GET": s.requireAccount(s.listScanTargets)}},
		{"images", "/flotilla/v1/vulnerabilities", methodHandlers{"GET": s.requireAccount(s.searchVulnerabilities)}},
		{"status", "/flotilla/v1/machines", methodHandlers{
			"GET": s.requireAccount(s.listMachines), "POST": s.requireMachineAccount(s.recordMachineReport),
		}},
		{"admin", "/flotilla/v1/upstreams", methodHandlers{
			"GET": s.requireAdminUnlessOpen(s.listUpstreams), "POST": s.requireAdmin(s.addUpstream),
			"PATCH": s.requireAdmin(s.editUpstream), "DELETE": s.requireAdmin(s.removeUpstream),
		}},
		{"admin", "/flotilla/v1/upstreams/offline", methodHandlers{"PUT": s.requireAdmin(s.setUpstreamOffline), "DELETE": s.requireAdmin(s.setUpstreamOffline)}},
		{"admin", "/flotilla/v1/upstreams/admit", methodHandlers{"POST": s.requireAdmin(s.admitImage)}},
		{"admin", "/flotilla/v1/upstreams/takeover", methodHandlers{"PUT": s.requireAdmin(s.takeOverUpstream), "DELETE": s.requireAdmin(s.undoTakeOver)}},
		{"admin", "/flotilla/v1/syncs", methodHandlers{
			"GET": s.requireAdminUnlessOpen(s.listSyncs), "POST": s.requireAdmin(s.addSync),
			"PATCH": s.requireAdmin(s.editSync), "DELETE": s.requireAdmin(s.removeSync),
		}},
		{"status", "/flotilla/v1/edge/status", methodHandlers{"GET": s.requireAdminUnlessOpen(s.getEdgeStatus)}},
		{"admin", "/flotilla/v1/edge/link", methodHandlers{"GET": s.requireAdminUnlessOpen(s.getEdgeLink), "PUT": s.requireAdmin(s.setEdgeLink)}},
		{"admin", "/flotilla/v1/syncs/run", methodHandlers{"POST": s.requireAdmin(s.runSync)}},
		{"status", "/flotilla/v1/syncs/status", methodHandlers{"GET": s.requireAdminUnlessOpen(s.getSyncStatus)}},
		{"admin", "/flotilla/v1/webhooks", methodHandlers{
			"GET": s.requireAdminUnlessOpen(s.listWebhooks), "POST": s.requireAdmin(s.addWebhook),
			"PATCH": s.requireAdmin(s.editWebhook), "DELETE": s.requireAdmin(s.removeWebhook),
		}},
		{"admin", "/flotilla/v1/webhooks/replay", methodHandlers{"POST": s.requireAdmin(s.replayWebhook)}},
		{"admin", "/flotilla/v1/webhooks/test", methodHandlers{"POST": s.requireAdmin(s.testWebhook)}},
		{"status", "/flotilla/v1/webhooks/status", methodHandlers{"GET": s.requireAdminUnlessOpen(s.getWebhookStatus)}},
		{"admin", "/flotilla/v1/accounts/{account:[^/]+}/passwords", methodHandlers{"DELETE": s.requireAdmin(s.revokePasswords)}},
		{"admin", "/flotilla/v1/blocked-names", methodHandlers{"POST": s.requireAdmin(s.blockName), "DELETE": s.requireAdmin(s.unblockName)}},
		{"admin", "/flotilla/v1/released-names", methodHandlers{"POST": s.requireAdmin(s.releaseNames)}},
		{"admin", "/flotilla/v1/tokens", methodHandlers{"DELETE": s.requireAdmin(s.revokeTokens)}},
	}
}

// matchRepositoryPath matches "/v2/" + a repository name + suffix. The last segment of suffix may be
// a {variable}. A name can contain components such as "blobs" and "tags", so the path is matched
// from its end. One trailing slash is allowed, because some clients always add it.
//
// mux's own patterns are regular expressions, and took a quarter of the time of a HEAD request.
func matchRepositoryPath(suffix string) mux.MatcherFunc {
	fixed, variable, _ := strings.Cut(strings.TrimSuffix(suffix, "}"), "{")
	return func(r *http.Request, m *mux.RouteMatch) bool {
		path := strings.TrimSuffix(r.URL.Path, "/")
		value := ""
		if variable != "" {
			end := strings.LastIndexByte(path, '/') + 1
			path, value = path[:end], path[end:]
		}
		path, ends := strings.CutSuffix(path, fixed)
		name, begins := strings.CutPrefix(path, "/v2/")
		if !ends || !begins || name == "" || (variable != "" && value == "") {
			return false
		}
		m.Vars = map[string]string{"name": name}
		if variable != "" {
			m.Vars[variable] = value
		}
		return true
	}
}

// setVarsFromQuery copies the query parameters repo and ref to the route variables, where the access
// middleware expects them. It always matches.
func setVarsFromQuery(r *http.Request, m *mux.RouteMatch) bool {
	query := r.URL.Query()
	m.Vars = map[string]string{"name": query.Get("repo"), "reference": query.Get("ref")}
	return true
}

// wrapEndpoint wraps the handlers of every route. It assigns a request ID, applies admission and idle timeouts,
// converts a returned error to a response, and records the request in outcomes, metrics, log and audit log.
func (s *server) wrapEndpoint(route string, handlers methodHandlers) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		start := time.Now()
		id := getOrCreateRequestID(r)
		ctx, state := withRequestState(oci.WithRequestID(r.Context(), id))
		ctx = oci.WithPassed(ctx, oci.ParsePassed(r.Header.Get(oci.PassedHeader)))
		ctx = s.beginAttempt(ctx, &state.attempt, r, route, start)
		defer state.attempt.Release()
		state.isPage, state.isOpenToSites = route == pageRoute, isOpenToSites(route, r.URL.Path)
		r = r.WithContext(ctx)
		if client, ok := forwardedClient(r, s.TrustedProxies); ok {
			state.proxy = r.RemoteAddr
			r.RemoteAddr = client.String()
		}
		r = s.withAuditor(r, route)
		w := newDeadlineWriter(rw, r, s.Idle)
		r.Body = w.body

		w.Header().Set("X-Request-Id", id)
		w.Header().Set("Flotilla-Node", s.Node)
		finishReports := func(bool) {}
		if strings.HasPrefix(r.URL.Path, "/flotilla/v1/") { // below w, so that logs and metrics have the real status
			w.ResponseWriter, r, finishReports = progress.ServeWithBody(rw, r, w.body.isComplete.Load)
			w.isBuffered = false
			defer finishReports(false) // after a panic
		}
		err := s.admitAndDispatch(w, r, state, route, handlers)
		var silence time.Duration
		if err != nil || w.err != nil {
			silence = state.attempt.Silence() // before the error is written, which would end it
		}
		isOverloaded := errors.Is(err, errOverloaded)
		if isOverloaded {
			shedConnection(w, r)
		}
		failedAfterHeader := err != nil && w.status != 0
		switch {
		case err == nil || w.status != 0:
		case route == pageRoute:
			s.errorPage(w, r, err)
		default:
			err = s.explainRefusedChange(r, route, err)
			writeError(w, err)
		}
		if err == nil {
			err = w.err // a streaming error that cut the body short
		}
		s.appendToAuditTrail(r, route, w.status, err)
		finishReports(!failedAfterHeader)
		w.prepareFinalFlush()

		status := w.status
		if status == http.StatusServiceUnavailable && r.Context().Err() != nil {
			status = statusClientGone
		}
		served := Served{
			Route: route, Method: r.Method, Status: status, IsOverloaded: isOverloaded,
			In: w.body.bytesRead.Load(), Out: w.written, Duration: time.Since(start), Start: w.headerWrittenAt.Sub(start),
		}
		if !isKnownMethod(r.Method) {
			served.Method = "other" // clients must not be able to create metric labels
		}
		recordOutcome(w, r, err, silence, start.Add(served.Duration))
		s.Observe(served)
		s.logRequest(r, id, state, served, err)
		s.writeAuditLog(r, id, state, served, err)
		if failedAfterHeader { // abort, or a chunked body would look complete to the client
			panic(http.ErrAbortHandler)
		}
	})
}

// dispatch runs the checks common to all routes, resolves the repository name, and calls the handler
// for the request's method.
func (s *server) dispatch(w http.ResponseWriter, r *http.Request, handlers methodHandlers) error {
	if strings.HasPrefix(r.URL.Path, "/v2") {
		w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
	}
	if err := s.checkSenderIsOtherMesh(w, r); err != nil {
		return err
	}
	// Browsers send stored passwords and client certificates even for requests from other sites.
	// Other clients are unaffected, because they do not send the headers that this check reads.
	if err := s.crossOrigin.Check(r); err != nil {
		return oci.ErrDenied.Because("cross-origin request refused; if the web page is on this site, the proxy must pass on the Host header, or --public-url must name the site").Wrap(err)
	}
	name, hasName := mux.Vars(r)["name"]
	if _, hasAccount := mux.Vars(r)["account"]; !hasOnlyAllowedEscapes(r.URL, hasName, hasAccount) {
		return oci.ErrNameInvalid.Because("a path may contain no escapes but %%3A, and %%2F in repository names")
	}
	if handlers == nil {
		return oci.ErrNotFound
	}
	if err := s.checkDeclaredInput(r); err != nil {
		return err
	}
	if hasName {
		repo, err := s.resolveRepository(w, r, name)
		if err != nil {
			return err
		}
		mux.Vars(r)["name"] = repo
	}
	method := r.Method
	if method == http.MethodHead {
		method = http.MethodGet
	}
	h, ok := handlers[method]
	if !ok {
		w.Header().Set("Allow", handlers.allowHeader())
		if method == http.MethodOptions { // GitLab asks this to learn whether it can delete a tag
			w.WriteHeader(http.StatusOK)
			return nil
		}
		return oci.ErrMethodNotAllowed
	}
	return h(w, r)
}

// allowHeader returns the value of the Allow header.
func (m methodHandlers) allowHeader() string {
	names := slices.Collect(maps.Keys(m))
	if m[http.MethodGet] != nil {
		names = append(names, http.MethodHead)
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

func isKnownMethod(method string) bool {
	switch method {
	case "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS":
		return true
	}
	return false
}

// hasOnlyAllowedEscapes reports whether the only percent-escapes in u's path are %3A, %2F if
// allowEscapedSlashes is set, and those of an address if isAccountPath is set. Names, tags and IDs need no escapes,
// and an escaped dot could make a proxy and this server read a path differently. The exceptions exist because
// some clients escape the colon of a digest, the slashes of a repository name, and the symbols of an
// account name. Routing and access control use the unescaped path.
func hasOnlyAllowedEscapes(u *url.URL, allowEscapedSlashes, isAccountPath bool) bool {
	for path := u.EscapedPath(); ; {
		_, after, found := strings.Cut(path, "%")
		if !found {
			return true
		}
		code := strings.ToUpper(after[:min(len(after), 2)])
		if isAllowed := code == "3A" || (allowEscapedSlashes && code == "2F") || (isAccountPath && isEscapedAddressSymbol(code)); !isAllowed {
			return false
		}
		path = after[2:]
	}
}

func isEscapedAddressSymbol(hexDigits string) bool {
	symbol, err := strconv.ParseUint(hexDigits, 16, 8)
	return err == nil && auth.IsAddressSymbol(rune(symbol))
}

var requestIDGrammar = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// getOrCreateRequestID returns the client's X-Request-Id if it is safe to log, and a random ID
// otherwise.
func getOrCreateRequestID(r *http.Request) string {
	if id := r.Header.Get("X-Request-Id"); id != "" && requestIDGrammar.MatchString(id) {
		return id
	}
	return rand.Text()
}

// truncateForLog limits the length of client-supplied text in a log line, and marks the cut.
func truncateForLog(s string) string { return admin.Truncate(s, 512) }

// logRequest writes one log line for a finished request. Probes, scrapes, status requests, static
// files, and the polls and reports of sites and savers are logged at debug level.
func (s *server) logRequest(r *http.Request, id string, state *requestState, served Served, err error) {
	level := slog.LevelInfo
	switch served.Route {
	case "health", "ready", "metrics", "status", webFileRoute, SiteListRoute, siteReportRoute:
		level = slog.LevelDebug
	}
	if err == nil && isSaverPoll(r) {
		level = slog.LevelDebug
	}
	path := truncateForLog(r.URL.Path)
	const maxAttrs = 12 // a known capacity keeps them off the heap
	attrs := append(make([]slog.Attr, 0, maxAttrs),
		slog.String("request", id), slog.String("route", served.Route),
		slog.String("method", served.Method), slog.String("path", path),
		slog.Int("status", served.Status), slog.Int64("in", served.In), slog.Int64("out", served.Out),
		slog.Duration("took", served.Duration), slog.String("remote", r.RemoteAddr),
	)
	if state.accountName != "" {
		attrs = append(attrs, slog.String("account", truncateForLog(state.accountName)))
	}
	if oci.IsDryRun(r.Context()) {
		attrs = append(attrs, slog.Bool("dryRun", true))
	}
	if err != nil {
		attrs = append(attrs, slog.String("error", err.Error()))
		if served.Status >= 500 || served.Status < 300 { // a server error, or a failure after a successful header
			level = slog.LevelWarn
		}
	}
	// Logger.LogAttrs would look up its caller for every request.
	if handler := s.Log.Handler(); handler.Enabled(r.Context(), level) {
		record := slog.NewRecord(time.Now(), level, "request", 0)
		record.AddAttrs(attrs...)
		_ = handler.Handle(r.Context(), record)
	}
}

// loginPath is the path of the login page and the target of its form.
const loginPath = "/login"

// These are the names of the browser routes. pageRoute responds with HTML even for errors.
const (
	pageRoute    = "web"
	webFileRoute = "web file"
)

// These are the paths of the page of releases, and of the form that rolls one back.
const (
	releasesPagePath = "/releases"
	rollbackFormPath = releasesPagePath + "/rollback"
)
