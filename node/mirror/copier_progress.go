package mirror

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

const (
	// copyProgressInterval is how often the fetchers of a blob are asked how far they are.
	copyProgressInterval = 3 * time.Second
	// maxAskedFetchers covers the fetcher of a blob, and those that take over if it fails.
	maxAskedFetchers = 3
	// transferListTTL is how long one answer of a fetcher serves all blobs.
	transferListTTL = time.Second
)

// countArrivingBytes passes the progress of req to c.onBytesCopied, until the caller calls finish.
func (c *tagCopier) countArrivingBytes(ctx context.Context, req fetchRequest) (finish func(isCopied bool)) {
	if c.onBytesCopied == nil {
		return func(bool) {}
	}

	var counted int64
	var counting sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	counting.Go(func() {
		for backoff.Sleep(ctx, copyProgressInterval) {
			growth := max(c.findReceivedBytes(ctx, req)-counted, 0)
			counted += growth
			c.onBytesCopied(growth)
		}
	})

	return func(isCopied bool) {
		cancel()
		counting.Wait()
		if isCopied {
			c.onBytesCopied(req.Size - counted)
		} else {
			c.onBytesCopied(-counted)
		}
	}
}

// findReceivedBytes returns how much of the blob of req its fetcher has, or 0 if that is not known.
func (c *tagCopier) findReceivedBytes(ctx context.Context, req fetchRequest) int64 {
	fetchers := c.m.rankFetchers(c.u, req)
	for _, id := range fetchers[:min(len(fetchers), maxAskedFetchers)] {
		for _, transfer := range c.m.listTransfersTo(ctx, id) {
			if transfer.Digest == req.Digest {
				return transfer.Received
			}
		}
	}
	return 0
}

// transferLists shares the fetchers' lists of their downloads. Hundreds of blobs may wait for a slow link, and a
// request for each would take a connection of its own.
type transferLists struct {
	running work.Flights[string, []mesh.Transfer] // by node ID
	recent  work.Cache[string, []mesh.Transfer]   // by node ID
}

// listTransfersTo returns the downloads of the node id, or nil if it does not answer.
func (m *Mirror) listTransfersTo(ctx context.Context, id string) []mesh.Transfer {
	fetch := func(ctx context.Context) ([]mesh.Transfer, error) {
		// A check before the flight would miss the answer of one that ends in between.
		if list, isRecent := m.transferLists.recent.Get(id); isRecent {
			return list, nil
		}

		list := m.blobs.TransfersTo(ctx, []string{id})
		m.transferLists.recent.Put(id, list, transferListTTL)
		return list, nil
	}
	list, _ := m.transferLists.running.Do(ctx, m.background, id, peerIdleTimeout, fetch) // fails only if the caller ends
	return list
}
