package api

import (
	"context"
	"net/http"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// Sites is for pipelines that need an image at a zone.
type Sites interface {
	// WhereFor is Config.Where without the images that an index has for other platforms. A nil
	// platform is all.
	WhereFor(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) (admin.Whereabouts, error)
	// FetchAt has the members of a zone fetch what the zone lacks of an image. It returns
	// once they have begun, and may be repeated.
	FetchAt(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) error
	// AddProgress fills in Received and Why of the zones that lack blobs; of one zone, if
	// only names it.
	AddProgress(ctx context.Context, found *admin.Whereabouts, only string)
}

// ImageID is an image of a repository.
type ImageID struct {
	Repository string
	Digest     digest.Digest
}

// where answers GET /flotilla/v1/where?repo=&ref=&platform=&zone=: which nodes hold the manifests
// and blobs of an image, and how the rest comes to the zone.
func (s *server) where(w http.ResponseWriter, r *http.Request) error {
	ref, platform, err := imageAsked(r)
	if err != nil {
		return err
	}
	found, err := s.whereabouts(r.Context(), mux.Vars(r)["name"], ref, platform, r.URL.Query().Get("zone"))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, found)
}

// whereabouts returns where an image is, with the progress of one zone, or of all.
func (s *server) whereabouts(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) (admin.Whereabouts, error) {
	if s.Sites == nil {
		return s.Where(ctx, repo, ref)
	}
	found, err := s.Sites.WhereFor(ctx, repo, ref, platform)
	if err == nil {
		s.Sites.AddProgress(ctx, &found, zone)
	}
	return found, err
}

// imageAsked reads the reference of a request, and its platform if it has one.
func imageAsked(r *http.Request) (oci.Reference, *v1.Platform, error) {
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

// fetchAt answers POST /flotilla/v1/where?repo=&ref=&platform=&zone=: the zone fetches the image.
func (s *server) fetchAt(w http.ResponseWriter, r *http.Request) error {
	ref, platform, err := imageAsked(r)
	if err != nil {
		return err
	}
	if s.Sites == nil {
		return oci.ErrUnsupported
	}
	return accepted(w, s.Sites.FetchAt(r.Context(), mux.Vars(r)["name"], ref, platform, r.URL.Query().Get("zone")))
}
