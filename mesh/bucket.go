package mesh

import (
	"context"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Bucket is the object store into which blobs are saved. Nodes only read it.
type Bucket interface {
	// Has reports whether this node's metadata marks d as saved.
	Has(d digest.Digest) bool
	// MayHave is like Has, but current metadata must deny the mark of a wanted blob.
	MayHave(ctx context.Context, d digest.Digest) bool
	// RelievedZones returns the zones in which d needs no homes, or nil.
	RelievedZones(d digest.Digest) []string
	// ServesZone reports whether the bucket relieves the disks of zone, and so is nearer to it than other zones.
	ServesZone(zone string) bool
	// IsReadable reports whether d is saved, and no fault of the bucket or the object is known. It does not request the object.
	IsReadable(ctx context.Context, d digest.Digest) bool
	// ProbeObject reports whether d is saved in a bucket that belongs to this mesh, can be read now, and will not expire.
	ProbeObject(ctx context.Context, d digest.Digest) bool
	// ConfirmObjects is ProbeObject for copies that are about to go. It first brings the metadata up to date, and checks
	// the bucket's owner.
	ConfirmObjects(ctx context.Context, ds []digest.Digest) []bool
	// OpenObject returns the bytes of d from off, and the size of the whole blob.
	OpenObject(ctx context.Context, d digest.Digest, off int64) (body io.ReadCloser, size int64, err error)
	// SuspectObject has the content of d verified in the background.
	SuspectObject(d digest.Digest)
}

// noBucket is the Bucket in which nothing is saved.
type noBucket struct{}

func (noBucket) Has(digest.Digest) bool                          { return false }
func (noBucket) MayHave(context.Context, digest.Digest) bool     { return false }
func (noBucket) RelievedZones(digest.Digest) []string            { return nil }
func (noBucket) ServesZone(string) bool                          { return false }
func (noBucket) IsReadable(context.Context, digest.Digest) bool  { return false }
func (noBucket) ProbeObject(context.Context, digest.Digest) bool { return false }
func (noBucket) SuspectObject(digest.Digest)                     {}

func (noBucket) ConfirmObjects(_ context.Context, ds []digest.Digest) []bool {
	return make([]bool, len(ds))
}

func (noBucket) OpenObject(context.Context, digest.Digest, int64) (io.ReadCloser, int64, error) {
	return nil, 0, oci.ErrBlobUnknown
}
