package api

import (
	"net/http"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// probePath is the route of a probe. The form of the tag keeps it apart from a real repository of that name.
const probePath = "/v2/" + admin.ProbeRepository + "/manifests/" + admin.ProbeTagPrefix + "{nonce:[A-Z2-7]{26}}"

// listRegistries handles GET /flotilla/v1/registries. An anonymous client sees only the upstreams that need
// no login.
func (s *server) listRegistries(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Mirror.Registries()
	if err != nil {
		return err
	}
	list := admin.RegistryList{Name: s.nameForRuntimes(), Upstreams: []admin.Registry{}}
	principal := requestStateFrom(r).principal
	list.NameIsCentre, list.Denied = s.isHostOfFollowedCentre(list.Name), !s.Auth.MayPullFromFolder(principal, "")
	list.ProbeReceipt = s.probeReceipt(r)
	for _, registry := range all {
		if !principal.Anonymous() || !registry.NeedsLogin {
			registry.Denied = list.Denied || !s.Auth.MayPullFromFolder(principal, s.folderOfUpstream(registry.Host))
			list.Upstreams = append(list.Upstreams, registry)
		}
	}
	return writeJSON(w, http.StatusOK, list)
}

// isHostOfFollowedCentre reports whether host names the centre of this site. A site with only bundles has no
// link to its centre.
func (s *server) isHostOfFollowedCentre(host string) bool {
	if !s.isCentreName(host) {
		return false
	}
	hasCentre, _ := s.Mirror.HasCentre()
	return hasCentre
}

// folderOfUpstream returns the first component of an upstream's repositories, or "" for the wildcard upstream.
func (s *server) folderOfUpstream(host string) string {
	if prefix, isTakenOver := s.Mirror.TakenOverName(host, ""); isTakenOver || host == "*" {
		folder, _, _ := strings.Cut(prefix, "/")
		return folder
	}
	return oci.EscapeHost(host)
}

// answerProbe handles a probe; see admin.ProbeRepository. It keeps no state, so any node can answer.
func (s *server) answerProbe(w http.ResponseWriter, r *http.Request) error {
	w.Header().Set("Docker-Content-Digest", s.probeReceipt(r))
	w.Header().Set("Content-Type", v1.MediaTypeImageManifest)
	return writeJSON(w, http.StatusOK, struct{}{})
}

// probeReceipt differs between meshes and between accounts, so that a probe which fell back to another mesh, or
// lost its login on the way, proves nothing. It is no secret, and must not be a valid digest.
func (s *server) probeReceipt(r *http.Request) string {
	return "reached-the-mesh-" + digest.FromString(s.Catalog.Cluster().ID + "\n" + requestStateFrom(r).principal.Name()).Encoded()[:16]
}
