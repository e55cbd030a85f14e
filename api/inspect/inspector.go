package inspect

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	lru "github.com/hashicorp/golang-lru/v2"
)

// Store gives access to the content of repositories. Only Open may contact other nodes.
type Store interface {
	// Manifest returns a manifest's media type, size and body. The body is nil if it is stored as a
	// blob.
	Manifest(repo string, d digest.Digest) (mediaType string, size int64, body []byte, err error)
	// Attachments returns the referrers of d, and the manifests under its attachment tags.
	Attachments(repo string, d digest.Digest) ([]digest.Digest, error)
	// Tagged returns the manifest that a tag points to, or "".
	Tagged(repo, tag string) digest.Digest
	// BlobSize returns the stored size of a blob, or declared if the repository has no record of it.
	// ok is false unless a client that may pull from repo may read the blob, because a manifest can
	// name any digest.
	BlobSize(ctx context.Context, repo string, d digest.Digest, declared int64) (size int64, ok bool)
	// Open opens a blob, which must not come from an upstream, or from another node if localOnly is
	// set. It returns oci.ErrBlobUnknown for a miss. Closing the reader must end a Read that waits.
	Open(ctx context.Context, repo string, d digest.Digest, localOnly bool) (io.ReadCloser, error)
}

// Options configure an Inspector. The zero value selects the defaults.
type Options struct {
	// Timeout is how long one description waits for all of its blobs. Zero means two seconds.
	Timeout time.Duration
	// ObserveRead, if set, is called with the result of each attempt to read a blob: "ok", "absent",
	// "too_large", "timeout" or "failed".
	ObserveRead func(result string)
	// IsMirrored, if set, reports whether an upstream supplies the manifests that repo lacks.
	IsMirrored func(repo string) bool
}

// Inspector describes images. It is safe for concurrent use.
type Inspector struct {
	store      Store
	options    Options
	configs    *lru.Cache[digest.Digest, *imageConfig]
	platforms  *lru.Cache[digest.Digest, string] // by config; "" if it states none
	largeReads chan struct{}                     // semaphore for blobs above maxRemoteSize that are held in memory
}

// New returns an Inspector that reads from store.
func New(store Store, options Options) *Inspector {
	if options.Timeout <= 0 {
		options.Timeout = 2 * time.Second
	}
	if options.ObserveRead == nil {
		options.ObserveRead = func(string) {}
	}
	if options.IsMirrored == nil {
		options.IsMirrored = func(string) bool { return false }
	}
	configs, _ := lru.New[digest.Digest, *imageConfig](maxCachedConfigs)
	platforms, _ := lru.New[digest.Digest, string](maxCachedPlatforms)
	return &Inspector{
		store: store, options: options, largeReads: make(chan struct{}, maxLargeReads),
		configs: configs, platforms: platforms,
	}
}
