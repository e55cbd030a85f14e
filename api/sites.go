package api

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the names of the routes that sites call. A request of SiteListRoute is meant to take long,
// so its duration says nothing about the node.
const (
	SiteListRoute      = "site list"
	siteReportRoute    = "site report"
	siteEnrolRoute     = "site enrol"
	siteManifestsRoute = "site manifests"
	siteLogbookRoute   = "site logbook"
)

// Limits for one site at one node, so that a stolen site cannot use up the limits for all. A few polls
// are allowed, because the node does not notice a poll whose link has broken.
const (
	maxPollsPerSite     = 8
	maxDownloadsPerSite = 32
	// maxSpareDownloadsPerSite applies instead while half of the node's downloads are free. Small blobs fill a long link only
	// if many are under way.
	maxSpareDownloadsPerSite = 256
)

// These are the defaults of Config.MaxSitePolls and Config.MaxSiteDownloads.
const (
	defaultMaxSitePolls     = 12 << 10
	defaultMaxSiteDownloads = 2 << 10
)

// siteLimiter limits the concurrent requests of one kind, for each site and for all together.
type siteLimiter struct {
	slots        chan struct{}
	bySite       concurrencyLimiter
	perSite      int
	sparePerSite int // replaces perSite while half of the slots are free
}

func newSiteLimiter(total, perSite, sparePerSite int) *siteLimiter {
	return &siteLimiter{
		slots: make(chan struct{}, max(total, 1)), bySite: newConcurrencyLimiter(),
		perSite: perSite, sparePerSite: sparePerSite,
	}
}

// acquire reserves a request slot for site, and returns ErrTooManyRequests if the site's limit or the node's
// limit is reached. At the node's limit the retry delay is random, so that refused sites do not all retry at
// once. what names the kind of request in the error message.
func (l *siteLimiter) acquire(site, what string) error {
	limit := l.perSite
	if len(l.slots) < cap(l.slots)/2 {
		limit = l.sparePerSite
	}
	if !l.bySite.tryAcquire(site, limit) {
		return oci.ErrTooManyRequests.Because("site %s has %d %s at this node already", site, limit, what)
	}
	select {
	case l.slots <- struct{}{}:
		return nil
	default:
		l.bySite.release(site)
		return oci.ErrTooManyRequests.Because("this node serves %d %s of sites already", cap(l.slots), what).After(5*time.Second + rand.N(25*time.Second))
	}
}

func (l *siteLimiter) release(site string) {
	<-l.slots
	l.bySite.release(site)
}

// isOpenToSites reports whether a route accepts a site's credential. A new route is closed to sites until it
// is listed here.
func isOpenToSites(route, path string) bool {
	switch route {
	case "manifest", "blob", "tags", "referrers", "base", "catalog", "extensions":
		return strings.HasPrefix(path, "/v2") // the admin API has a route "tags" too, which names accounts
	case SiteListRoute, siteReportRoute, siteManifestsRoute, siteLogbookRoute:
		return true
	}
	return false
}

// requireSite allows only enrolled sites. It passes h the site name from the credential, so a request cannot
// act for another site.
func (s *server) requireSite(h func(w http.ResponseWriter, r *http.Request, site string) error) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		state := requestStateFrom(r)
		if !auth.ShowsCredentials(r) { // a site asks who answers at a new URL before it sends its secret there
			w.Header().Set("Flotilla-Mesh-Id", s.Catalog.Cluster().ID)
		}
		if err := s.syncAndAuthenticate(state, w, r, "follow", false); err != nil {
			return s.addAuthChallenge(w, r, err)
		}
		site, isSite := state.principal.SiteName()
		switch {
		case isSite:
			state.action = "" // thousands of polls and reports would drown the audit log
			return h(w, r, site)
		case !s.Auth.HasAccounts(): // perhaps about to be restored; a 401 would tell the site that it was revoked
			return oci.ErrUnavailable.Because("this mesh has no accounts, so it serves no sites").After(time.Minute)
		case state.principal.Anonymous():
			return s.addAuthChallenge(w, r, oci.ErrUnauthorized.Because("this request needs a site's credential"))
		}
		return oci.ErrDenied.Because("%s is not a site", state.accountName)
	}
}

// enrolSite handles POST of sitelist.EnrolPath. The token in the body is the only credential.
func (s *server) enrolSite(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	if err := s.syncAndTreatAsAnonymous(state, w, r, "enrol", true); err != nil {
		return err
	}
	var request sitelist.EnrolRequest
	if err := decodeJSONBodyUpTo(r, sitelist.MaxEnrolBytes, &request); err != nil {
		return err
	}
	if err := request.Check(); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	if sitelist.CheckName(request.Name) == nil {
		state.subject = request.Name
	}
	if !s.Auth.HasAccounts() {
		return oci.ErrUnavailable.Because("this mesh has no accounts, so it serves no sites").After(time.Minute)
	}
	response, err := s.Fleet.Enrol(r.Context(), request)
	if err != nil {
		return err
	}
	state.subject = response.Name
	state.auditAttrs = []slog.Attr{slog.String("mesh", request.MeshID)}
	return writeJSON(w, http.StatusOK, response)
}

