package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// UpstreamKeeper keeps which registries are mirrored, the same for the whole mesh.
type UpstreamKeeper interface {
	// Upstreams returns them by host, without passwords.
	Upstreams(ctx context.Context) ([]admin.UpstreamStatus, error)
	// UpstreamSettings returns those that are mirrored as they were given, without
	// passwords, and asks nobody.
	UpstreamSettings() ([]admin.Upstream, error)
	// CheckUpstream returns u in the form that it would be kept in, or ErrUnsupported.
	CheckUpstream(u admin.Upstream) (admin.Upstream, error)
	// AddUpstream adds an upstream, or changes the one of that host.
	AddUpstream(ctx context.Context, actor string, u admin.Upstream) (admin.UpstreamChange, error)
	// RemoveUpstream ends the mirroring; ErrNotFound where there is none. What is
	// here stays and is served.
	RemoveUpstream(ctx context.Context, actor, host string) (admin.UpstreamChange, error)
}

// levelUpstreams is the feature level that introduced mirroring. Older nodes treat an upstream's
// repositories as the mesh's own: they accept pushes there, and cannot serve mirrored blobs.
const levelUpstreams = 6

// CheckUpstreamLevel returns ErrUnsupported while a member is too old to mirror upstreams.
func CheckUpstreamLevel(c *metadata.Catalog) error {
	if MeshLevel(c) < levelUpstreams {
		return oci.ErrUnsupported.Because("upstreams can be added only once all members run this release")
	}
	return nil
}

// noUpstreams is the UpstreamKeeper of a registry that mirrors none.
type noUpstreams struct{}

func (noUpstreams) Upstreams(context.Context) ([]admin.UpstreamStatus, error) { return nil, nil }

func (noUpstreams) UpstreamSettings() ([]admin.Upstream, error) { return nil, nil }

func (noUpstreams) CheckUpstream(admin.Upstream) (admin.Upstream, error) {
	return admin.Upstream{}, oci.ErrUnsupported.Because("this registry mirrors no other")
}

func (noUpstreams) AddUpstream(context.Context, string, admin.Upstream) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrUnsupported.Because("this registry mirrors no other")
}

func (noUpstreams) RemoveUpstream(context.Context, string, string) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrNotFound
}

// listUpstreams answers GET /flotilla/v1/upstreams with {"upstreams": [...]}.
func (s *server) listUpstreams(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Upstreams(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.UpstreamList{Upstreams: some(all)})
}

// addUpstream answers POST /flotilla/v1/upstreams of an Upstream.
func (s *server) addUpstream(w http.ResponseWriter, r *http.Request) error {
	var u admin.Upstream
	if err := readJSON(r, &u); err != nil {
		return err
	}
	done, err := s.Admin.AddUpstream(r.Context(), visitOf(r).name, u)
	if err != nil {
		return err
	}
	visitOf(r).subject = u.Host
	return writeJSON(w, http.StatusCreated, done)
}

// removeUpstream answers DELETE /flotilla/v1/upstreams?host=.
func (s *server) removeUpstream(w http.ResponseWriter, r *http.Request) error {
	host := r.URL.Query().Get("host")
	if host == "" {
		return oci.ErrUnsupported.Because("say host=")
	}
	done, err := s.Admin.RemoveUpstream(r.Context(), visitOf(r).name, host)
	if err != nil {
		return err
	}
	visitOf(r).subject = host
	return writeJSON(w, http.StatusOK, done)
}
