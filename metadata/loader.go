package metadata

import (
	"context"
	"errors"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// BodyReader reads the body of a manifest that is too large for the Raft log, and is stored as a blob.
type BodyReader func(ctx context.Context, d digest.Digest) ([]byte, error)

// NewBodyReader returns a BodyReader for the blobs that open supplies.
func NewBodyReader(open func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error)) BodyReader {
	return func(ctx context.Context, d digest.Digest) ([]byte, error) {
		f, size, err := open(ctx, d)
		if err != nil {
			return nil, err
		}
		stop := context.AfterFunc(ctx, func() { _ = f.Close() }) // unblocks a Read that waits for another node
		defer func() {
			if stop() {
				_ = f.Close()
			}
		}()
		return io.ReadAll(io.LimitReader(f, min(size, oci.MaxManifest)))
	}
}

type manifestReplica interface {
	ManifestHere(repo string, d digest.Digest) (Manifest, error)
}

// NewLoader returns a loader for the manifests that repo has in the local replica of a Catalog. If
// readBody is nil, a manifest that is stored as a blob gives ErrManifestTooLarge.
func NewLoader(replica manifestReplica, repo string, readBody BodyReader) oci.ManifestLoader {
	return func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		stored, err := replica.ManifestHere(repo, d)
		switch {
		case err != nil || stored.Body != nil:
		case readBody == nil:
			err = oci.ErrManifestTooLarge
		default:
			if stored.Body, err = readBody(ctx, d); err == nil && d.Algorithm().FromBytes(stored.Body) != d {
				err = oci.ErrUnavailable.Because("this node's copy of the manifest %s is damaged: try another node", d)
			}
		}
		if err != nil {
			return oci.Manifest{}, nil, err
		}
		parsed, err := oci.ParseManifest(stored.MediaType, d, stored.Body)
		return parsed, stored.Body, err
	}
}

type linkReplica interface {
	BlobHere(repo string, d digest.Digest) (Blob, error)
}

// NewLinkLookup returns a lookup for which a blob is present if one of repos links it in the local replica
// of a Catalog, and it is not recorded as lost.
func NewLinkLookup(replica linkReplica, repos ...string) oci.BlobLookup {
	return func(b oci.Descriptor) error {
		for _, repo := range repos {
			if _, err := replica.BlobHere(repo, b.Digest); !errors.Is(err, oci.ErrBlobUnknown) {
				return err
			}
		}
		return oci.ErrBlobUnknown
	}
}
