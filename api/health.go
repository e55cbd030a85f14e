package api

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// probeTimeout limits the check of /readyz?write. It is below Kubernetes' default probe timeout of
// one second, so that the probe gets a reason such as "no quorum" instead of timing out.
const probeTimeout = 800 * time.Millisecond

// getLiveness handles GET /healthz, which succeeds whenever the process accepts requests.
func (s *server) getLiveness(w http.ResponseWriter, _ *http.Request) error {
	return writeJSON(w, http.StatusOK, map[string]string{"status": "ok"})
}

// getReadiness handles GET /readyz. It checks whether reads can be served, and with ?write also
// writes. A site says whether it holds its images, but fails for that only with ?site: an empty site must be
// reachable for an import, and its installation must end without a link. With ?preferred, the node names its
// fault, but fails for that only if another node serves better.
//
// The response has only the public message of a failure; the cause goes to the log.
func (s *server) getReadiness(w http.ResponseWriter, r *http.Request) error {
	checks := map[string]string{"read": "ok"}
	err := s.Health.Ready()
	if err != nil {
		checks["read"] = toClientError(err).Message
	}
	if isSwitchOn(r, "write") {
		ctx, cancel := context.WithTimeout(r.Context(), probeTimeout)
		defer cancel()
		checks["write"] = "ok"
		if werr := s.Health.Writable(ctx); werr != nil {
			checks["write"] = toClientError(werr).Message
			err = werr
		}
	}
	if isSwitchOn(r, "preferred") {
		fault, isYielding := s.CheckFitness()
		checks["preferred"] = cmp.Or(fault, "ok")
		if isYielding {
			err = oci.ErrUnavailable.Because("%s", fault)
		}
	}
	switch isSite, lack := s.Admin.Site.CheckStocked(); {
	case lack == nil:
		checks["site"] = "ok"
	case isSwitchOn(r, "site"):
		checks["site"] = toClientError(lack).Message
		err = lack
	case isSite:
		checks["site"] = toClientError(lack).Message
	}
	status := http.StatusOK
	if err != nil {
		status = http.StatusServiceUnavailable
		w.Header().Set("Retry-After", "2")
		s.Log.DebugContext(r.Context(), "not ready", "request", oci.RequestID(r.Context()), "error", err)
	}
	return writeJSON(w, status, struct {
		Ready  bool              `json:"ready"`
		Checks map[string]string `json:"checks"`
	}{err == nil, checks})
}

func (s *server) serveMetrics(w http.ResponseWriter, r *http.Request) error {
	if s.Metrics == nil {
		return oci.ErrNotFound
	}
	if s.maySeeAllMetrics(w, r) {
		s.Metrics.ServeHTTP(w, r)
	} else {
		s.RedactedMetrics.ServeHTTP(w, r)
	}
	return nil
}

// maySeeAllMetrics reports whether the client may see the unredacted metrics, which include the repository
// patterns of syncs. That requires an administrator, unless the mesh is open to it. Invalid credentials are
// treated as absent, because a proxy in front of /metrics may forward its own credentials. A scrape without
// credentials never waits for the mesh, and is not rate-limited.
func (s *server) maySeeAllMetrics(w http.ResponseWriter, r *http.Request) bool {
	if s.Auth.IsOpenTo(r) {
		return true
	}
	if !auth.ShowsCredentials(r) {
		return false
	}
	err := s.requireAdmin(func(http.ResponseWriter, *http.Request) error { return nil })(w, r)
	w.Header().Del("WWW-Authenticate")
	w.Header().Del("Retry-After")
	return err == nil
}

// getStatus handles GET /flotilla/v1/status. Blob digests are shown only to administrators and auditors,
// because they may belong to repositories that other accounts cannot see.
func (s *server) getStatus(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	digests := state.action == auth.Admin.String() || s.Auth.IsOpenTo(r) || s.Auth.Allow(state.principal, "", auth.Audit) == nil
	return writeJSON(w, http.StatusOK, s.Status(r.Context(), digests))
}

// getAPIVersionCheck handles GET /v2/ (end-1). It contacts no other node, so it also works during an
// election.
func (s *server) getAPIVersionCheck(w http.ResponseWriter, r *http.Request) error {
	if requestStateFrom(r).principal.ByCertificate() {
		if err := s.Auth.InviteLogin(w, r); err != nil {
			requestStateFrom(r).action = "" // an invitation to log in is not a refusal, so skip the audit log
			return s.addAuthChallenge(w, r, err)
		}
	}
	return writeJSON(w, http.StatusOK, struct{}{})
}

// extension is an entry of the discovery response; see distribution-spec, extensions/_oci.md.
type extension struct {
	Name        string   `json:"name"`
	URL         string   `json:"url"`
	Description string   `json:"description,omitempty"`
	Endpoints   []string `json:"endpoints"`
}

// listExtensions handles GET _oci/ext/discover, for the registry or for one repository.
func (s *server) listExtensions(w http.ResponseWriter, r *http.Request) error {
	list := []extension{{
		Name:        "_oci",
		URL:         "https://github.com/opencontainers/distribution-spec/blob/main/extensions/_oci.md",
		Description: "list of the extensions",
		Endpoints:   []string{"_oci/ext/discover"},
	}}
	if mux.Vars(r)["name"] == "" {
		list = append(list, extension{
			Name:        "_flotilla",
			URL:         "https://github.com/flotilla-registry/flotilla",
			Description: "status of the mesh behind this registry",
			Endpoints:   []string{"_flotilla/mesh/status"},
		})
	}
	return writeJSON(w, http.StatusOK, map[string][]extension{"extensions": list})
}
