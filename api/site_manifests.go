package api

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"net/http"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// siteManifestsWeight is the memory for a response of sendSiteManifests and its compressor, in bytes.
const siteManifestsWeight = 2 << 20

// sendSiteManifests handles POST of sitelist.ManifestsPath. Each manifest that it sends counts as a pull.
func (s *server) sendSiteManifests(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.Audit != nil && s.AuditPulls {
		return oci.ErrUnsupported.Because("the audit log has a line for each pull, so request each manifest from the registry API")
	}

	var request sitelist.ManifestsRequest
	if err := decodeJSONBodyUpTo(r, sitelist.MaxManifestsRequestBytes, &request); err != nil {
		return err
	}
	if err := request.Check(); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}

	disableKeepAlive(r.Context())
	principal := requestStateFrom(r).principal
	if err := s.Auth.Enter(principal); err != nil { // the body may have taken a while
		return s.addAuthChallenge(w, r, err)
	}

	response := sitelist.ManifestsResponse{Manifests: []sitelist.Manifest{}}
	isUse := s.isUse(r)
	size := 0
	for _, ref := range request.Manifests {
		m := s.readManifestForSite(principal, ref)
		size += len(m.Body)
		if size > sitelist.MaxAnsweredBytes {
			break
		}
		if isUse && m.Body != "" {
			s.OnPull(ref.Repo, ref.Digest)
		}
		response.Manifests = append(response.Manifests, m)
	}

	var compressed bytes.Buffer
	z := gzip.NewWriter(&compressed)
	if err := cmp.Or(json.NewEncoder(z).Encode(response), z.Close()); err != nil {
		return err
	}
	return writeCompressedJSON(w, r, compressed.Bytes())
}

// readManifestForSite returns a manifest that the site may pull, and that this replica holds with its bytes. For any other
// it returns the zero value, and leaves the decision to getManifest.
func (s *server) readManifestForSite(site auth.Principal, ref sitelist.ManifestRef) sitelist.Manifest {
	// Only the mirror knows whether the upstream of a repository has revoked the access.
	if s.Auth.Allow(site, ref.Repo, auth.Pull) != nil || s.isMirrored(ref.Repo) {
		return sitelist.Manifest{}
	}

	m, err := s.Catalog.ManifestHere(ref.Repo, ref.Digest)
	fitsResponse := len(m.Body) > 0 && len(m.Body) <= sitelist.MaxAnsweredBytes && utf8.Valid(m.Body)
	if err != nil || m.Stale || !fitsResponse || s.Admin.Blocks.CheckPull(ref.Repo, ref.Digest) != nil {
		return sitelist.Manifest{}
	}
	return sitelist.Manifest{Repo: ref.Repo, MediaType: m.MediaType, Body: string(m.Body)}
}
