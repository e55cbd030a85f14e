package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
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

// lookupPinnedCopies returns, for each blob in ds, how many copies this zone must keep because of pins.
func (rc *Reconciler) lookupPinnedCopies(ds []digest.Digest) ([]int, error) {
	copies := make([]int, len(ds))
	if rc.pins == nil {
		return copies, nil
	}
	found, err := rc.pins.PinnedCopies(ds)
	if err != nil {
		return nil, fmt.Errorf("read what this zone pins: %w", err)
	}
	copy(copies, found)
	return copies, nil
}

// keptOnlyForPins returns the blobs in ds that this node must keep only because its zone pins them, and not
// because it is one of their homes.
func (rc *Reconciler) keptOnlyForPins(r *ring.Ring, ds []digest.Digest) (map[digest.Digest]bool, error) {
	copies, err := rc.lookupPinnedCopies(ds)
	if err != nil {
		return nil, err
	}
	kept := map[digest.Digest]bool{}
	for i, d := range ds {
		if copies[i] > 0 && peers.ContainsNode(r.Keepers(d, rc.self.Zone, copies[i]), rc.self.ID) &&
			!peers.ContainsNode(rc.Place(r, d, nil).Homes, rc.self.ID) {
			kept[d] = true
		}
	}
	return kept, nil
}

// Prefetch downloads d into the cache, and records a failure for ListFailures.
func (rc *Reconciler) Prefetch(ctx context.Context, d digest.Digest) error {
	err := rc.local.Full()
	if err == nil {
		err = rc.copier.Prefetch(ctx, d)
	}
	rc.failures.recordResult(d, 0, err)
	return err
}

// KeepPinned downloads those of ds that this node lacks and must keep only for a pin.
func (rc *Reconciler) KeepPinned(ctx context.Context, ds []digest.Digest) error {
	kept, err := rc.keptOnlyForPins(rc.self.Members.Ring(), ds)
	if err != nil {
		return err
	}
	maps.DeleteFunc(kept, func(d digest.Digest, _ bool) bool { return rc.local.Has(d) })
	for d := range kept {
		rc.missingPins.add(d)
	}
	defer rc.recountMissingPins() // drops the fetched blobs from missingPins, whose size is limited
	var fetching errgroup.Group
	fetching.SetLimit(MaxConcurrentRepairs)
	failed := make(chan error, len(kept))
	for d := range kept {
		fetching.Go(func() error {
			err := rc.downloadUnlessHeld(ctx, d, link.CauseRepair)
			rc.failures.recordResult(d, 0, err)
			if err != nil {
				rc.self.Stats.Update(func(s *peers.Stats) { s.RepairFailed++ })
				failed <- fmt.Errorf("%s: %w", d, err)
				return nil // let the other downloads continue
			}
			rc.self.Stats.Update(func(s *peers.Stats) { s.Repaired++ })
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
