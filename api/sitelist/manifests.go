package sitelist

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Limits of the manifests in one difference, which still fits into TCP's initial window.
const (
	MaxManifests     = 16
	MaxManifestBytes = 8 << 10 // of all together
)

// Manifest is a manifest of a changed image. It comes with a difference, and saves the site the round
// trip of a request. The list's hash does not cover it, so it counts only under its own digest.
type Manifest struct {
	Repo      string `json:"repo"`
	MediaType string `json:"mediaType"`
	Body      string `json:"body"`
}

// FindManifest returns a manifest that came with a difference, or an error if there is no valid one.
func (l List) FindManifest(repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	if _, err := oci.ParseDigest(string(d)); err != nil {
		return oci.Manifest{}, nil, err
	}
	for _, m := range l.Manifests {
		if m.Repo == repo && d.Algorithm().FromString(m.Body) == d {
			body := []byte(m.Body)
			parsed, err := oci.ParseManifest(m.MediaType, d, body)
			return parsed, body, err
		}
	}
	return oci.Manifest{}, nil, oci.ErrManifestUnknown
}
