package download

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// deltaTransport gives package deltas the blobs of other nodes.
type deltaTransport struct{ *Service }

func (t deltaTransport) OpenCopy(ctx context.Context, node string, d digest.Digest, end int64) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	body, _, err := t.requestBlob(ctx, http.MethodGet, blobRequest{node: node, digest: d, end: end, durableOnly: true})
	if err != nil {
		cancel()
		return nil, err
	}
	return idleTimeoutReader{body, t.self.Timeouts.Stall, cancel}, nil
}

func (t deltaTransport) Obtain(ctx context.Context, d digest.Digest) error {
	return t.obtainNow(ctx, d)
}

// IsArriving also holds for a short time between two streams, as after a speed sample. The next source may delay its
// headers while it decides about a delta itself.
func (t deltaTransport) IsArriving(d digest.Digest) bool {
	dl := t.chains.lookup(d)
	if dl == nil {
		return false
	}
	lastDelivery := dl.position.lastDelivery.Load()
	return t.IsReceiving(d) || (lastDelivery != nil && time.Since(*lastDelivery) < t.self.Timeouts.Stall)
}

func (t deltaTransport) OpenAnywhere(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadCloser, error) {
	f, _, err := t.Open(ctx, d, read)
	return f, err
}

func (t deltaTransport) OpenGrowing(ctx context.Context, d digest.Digest) (io.ReadCloser, error) {
	if f, _, isGrowing := t.local.Follow(ctx, d, 0); isGrowing {
		return f, nil
	}
	f, _, err := t.local.Open(ctx, d)
	return f, err
}

func (t deltaTransport) LookUpSizes(ds []digest.Digest) []int64 {
	if t.sizes != nil {
		if sizes, err := t.sizes.Sizes(ds); err == nil && len(sizes) == len(ds) {
			return sizes
		}
	}
	return make([]int64, len(ds))
}

func (t deltaTransport) MarkSuspect(node string, d digest.Digest, reason string) {
	t.markSuspect(node, d, reason)
}
