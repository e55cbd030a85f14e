package api

import (
	"context"
	"net/http"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// probeTimeout bounds what /readyz?write waits for. Kubernetes waits a second
// unless told otherwise, and no answer says less than "no quorum".
const probeTimeout = 800 * time.Millisecond

// alive answers GET /healthz: the process takes requests.
func (s *server) alive(w http.ResponseWriter, _ *http.Request) error {
	return writeJSON(w, http.StatusOK, map[string]string{"status": "ok"})
}

// ready answers GET /readyz: can reads be served, and with ?write, writes? It
// says why not, as far as strangers may know; the log has the rest.
func (s *server) ready(w http.ResponseWriter, r *http.Request) error {
	checks := map[string]string{"read": "ok"}
	err := s.Health.Ready()
	if err != nil {
		checks["read"] = told(err).Message
	}
	if r.URL.Query().Has("write") {
		ctx, cancel := context.WithTimeout(r.Context(), probeTimeout)
		defer cancel()
		checks["write"] = "ok"
		if werr := s.Health.Writable(ctx); werr != nil {
			checks["write"], err = told(werr).Message, werr
		}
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

func (s *server) metrics(w http.ResponseWriter, r *http.Request) error {
	if s.Metrics == nil {
		return oci.ErrNotFound
	}
	if s.RedactedMetrics == nil || s.maySeeAllMetrics(w, r) {
		s.Metrics.ServeHTTP(w, r)
	} else {
		s.RedactedMetrics.ServeHTTP(w, r)
	}
	return nil
}

// maySeeAllMetrics reports whether the client may see the names of syncs. Invalid credentials
// count as none, because a proxy that protects /metrics may pass on its own. A scrape without
// credentials never waits for the mesh, and is not rate-limited.
func (s *server) maySeeAllMetrics(w http.ResponseWriter, r *http.Request) bool {
	if s.Auth.Open() {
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

// status answers GET /flotilla/v1/status. An account that may not administer is
// told of no digests: it may not know the repositories that they are of.
func (s *server) status(w http.ResponseWriter, r *http.Request) error {
	v := visitOf(r)
	digests := v.action == auth.Admin.String() || s.Auth.Open() || s.Auth.Allow(v.who, "", auth.Admin) == nil
	return writeJSON(w, http.StatusOK, s.Status(r.Context(), digests))
}

// base answers GET /v2/ (end-1): this is a registry. It needs no other node, so that
// clients get the answer during an election too.
func (s *server) base(w http.ResponseWriter, r *http.Request) error {
	if visitOf(r).who.ByCertificate() && s.meshLevel() >= levelInvitation {
		if err := s.Auth.InviteLogin(w, r); err != nil {
			visitOf(r).action = "" // no refusal for the audit log
			return s.challenge(w, r, err)
		}
	}
	return writeJSON(w, http.StatusOK, struct{}{})
}

// levelInvitation is a feature level whose nodes understand the answers to
// Authority.InviteLogin. The client's next request may reach another node.
const levelInvitation = 6

// extension is described in distribution-spec, extensions/_oci.md.
type extension struct {
	Name        string   `json:"name"`
	URL         string   `json:"url"`
	Description string   `json:"description,omitempty"`
	Endpoints   []string `json:"endpoints"`
}

// listExtensions answers GET _oci/ext/discover, for the registry or for a
// repository.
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
