package mesh

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// A zone can pin blobs, so that it holds them whichever nodes own them. Within that zone, one node,
// the keeper (ring.Keeper), then acts as an additional owner: it fetches a copy and never evicts it.
// A pin that asks for several copies has as many keepers. The zone's other nodes delete their copies,
// or leave, only after the keepers confirm theirs.
// Nodes in other zones ignore the pin.
//
// The pins come from the metadata, which reaches the nodes at different times, so two nodes may
// briefly disagree about a pin. That cannot lose a blob: durability rests on the ring's owners,
// whose confirmation is always required.

// Pins tells which blobs this node's zone must hold, whichever nodes own them.
type Pins interface {
	// Pinned reports for each of ds whether it is pinned. A nil result means that none is.
	Pinned(ds []digest.Digest) ([]bool, error)
}

// PinCopies is implemented by a Pins whose pins can ask for more than one copy in the zone.
type PinCopies interface {
	// PinnedCopies returns for each of ds how many nodes of the zone must hold it, or 0 if it is not
	// pinned. A nil result means that none is.
	PinnedCopies(ds []digest.Digest) ([]int, error)
}

// lookupPinnedCopies returns, for each blob in ds, how many copies this zone must keep because of pins.
func (rc *reconciler) lookupPinnedCopies(ds []digest.Digest) (copies []int, err error) {
	copies = make([]int, len(ds))
	switch pins := rc.pins.(type) {
	case PinCopies:
		var found []int
		found, err = pins.PinnedCopies(ds)
		copy(copies, found)
	case Pins:
		var pinned []bool
		pinned, err = pins.Pinned(ds)
		for i, isPinned := range pinned {
			if isPinned {
				copies[i] = 1
			}
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read what this zone pins: %w", err)
	}
	return copies, nil
}

// keptOnlyForPins returns the blobs in ds that this node must keep only because its zone pins them, and not
// because it is an owner in the ring.
func (rc *reconciler) keptOnlyForPins(r *ring.Ring, ds []digest.Digest) (map[digest.Digest]bool, error) {
	copies, err := rc.lookupPinnedCopies(ds)
	if err != nil {
		return nil, err
	}
	kept := map[digest.Digest]bool{}
	for i, d := range ds {
		if copies[i] > 0 && containsNode(r.Keepers(d, rc.b.zone, copies[i]), rc.b.id) && !containsNode(r.Owners(d), rc.b.id) {
			kept[d] = true
		}
	}
	return kept, nil
}

// Fetch downloads d to this node in the background, for a prefetch that no client waits for.
// Like any copy that a pull leaves, it can be evicted.
func (b *Blobs) Fetch(ctx context.Context, d digest.Digest) error {
	return b.reconciler.fetchForPrefetch(ctx, d)
}

func (rc *reconciler) fetchForPrefetch(ctx context.Context, d digest.Digest) error {
	err := rc.b.local.Full()
	if err == nil {
		dl := rc.b.newDownload(d, true)
		dl.isRepair = true
		dl.cause = CauseRepair
		err = dl.obtain(ctx, prefetchDownload{dl})
	}
	rc.failures.recordResult(d, 0, err)
	return err
}

// prefetchDownload is a background download whose copy counts towards the cache's size, unlike a repair's.
type prefetchDownload struct{ *download }

// Stored implements Sender.
func (p prefetchDownload) Stored(size int64) { p.b.reconciler.recordCacheGrowth(size) }

// Keep downloads, at the repair rate, those of ds for which this node is a keeper of the zone and has
// no copy. It is meant for blobs that were just referenced. It returns the errors of failed
// downloads, which the next reconcile pass retries. It skips blobs that this node owns in the ring,
// because their push is already replicating them.
func (b *Blobs) Keep(ctx context.Context, ds []digest.Digest) error {
	return b.reconciler.keepPinned(ctx, ds)
}

func (rc *reconciler) keepPinned(ctx context.Context, ds []digest.Digest) error {
	kept, err := rc.keptOnlyForPins(rc.b.members.Ring(), ds)
	if err != nil {
		return err
	}
	maps.DeleteFunc(kept, func(d digest.Digest, _ bool) bool { return rc.b.local.Has(d) })
	for d := range kept {
		rc.missingPins.add(d)
	}
	defer rc.recountMissingPins() // drops the fetched blobs from missingPins, whose size is limited
	var fetching errgroup.Group
	fetching.SetLimit(maxConcurrentRepairs)
	failed := make(chan error, len(kept))
	for d := range kept {
		fetching.Go(func() error {
			err := rc.b.local.Full()
			if err == nil {
				err = rc.downloadAtRepairRate(ctx, d, CauseRepair)
			}
			rc.failures.recordResult(d, 0, err)
			if err != nil {
				rc.b.stats.update(func(s *Stats) { s.RepairFailed++ })
				failed <- fmt.Errorf("%s: %w", d, err)
				return nil // let the other downloads continue
			}
			rc.b.stats.update(func(s *Stats) { s.Repaired++ })
			return nil
		})
	}
	_ = fetching.Wait() // the goroutines return no errors
	close(failed)
	var all error
	for err := range failed {
		all = errors.Join(all, err)
	}
	return all
}
