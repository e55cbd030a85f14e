package api

import (
	"context"
	"net/http"

	"github.com/gorilla/mux"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// getImageLocation handles GET /flotilla/v1/where?repo=&ref=&platform=&zone=&recheck. It reports which nodes
// hold the parts of an image, and the progress of missing parts.
func (s *server) getImageLocation(w http.ResponseWriter, r *http.Request) error {
	ref, platform, err := parseReferenceAndPlatform(r)
	if err != nil {
		return err
	}
	upstream, err := s.recheckTagIfAsked(w, r, ref)
	if err != nil {
		return err
	}

	found, err := s.locateImage(r.Context(), mux.Vars(r)["name"], ref, platform, r.URL.Query().Get("zone"))
	if err != nil {
		return err
	}
	found.Upstream = upstream
	return writeJSON(w, http.StatusOK, found)
}

// recheckTagIfAsked checks a mirrored tag at its upstream if r has the parameter recheck, and otherwise returns the
// zero value.
func (s *server) recheckTagIfAsked(w http.ResponseWriter, r *http.Request, ref oci.Reference) (admin.UpstreamTag, error) {
	repo := mux.Vars(r)["name"]
	if !isSwitchOn(r, "recheck") || ref.Tag == "" || !s.isMirrored(repo) {
		return admin.UpstreamTag{}, nil
	}

	d, warning, err := s.Mirror.RecheckTag(r.Context(), repo, ref.Tag)
	if warning != "" {
		addWarningHeader(w, warning)
	}
	return admin.UpstreamTag{Digest: d, IsStale: warning != ""}, err
}

// locateImage returns the nodes that hold an image, with the transfer progress of zone, or of all
// zones if zone is empty.
func (s *server) locateImage(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) (found admin.Whereabouts, err error) {
	if zone != "" {
		found, err = s.Sites.WhereInZone(ctx, repo, ref, platform, zone)
	} else {
		found, err = s.Sites.WhereFor(ctx, repo, ref, platform)
	}
	if err == nil {
		err = s.checkImageUnblocked(ctx, repo, found.Digest)
	}
	if oci.IsBlocked(err) && zone == "" && found.Digest != "" { // with a zone, a pipeline would take any answer but an error for a go-ahead
		found.Blocked = toClientError(err).Message
		err = nil
	}
	if err == nil {
		s.Sites.AddProgress(ctx, &found, zone)
	}
	return found, err
}

// parseReferenceAndPlatform returns the request's reference, and its platform parameter or nil.
func parseReferenceAndPlatform(r *http.Request) (oci.Reference, *v1.Platform, error) {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	text := r.URL.Query().Get("platform")
	if err != nil || text == "" {
		return ref, nil, err
	}
	platform, ok := oci.ParsePlatform(text)
	if !ok {
		return ref, nil, oci.ErrUnsupported.Because("%.80q is not a platform, such as linux/arm64 or linux/arm/v7", text)
	}
	return ref, &platform, nil
}

// prefetchImage handles POST /flotilla/v1/where?repo=&ref=&platform=&zone=, which makes the zone
// fetch the image.
func (s *server) prefetchImage(w http.ResponseWriter, r *http.Request) error {
	ref, platform, err := parseReferenceAndPlatform(r)
	if err != nil {
		return err
	}
	return writeAccepted(w, s.Sites.FetchAt(r.Context(), mux.Vars(r)["name"], ref, platform, r.URL.Query().Get("zone")))
}
