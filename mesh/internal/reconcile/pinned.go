package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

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

// Prefetch downloads d into the cache, and records a failure for ListFailures. repo is as in oci.Read.
func (rc *Reconciler) Prefetch(ctx context.Context, repo string, d digest.Digest) error {
	err := rc.local.Full()
	if err == nil {
		err = rc.copier.Prefetch(ctx, repo, d)
	}
	rc.failures.recordResult(d, 0, err)
	return err
}

// KeepPinned downloads those of ds that this node lacks and must keep only for a pin. Concurrent calls share one limit.
func (rc *Reconciler) KeepPinned(ctx context.Context, repo string, ds []digest.Digest) error {
	kept, err := rc.keptOnlyForPins(rc.self.Members.Ring(), ds)
	if err != nil {
		return err
	}
	maps.DeleteFunc(kept, func(d digest.Digest, _ bool) bool { return rc.local.Has(d) })
	for d := range kept {
		rc.missingPins.add(d)
	}
	defer rc.recountMissingPins() // drops the fetched blobs from missingPins, whose size is limited

	missing := slices.Collect(maps.Keys(kept))
	sizes := make([]int64, len(missing))
	if rc.names != nil {
		known, _ := rc.names.Sizes(missing) // a blob without a size counts as large
		copy(sizes, known)
	}

	window := rc.pinWindow.join(rc.newCopyWindow)
	defer rc.pinWindow.leave()

	var all error
	started := 0
	results := make(chan error, len(missing))
	for i, d := range missing {
		all = window.start(ctx, sizes[i], func() bool {
			err := rc.fetchPinned(ctx, repo, d)
			results <- err
			return err == nil
		})
		if all != nil {
			break
		}
		started++
	}

	for range started {
		all = errors.Join(all, <-results)
	}
	return all
}

// fetchPinned downloads d, and records the result.
func (rc *Reconciler) fetchPinned(ctx context.Context, repo string, d digest.Digest) error {
	err := rc.downloadUnlessHeld(ctx, repo, d, link.CauseRepair)
	rc.failures.recordResult(d, 0, err)
	if err != nil {
		rc.self.Stats.Update(func(s *peers.Stats) { s.RepairFailed++ })
		return fmt.Errorf("%s: %w", d, err)
	}
	rc.self.Stats.Update(func(s *peers.Stats) { s.Repaired++ })
	return nil
}
