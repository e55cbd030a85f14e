package mirror

import (
	"context"

	"golang.org/x/sync/singleflight"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

const (
	// smallPlacementStreams is how many blobs of up to maxSmallPlacement bytes are placed at once, however long the links are.
	smallPlacementStreams = 16
	maxSmallPlacement     = 1 << 20
)

// placements orders the work that brings mirrored blobs to their owners for pins and take-overs: many small blobs at once, and
// few large ones. A turn includes the download, so few blobs wait in the cache, where they could be evicted. The zero value is
// ready to use.
//
// It does not use the queue of an upstream, because a turn may wait for a download that is queued at another node. Two
// nodes could then wait for each other.
type placements struct {
	turns  queue.Queue
	byBlob singleflight.Group
}

// run calls place when it is the turn of b. Callers that need the same blob share one call, so that it crosses a link once.
func (p *placements) run(ctx context.Context, b oci.Descriptor, place func() error) error {
	isOwn := false
	_, err, _ := p.byBlob.Do(b.Digest.String(), func() (any, error) {
		isOwn = true
		return nil, p.runInTurn(ctx, b, place)
	})
	if err == nil || isOwn {
		return err
	}

	// The other caller may have had another upstream, or a manifest that states a wrong size.
	return p.runInTurn(ctx, b, place)
}

func (p *placements) runInTurn(ctx context.Context, b oci.Descriptor, place func() error) error {
	request := queue.Request{Priority: queue.Background, Kind: queue.Blob, Size: b.Size}
	if b.Size <= maxSmallPlacement {
		request.Streams = smallPlacementStreams
	}

	release, err := p.turns.Admit(ctx, request)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	defer release()
	return place()
}
