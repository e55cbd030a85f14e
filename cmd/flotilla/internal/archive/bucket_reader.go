package archive

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	// nodeRetryTimeout is how long a node repeats a request that fails. A client waits meanwhile.
	nodeRetryTimeout = time.Second
	// nodeSilenceTimeout is how long a node waits for the next byte.
	nodeSilenceTimeout = 5 * time.Second
	// nodeListingTimeout is how long a node repeats the request for a page of a listing.
	nodeListingTimeout = 25 * time.Second
)

// bucketReader implements node.BucketReader.
type bucketReader struct{ store *bucketStore }

// NewBucketReader returns the client with which a node on the machine's network reads its mesh's bucket.
func NewBucketReader(spec admin.Bucket) (node.BucketReader, error) {
	o := BucketOptions{Timeout: nodeRetryTimeout, Endpoint: spec.Endpoint, Region: spec.Region, URLStyle: spec.URLStyle, Warn: func(string) {}}
	o.IsConfigured = true
	if err := o.UseNetwork(network.Network{}, spec.InstanceRole); err != nil {
		return nil, err
	}
	store, err := newBucketStore(spec.URL, o, newNodeTerms())
	if err != nil {
		return nil, err
	}
	store.retry.minSilence = nodeSilenceTimeout
	return bucketReader{store}, nil
}

// ReadOwner implements node.BucketReader.
func (r bucketReader) ReadOwner(ctx context.Context) (mesh string, isBackup bool, _ error) {
	marker, err := readMarker(ctx, r.store)
	if errors.Is(err, errNoMarker) {
		return "", false, fs.ErrNotExist
	}
	return marker.Mesh, marker.Format == directoryFormat, err
}

// ProbeBlob implements node.BucketReader.
func (r bucketReader) ProbeBlob(ctx context.Context, d digest.Digest, size int64) (stored int64, expires bool, _ error) {
	return r.ProbeBlobIgnoring(ctx, d, size, nil)
}

// ProbeBlobIgnoring lets a node ignore the expiry that one of the named rules announces.
func (r bucketReader) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, rules []string) (stored int64, expires bool, _ error) {
	object, err := r.openSized(ctx, d, max(0, size-1))
	if errors.Is(err, errRangeRefused) {
		// A proxy may refuse any range, so only a stated size proves that the object is too short.
		if stated := r.store.statObject(ctx, blobName(d)); 0 <= stated && stated < size {
			return -1, false, nil
		}
		err = r.store.explainError("read", blobName(d), err)
	}
	if err != nil {
		return 0, false, err
	}
	defer object.Close()

	if object.size == size {
		_, err = io.Copy(io.Discard, object)
	}
	rule, isAnnounced := parseExpiry(object.header)
	return object.size, isAnnounced && !slices.Contains(rules, rule), err
}

// OpenBlob implements node.BucketReader. The body does not resume, because a download then tries all its sources.
func (r bucketReader) OpenBlob(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	object, err := r.openSized(ctx, d, off)
	if err != nil {
		return nil, 0, err
	}
	return object.ReadCloser, object.size, nil
}

// openSized fails for an unknown size, which a node would take for a wrong one.
func (r bucketReader) openSized(ctx context.Context, d digest.Digest, off int64) (*resumingReader, error) {
	object, err := r.store.openAt(ctx, blobName(d), off)
	if err != nil {
		return nil, err
	}
	if object.size < 0 {
		_ = object.Close()
		return nil, newUnknownSizeError(r.store, blobName(d))
	}
	return object, nil
}

// ListBlobs lets a node compare a copy of the bucket with its marks. An operator waits for that, and no client, so a
// throttled page does not end the listing.
func (r bucketReader) ListBlobs(ctx context.Context, visit func(d digest.Digest, size int64, isArchived bool)) error {
	return visitBlobs(ctx, r.store.withTimeouts(nodeListingTimeout, nodeSilenceTimeout), visit)
}

// FindNewestSnapshot lets a node tell how current a copy of the bucket is.
func (r bucketReader) FindNewestSnapshot(ctx context.Context) (name string, madeAt time.Time, _ error) {
	names, err := listSnapshots(ctx, r.store)
	if len(names) == 0 {
		return "", madeAt, err
	}
	name = names[len(names)-1]
	madeAt, err = time.Parse(snapshotNameLayout, name)
	return name, madeAt, err
}
