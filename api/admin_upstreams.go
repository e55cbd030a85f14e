package api

import (
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// listUpstreams handles GET /flotilla/v1/upstreams.
func (s *server) listUpstreams(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Upstreams(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.UpstreamList{Upstreams: emptyIfNil(all)})
}

// addUpstream handles POST /flotilla/v1/upstreams, whose body is an admin.Upstream.
func (s *server) addUpstream(w http.ResponseWriter, r *http.Request) error {
	u, edit, err := decodeEntry[admin.Upstream, admin.UpstreamEdit](r)
	if err != nil {
		return err
	}
	result, err := s.Admin.AddUpstream(r.Context(), requestStateFrom(r).accountName, u, edit)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = u.Host
	return writeJSON(w, http.StatusCreated, result)
}

// removeUpstream handles DELETE /flotilla/v1/upstreams?host=.
func (s *server) removeUpstream(w http.ResponseWriter, r *http.Request) error {
	host := r.URL.Query().Get("host")
	if host == "" {
		return oci.ErrUnsupported.Because("the parameter host is required")
	}
	result, err := s.Admin.RemoveUpstream(r.Context(), requestStateFrom(r).accountName, host)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = host
	return writeJSON(w, http.StatusOK, result)
}

// admitImage handles POST /flotilla/v1/upstreams/admit?repo=&digest=.
func (s *server) admitImage(w http.ResponseWriter, r *http.Request) error {
	repo := r.URL.Query().Get("repo")
	d, err := digest.Parse(r.URL.Query().Get("digest"))
	if repo == "" || err != nil {
		return oci.ErrUnsupported.Because("the parameters repo and digest are required, and the digest must be whole")
	}

	done, err := s.Admin.Switch.AdmitImage(r.Context(), requestStateFrom(r).accountName, repo, d)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = done.Repository + "@" + d.String()
	return writeJSON(w, http.StatusOK, done)
}
