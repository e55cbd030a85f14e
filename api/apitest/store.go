package apitest

import (
	"context"
	"io"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Disk is the part of api.Blobs and api.Uploads that a single disk has.
type Disk interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Renew(ctx context.Context, d digest.Digest) error

	Start(ctx context.Context, repo string, alg digest.Algorithm) (id string, err error)
	Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (size int64, err error)
	Size(ctx context.Context, u oci.Upload) (int64, error)
	Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (size int64, err error)
	Cancel(ctx context.Context, u oci.Upload) error
}

// Store is a mesh of one disk.
type Store struct{ Disk }

// OpenSized implements api.Blobs. There is no other copy that could replace one of the wrong size.
func (Store) OpenSized(
	ctx context.Context, d digest.Digest, _ int64,
	open func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error),
) (io.ReadSeekCloser, int64, error) {
	return open(ctx, d)
}

// OpenFor implements api.Blobs. A single disk serves all readers alike.
func (s Store) OpenFor(ctx context.Context, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return s.Open(ctx, d)
}

// OpenUncached implements api.Blobs.
func (s Store) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return s.Open(ctx, d)
}

// HasLiveCopy implements api.Blobs. It reports whether the disk has the blob.
func (s Store) HasLiveCopy(ctx context.Context, d digest.Digest) bool {
	content, _, err := s.Open(ctx, d)
	if err != nil {
		return false
	}
	return content.Close() == nil
}

// ConfirmInTwoZones implements api.Blobs. The mesh does not require two zones.
func (Store) ConfirmInTwoZones(context.Context, func() ([]digest.Digest, error)) error { return nil }

// AdoptUpload implements api.Uploads. Every session is on this disk already.
func (Store) AdoptUpload(_ context.Context, u oci.Upload) oci.Upload { return u }

// Sites finds the images of a catalog, and knows no zones.
type Sites struct{ Catalog *metadata.Catalog }

// WhereFor implements api.Sites.
func (s Sites) WhereFor(
	ctx context.Context, repo string, ref oci.Reference, _ *v1.Platform,
) (admin.Whereabouts, error) {
	m, err := s.Catalog.Manifest(ctx, repo, ref)
	return admin.Whereabouts{Repository: repo, Digest: m.Digest}, err
}

// WhereInZone implements api.Sites.
func (s Sites) WhereInZone(
	ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, _ string,
) (admin.Whereabouts, error) {
	return s.WhereFor(ctx, repo, ref, platform)
}

// FetchAt implements api.Sites.
func (Sites) FetchAt(context.Context, string, oci.Reference, *v1.Platform, string) error {
	return oci.ErrUnsupported
}

// AddProgress implements api.Sites.
func (Sites) AddProgress(context.Context, *admin.Whereabouts, string) {}
