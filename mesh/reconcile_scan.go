package mesh

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// blobState is what a reconcile pass knows about one blob.
type blobState struct {
	digest   digest.Digest
	size     int64     // -1 if unknown
	held     bool      // this node has a durable copy
	lastUsed time.Time // when the local copy was last used
	refState
	lost           bool
	recentlyPushed bool // a push may be about to reference the blob

	// queueSurplus sets these for compareForEviction.
	isIrreplaceable bool          // the upstream cannot supply the blob again
	evictionAge     time.Duration // time since the last use, weighted by how easily the blob can be spared

	owners              []ring.Node // the ring's owners, then this zone's other keepers if the blob is pinned
	ringOwners          int         // how many of owners come from the ring
	isOwner             bool        // this node is in owners
	isOwnedOnlyForPin   bool        // this node must hold the blob only because its zone pins it
	isSpare             bool        // this node is not an owner, but its copy is the one in a second failure domain or zone
	isReporter          bool        // this node counts the blob in the mesh's health
	holders, nonHolders []string    // other members that said that they hold, or lack, the blob
}

// isSurplus reports whether this node has a copy of v that it is not required to keep.
func (v *blobState) isSurplus() bool {
	return v.held && (v.refState.isMirrorOnly() && !v.recentlyPushed || v.refState > refOrphaned && !v.isOwner && !v.isSpare)
}

func containsNode(nodes []ring.Node, id string) bool {
	return slices.ContainsFunc(nodes, func(n ring.Node) bool { return n.ID == id })
}

// ownersWithoutCopy returns the owners that said that they lack v.
func (v *blobState) ownersWithoutCopy() []string {
	var ids []string
	for _, n := range v.owners {
		if slices.Contains(v.nonHolders, n.ID) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// ranksBefore reports whether member a takes precedence over b in acting for v. Owners come first,
// by rank, and then the other members, by ID.
func (v *blobState) ranksBefore(a, b string) bool {
	place := func(id string) int {
		if i := slices.IndexFunc(v.owners, func(n ring.Node) bool { return n.ID == id }); i >= 0 {
			return i
		}
		return len(v.owners)
	}
	return cmp.Or(cmp.Compare(place(a), place(b)), cmp.Compare(a, b)) < 0
}

// blobBatches yields all blobs that are stored here or required by the metadata, in digest order, in
// batches of up to maxHoldingsDigests. Only one batch is in memory, and its slice is reused. An
// error ends the sequence.
func (b *Blobs) blobBatches(ctx context.Context) iter.Seq2[[]blobState, error] {
	return func(yield func([]blobState, error) bool) {
		batch := make([]blobState, 0, maxHoldingsDigests)
		for v, err := range mergeByDigest(b.heldBlobs(ctx), b.wantedBlobs(ctx)) {
			if err != nil {
				yield(nil, err)
				return
			}
			if batch = append(batch, v); len(batch) < maxHoldingsDigests {
				continue
			}
			if !yield(batch, nil) {
				return
			}
			batch = batch[:0]
		}
		if len(batch) > 0 {
			yield(batch, nil)
		}
	}
}

// heldBlobs yields the blobs that are stored durably on this node, in digest order.
func (b *Blobs) heldBlobs(ctx context.Context) iter.Seq2[blobState, error] {
	return func(yield func(blobState, error) bool) {
		more := true
		err := b.local.Walk(ctx, "", func(d digest.Digest, size int64, used time.Time) bool {
			more = yield(blobState{digest: d, size: size, held: true, lastUsed: used}, nil)
			return more
		})
		if err != nil && more {
			yield(blobState{}, err)
		}
	}
}

// wantedBlobs yields the blobs that the metadata requires, in digest order.
func (b *Blobs) wantedBlobs(ctx context.Context) iter.Seq2[blobState, error] {
	return func(yield func(blobState, error) bool) {
		for after := digest.Digest(""); ; {
			page, err := b.names.Wanted(after, maxHoldingsDigests)
			if err == nil {
				err = ctx.Err()
			}
			if err != nil {
				yield(blobState{}, err)
				return
			}
			for _, w := range page {
				if !yield(blobState{digest: w.Digest, size: w.Size, refState: refWanted, lost: w.Lost}, nil) {
					return
				}
			}
			if len(page) == 0 {
				return
			}
			after = page[len(page)-1].Digest
		}
	}
}

// mergeByDigest merges two sequences that are in digest order, and combines entries with the same
// digest. It ends at the first error of either.
func mergeByDigest(held, wanted iter.Seq2[blobState, error]) iter.Seq2[blobState, error] {
	return func(yield func(blobState, error) bool) {
		nextHeld, stopHeld := iter.Pull2(held)
		defer stopHeld()
		nextWanted, stopWanted := iter.Pull2(wanted)
		defer stopWanted()
		h, herr, hok := nextHeld()
		w, werr, wok := nextWanted()
		for hok || wok {
			if err := errors.Join(herr, werr); err != nil {
				yield(blobState{}, err)
				return
			}
			var v blobState
			switch {
			case !wok || hok && h.digest < w.digest:
				v = h
				h, herr, hok = nextHeld()
			case !hok || w.digest < h.digest:
				v = w
				w, werr, wok = nextWanted()
			default:
				v = h
				v.refState, v.lost = w.refState, w.lost
				h, herr, hok = nextHeld()
				w, werr, wok = nextWanted()
			}
			if !yield(v, nil) {
				return
			}
		}
	}
}

// maxShortlistLen limits the repairs, and the evictions, that one pass queues.
const maxShortlistLen = 50_000

// shortlist keeps the limit smallest of the items added to it, in bounded memory.
type shortlist[T any] struct {
	limit     int
	compare   func(a, b T) int
	items     []T
	truncated bool // some items were dropped
}

func (l *shortlist[T]) add(item T) {
	if l.items = append(l.items, item); len(l.items) >= 2*l.limit {
		l.sorted()
	}
}

// sorted sorts the items, truncates them to the limit, and returns them.
func (l *shortlist[T]) sorted() []T {
	slices.SortStableFunc(l.items, l.compare)
	if len(l.items) > l.limit {
		l.items, l.truncated = slices.Delete(l.items, l.limit, len(l.items)), true
	}
	return l.items
}
