package bundle

import (
	"context"

	"github.com/opencontainers/go-digest"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// StoredManifests implements format.ManifestSource from this node's replica, for exports and forecasts. It asks no upstream.
type StoredManifests struct {
	Catalog      Catalog
	ReadManifest metadata.BodyReader
}

// LoadManifest implements format.ManifestSource.
func (s StoredManifests) LoadManifest(ctx context.Context, repo string, d digest.Digest) (m format.Manifest, err error) {
	m.Manifest, m.Body, err = metadata.NewLoader(s.Catalog, repo, s.ReadManifest)(ctx, d)
	return m, err
}

// ListReferrers implements format.ManifestSource.
func (s StoredManifests) ListReferrers(ctx context.Context, repo string, subject digest.Digest) (referrers []digest.Digest, _ error) {
	for page := (metadata.Page{N: -1}); ; {
		list, err := s.Catalog.Referrers(ctx, repo, subject, "", page)
		for _, referrer := range list.Items {
			referrers = append(referrers, referrer.Digest)
			page.Last = referrer.Digest.String()
		}
		if err != nil || !list.More || len(referrers) > oci.MaxWalkManifests { // the caller refuses so many
			return referrers, err
		}
	}
}
