package apitest

import (
	"context"
	"io"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Mirror has no upstreams, so every repository is the mesh's own.
type Mirror struct{}

// Resolve implements api.Mirror.
func (Mirror) Resolve(string, string) (string, bool) { return "", false }

// Pushes implements api.Mirror.
func (Mirror) Pushes(string) error { return oci.ErrUnsupported }

// ManifestOfAge implements api.Mirror.
func (Mirror) ManifestOfAge(context.Context, string, oci.Reference) (digest.Digest, string, error) {
	return "", "", oci.ErrUnsupported
}

// RecheckTag implements api.Mirror.
func (Mirror) RecheckTag(context.Context, string, string) (digest.Digest, string, error) {
	return "", "", oci.ErrUnsupported
}

// Manifest implements api.Mirror.
func (Mirror) Manifest(context.Context, string, oci.Reference) (digest.Digest, string, error) {
	return "", "", oci.ErrUnsupported
}

// Tags implements api.Mirror.
func (Mirror) Tags(context.Context, string) ([]string, string, error) {
	return nil, "", oci.ErrUnsupported
}

// Referrers implements api.Mirror.
func (Mirror) Referrers(context.Context, string, digest.Digest) ([]v1.Descriptor, string, error) {
	return nil, "", oci.ErrUnsupported
}

// Blob implements api.Mirror.
func (Mirror) Blob(context.Context, string, digest.Digest) (int64, error) {
	return 0, oci.ErrUnsupported
}

// HasHere implements api.Mirror.
func (Mirror) HasHere(context.Context, string, digest.Digest) bool { return false }

// Missing implements api.Mirror.
func (Mirror) Missing(context.Context, string, digest.Digest) []oci.Descriptor { return nil }

// Open implements api.Mirror.
func (Mirror) Open(context.Context, string, digest.Digest, oci.Read) (io.ReadSeekCloser, int64, error) {
	return nil, 0, oci.ErrUnsupported
}

// Attachment implements api.Mirror.
func (Mirror) Attachment(context.Context, string, string) (digest.Digest, string, error) {
	return "", "", oci.ErrUnsupported
}

// UnstoredManifest implements api.Mirror.
func (Mirror) UnstoredManifest(string, digest.Digest) (string, []byte, bool) { return "", nil, false }

// NoteRuntimePull implements api.Mirror.
func (Mirror) NoteRuntimePull(context.Context, string, digest.Digest) {}

// FindUncached implements api.Mirror.
func (Mirror) FindUncached(context.Context, []api.ImageID) map[api.ImageID]bool { return nil }

// OnLoss implements api.Mirror.
func (Mirror) OnLoss(context.Context, []string) error { return nil }

// ClassifyPattern implements api.Mirror.
func (Mirror) ClassifyPattern(string) (bool, bool) { return false, false }

// Registries implements api.Mirror.
func (Mirror) Registries() ([]admin.Registry, error) { return nil, nil }

// TakenOverName implements api.Mirror.
func (Mirror) TakenOverName(string, string) (string, bool) { return "", false }

// CentreNames implements api.Mirror.
func (Mirror) CentreNames() []string { return nil }

// HasCentre implements api.Mirror.
func (Mirror) HasCentre() (bool, bool) { return false, false }
