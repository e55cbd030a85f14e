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

// A zone may pin blobs: it is to hold them, whichever nodes own them. One node of the
// zone, the keeper (ring.Keeper), is then one more owner of each as far as its
// zone is concerned: it fetches its copy and does not give it up, and the others
// of the zone give up theirs, or leave, only once it vouches for its own. Nodes
// of other zones need not care: no copy of theirs is the zone's.
//
// What is pinned is for the others to say, by the metadata, which all agree on
// but for how far each has heard. So two nodes may take a pin for different
// things for a moment. That loses nothing: what keeps a blob from being lost is
// the ring's owners, which vouch all the same.

// Pins says what this node's zone is to hold, whichever nodes own it.
type Pins interface {
	// Pinned reports it of each of ds; nil says of none.
	Pinned(ds []digest.Digest) ([]bool, error)
}

// lookupPins is Pinned with an answer for each of ds.
func (b *Blobs) lookupPins(ds []digest.Digest) ([]bool, error) {
	var pinned []bool
	if b.pins != nil {
		var err error
		if pinned, err = b.pins.Pinned(ds); err != nil {
			return nil, fmt.Errorf("read what this zone pins: %w", err)
		}
	}
	if pinned == nil {
		pinned = make([]bool, len(ds))
	}
	return pinned, nil
}

// keptOnlyForPins returns those of ds that this node keeps for its zone and does not own.
func (b *Blobs) keptOnlyForPins(r *ring.Ring, ds []digest.Digest) (map[digest.Digest]bool, error) {
	pinned, err := b.lookupPins(ds)
	if err != nil {
		return nil, err
	}
	kept := map[digest.Digest]bool{}
	for i, d := range ds {
		if !pinned[i] {
			continue
		}
		if k, ok := r.Keeper(d, b.zone); ok && k.ID == b.id && !containsNode(r.Owners(d), b.id) {
			kept[d] = true
		}
	}
	return kept, nil
}

// Fetch makes a copy of d here as fast as for a client, though none waits: this node's
// zone was asked to have it. Like any copy that a pull leaves, it may go to make room.
func (b *Blobs) Fetch(ctx context.Context, d digest.Digest) error {
	err := b.local.Full()
	if err == nil {
		b.unthrottle(d) // a repair may be bringing it
		err = b.local.ObtainFrom(ctx, d, b.newDownload(d, true))
	}
	b.failures.recordResult(d, 0, err)
	return err
}

// Keep fetches those of ds that this node keeps for its zone and lacks, at the
// pace of repairs. It is for what was named just now: what it fails to get, and
// says so, the next pass of Reconcile tries again, as it does for the rest. What
// the ring has this node own is on its way by then.
func (b *Blobs) Keep(ctx context.Context, ds []digest.Digest) error {
	kept, err := b.keptOnlyForPins(b.members.Ring(), ds)
	if err != nil {
		return err
	}
	maps.DeleteFunc(kept, func(d digest.Digest, _ bool) bool { return b.local.Has(d) })
	for d := range kept {
		b.missingPins.add(d)
	}
	defer b.recountMissingPins() // makes room for the next ones
	var fetching errgroup.Group
	fetching.SetLimit(maxConcurrentRepairs)
	failed := make(chan error, len(kept))
	for d := range kept {
		fetching.Go(func() error {
			err := b.local.Full()
			if err == nil {
				err = b.downloadAtRepairRate(ctx, d, CauseRepair)
			}
			b.failures.recordResult(d, 0, err)
			if err != nil {
				b.stats.update(func(s *Stats) { s.RepairFailed++ })
				failed <- fmt.Errorf("%s: %w", d, err)
				return nil // the others go on
			}
			b.stats.update(func(s *Stats) { s.Repaired++ })
			return nil
		})
	}
	_ = fetching.Wait() // always nil
	close(failed)
	var all error
	for err := range failed {
		all = errors.Join(all, err)
	}
	return all
}
