package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// levelUpstreams is the feature level that introduced mirroring. Older nodes treat an upstream's
// repositories as the mesh's own: they accept pushes there, and cannot serve mirrored blobs.
const levelUpstreams = 6

// CheckUpstreamLevel returns ErrUnsupported while a member is too old to mirror upstreams.
func CheckUpstreamLevel(c *metadata.Catalog) error {
	return CheckLevelForUpstreams(MeshLevel(c))
}

// CheckLevelForUpstreams is CheckUpstreamLevel for a mesh at the given feature level.
func CheckLevelForUpstreams(level uint32) error {
	if level < levelUpstreams {
		return oci.ErrUnsupported.Because("upstreams can be added only once all members run %s", oci.DescribeLevel(levelUpstreams))
	}
	return nil
}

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
	var u admin.Upstream
	if err := decodeJSONBody(r, &u); err != nil {
		return err
	}
	result, err := s.Admin.AddUpstream(r.Context(), requestStateFrom(r).accountName, u)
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
