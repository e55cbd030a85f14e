package sitelist

import (
	"cmp"
	"fmt"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Limits of the manifests in one difference, which still fits into TCP's initial window.
const (
	MaxManifests     = 16
	MaxManifestBytes = 8 << 10 // of all together
)

// Limits of a request to ManifestsPath.
const (
	MaxRequestedManifests    = 256
	MaxManifestsRequestBytes = 128 << 10
	// MaxAnsweredBytes limits the sum of the bodies in a response. A poll may wait behind them on a thin link.
	MaxAnsweredBytes = 256 << 10
)

// Manifest comes with a difference or in a ManifestsResponse, and saves the site a request of its own. The list's
// hash does not cover it, so it counts only under its own digest.
type Manifest struct {
	Repo      string `json:"repo"`
	MediaType string `json:"mediaType"`
	Body      string `json:"body"`
}

// Parse returns the manifest and its bytes, or an error unless it is valid and has the digest d.
func (m Manifest) Parse(d digest.Digest) (oci.Manifest, []byte, error) {
	if _, err := oci.ParseDigest(string(d)); err != nil {
		return oci.Manifest{}, nil, err
	}
	if d.Algorithm().FromString(m.Body) != d {
		return oci.Manifest{}, nil, oci.ErrManifestUnknown
	}

	body := []byte(m.Body)
	parsed, err := oci.ParseManifest(m.MediaType, d, body)
	return parsed, body, err
}

// FindManifest returns a manifest that came with a difference, or an error if there is no valid one.
func (l List) FindManifest(repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	for _, m := range l.Manifests {
		if m.Repo != repo {
			continue
		}
		if parsed, body, err := m.Parse(d); !oci.IsManifestUnknown(err) {
			return parsed, body, err
		}
	}
	return oci.Manifest{}, nil, oci.ErrManifestUnknown
}

// ManifestRef names a manifest.
type ManifestRef struct {
	Repo   string        `json:"repo"`
	Digest digest.Digest `json:"digest"`
}

// ManifestsRequest names manifests that a site lacks. Only the site knows which those are.
type ManifestsRequest struct {
	Manifests []ManifestRef `json:"manifests"`
}

// Check validates the request.
func (r ManifestsRequest) Check() error {
	if n := len(r.Manifests); n > MaxRequestedManifests {
		return fmt.Errorf("the request names %d manifests, more than the limit of %d", n, MaxRequestedManifests)
	}
	for _, ref := range r.Manifests {
		_, err := oci.ParseDigest(string(ref.Digest))
		if err := cmp.Or(oci.CheckName(ref.Repo), err); err != nil {
			return err
		}
	}
	return nil
}

// ManifestsResponse answers a ManifestsRequest.
type ManifestsResponse struct {
	// Manifests is in the order of the request, and ends early at MaxAnsweredBytes. An entry is empty if the site must
	// request that manifest from the registry API, which also tells why it may not have it.
	Manifests []Manifest `json:"manifests"`
}
