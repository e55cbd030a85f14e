package api

import (
	"net/http"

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
