package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ReadBuildTime returns the first build time that the image d states, in an annotation or in a config, or the zero
// time. It skips the parts that the mesh lacks. readBlob reads a small blob.
func ReadBuildTime(ctx context.Context, d digest.Digest, load oci.ManifestLoader, readBlob func(context.Context, digest.Digest) ([]byte, error)) (time.Time, error) {
	for v, err := range oci.Walk(ctx, d, load, oci.WalkFilter{SkipAttestations: true}) {
		if errors.Is(err, oci.ErrUnavailable) || ctx.Err() != nil {
			return time.Time{}, errors.Join(err, context.Cause(ctx))
		}
		var m v1.Manifest
		if v.State != oci.VisitLoaded || json.Unmarshal(v.Body, &m) != nil {
			continue
		}
		if created, err := time.Parse(time.RFC3339, m.Annotations[v1.AnnotationCreated]); err == nil {
			return created, nil
		}
		if m.Config.Digest == "" || m.Config.Size > oci.MaxManifest {
			continue
		}
		body, err := readBlob(ctx, m.Config.Digest)
		if err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
			return time.Time{}, err
		}
		var config struct{ Created time.Time }
		if json.Unmarshal(body, &config) == nil && !config.Created.IsZero() {
			return config.Created, nil
		}
	}
	return time.Time{}, nil
}