// pollSiteList handles GET of sitelist.ListPath.
func (s *server) pollSiteList(w http.ResponseWriter, r *http.Request, site string) error {
	query := r.URL.Query()
	wait, err := time.ParseDuration(cmp.Or(query.Get(sitelist.WaitParameter), "0"))
	if err != nil || wait < 0 {
		return oci.ErrUnsupported.Because("wait must be a duration such as 50s")
	}
	have := strings.Clone(query.Get(sitelist.HaveParameter))
	if have != "" && !sitelist.IsHash(have) {
		return oci.ErrUnsupported.Because("have must be the hash of a site list")
	}
	directives := query.Get(sitelist.DirectivesParameter)
	if directives != "" && !sitelist.IsDirectivesHash(directives) {
		return oci.ErrUnsupported.Because("directives must be the hash of a site's directives")
	}
	linkRules := query.Get(sitelist.LinkRulesParameter)
	if linkRules != "" && !sitelist.IsLinkRulesHash(linkRules) {
		return oci.ErrUnsupported.Because("link must be the hash of a site's link rules")
	}
	if err := s.sitePolls.acquire(site, "polls"); err != nil {
		w.Header().Set("Connection", "close") // a load balancer may give the next connection to a node with room
		return err
	}
	defer s.sitePolls.release(site)
	disableKeepAlive(r.Context())
	compressed, err := s.Fleet.AwaitListOrDirectives(r.Context(), site, have, directives, linkRules, min(wait, sitelist.MaxWait))
	if err := cmp.Or(s.Auth.Enter(requestStateFrom(r).principal), err); err != nil { // the site may have been revoked meanwhile
		return s.addAuthChallenge(w, r, err)
	}
	if compressed == nil {
		writeBareNoContent(w)
		return nil
	}
	return writeCompressedJSON(w, r, compressed)
}

// writeBareNoContent sends 204 without the headers for tracing, which would be a tenth of an idle
// site's traffic.
func writeBareNoContent(w http.ResponseWriter) {
	w.Header().Del("X-Request-Id")
	w.Header().Del("Flotilla-Node")
	w.WriteHeader(http.StatusNoContent)
}

// writeCompressedJSON sends JSON that is already gzip-compressed. It decompresses the JSON if the client does
// not accept gzip.
func writeCompressedJSON(w http.ResponseWriter, r *http.Request, compressed []byte) error {
	w.Header().Set("Content-Type", "application/json")
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		w.Header().Set("Content-Length", strconv.Itoa(len(compressed)))
		_, err := w.Write(compressed)
		return err
	}
	plain, err := gzip.NewReader(bytes.NewReader(compressed))
	if err == nil {
		_, err = io.Copy(w, plain)
	}
	return err
}

// putSiteReport handles PUT of sitelist.ReportPath.
func (s *server) putSiteReport(w http.ResponseWriter, r *http.Request, site string) error {
	var report sitelist.Report
	if err := decodeJSONBodyUpTo(r, sitelist.MaxReportBytes+sitelist.MaxUseBytes, &report); err != nil {
		return err
	}
	if err := report.Check(); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	disableKeepAlive(r.Context())
	if err := s.Auth.Enter(requestStateFrom(r).principal); err != nil { // the body may have taken a while
		return s.addAuthChallenge(w, r, err)
	}
	report = report.Trim()
	if err := s.Fleet.RecordReport(site, report); err != nil {
		return s.addAuthChallenge(w, r, err)
	}
	response := sitelist.ReportResponse{
		WantsUse:  s.Fleet.WantsUse(report.Use),
		WantsCost: s.Fleet.WantsCost(site),
		WantsRuns: s.Fleet.WantsRuns(site),
	}
	response.LogbookAfter, response.WantsLogbook = s.Admin.Logbooks.WantsEntries(site, report.Logbook)
	if response != (sitelist.ReportResponse{}) {
		return writeJSON(w, http.StatusOK, response)
	}
	writeBareNoContent(w)
	return nil
}

// limitAndRecheckSiteDownload limits the number of concurrent downloads by sites, and aborts a running
// download if its site loses the permission to pull. It must run inside requireAction.
func (s *server) limitAndRecheckSiteDownload(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		principal, repo := requestStateFrom(r).principal, mux.Vars(r)["name"]
		site, isSite := principal.SiteName()
		if !isSite || r.Method != http.MethodGet {
			return h(w, r)
		}
		if err := s.siteDownloads.acquire(site, "downloads"); err != nil {
			return err
		}
		defer s.siteDownloads.release(site)
		ctx, cancel := context.WithCancel(r.Context())
		watcherDone := make(chan struct{})
		go func() {
			defer close(watcherDone)
			for ctx.Err() == nil {
				changed := s.Fleet.WatchSite(site)
				if s.Auth.Allow(principal, repo, auth.Pull) != nil {
					if writer, ok := w.(*deadlineWriter); ok {
						writer.abort()
					}
					cancel()
				}
				select {
				case <-changed:
				case <-ctx.Done():
				}
			}
		}()
		defer func() {
			cancel()
			<-watcherDone // w must not be used after the handler has returned
		}()
		return h(w, r.WithContext(ctx))
	}
}

type connKey struct{}

// WithConn is the ConnContext hook for the server of the public port. It lets the handler turn off
// TCP keep-alive for sites.
func WithConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// disableKeepAlive stops the TCP probes on a request's connection, which would triple the traffic of an
// idle site. The end of a poll and the server's idle timeout still close a dead connection.
func disableKeepAlive(ctx context.Context) {
	conn := ctx.Value(connKey{})
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetKeepAlive(false) // fails only if the connection is closed
	}
}
