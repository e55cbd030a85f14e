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

// blobState is what a pass finds out about one blob.
type blobState struct {
	digest   digest.Digest
	size     int64     // -1 where that is not known
	held     bool      // a durable copy is here
	lastUsed time.Time // when that was used last
	refState
	lost           bool
	recentlyPushed bool // of late, so that a name may come

	owners              []ring.Node // those of the ring, then this zone's keeper, where it is another
	ringOwners          int         // how many are the ring's
	isOwner             bool        // this node is one of owners
	isReporter          bool        // this node counts it for all
	holders, nonHolders []string    // other members, that said so
}

// isOwnedOnlyForPin reports whether this node should hold v for its zone's sake alone.
func (v *blobState) isOwnedOnlyForPin() bool { return v.isOwner && len(v.owners) > v.ringOwners }

// isSurplus reports whether the copy here need not be here.
func (v *blobState) isSurplus() bool {
	return v.held && (v.refState.isMirrorOnly() && !v.recentlyPushed || v.refState > refOrphaned && !v.isOwner)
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

// ranksBefore reports whether member a rather than b acts for v: its owners come by
// rank, then the others by id.
func (v *blobState) ranksBefore(a, b string) bool {
	place := func(id string) int {
		if i := slices.IndexFunc(v.owners, func(n ring.Node) bool { return n.ID == id }); i >= 0 {
			return i
		}
		return len(v.owners)
	}
	return cmp.Or(cmp.Compare(place(a), place(b)), cmp.Compare(a, b)) < 0
}

// blobBatches yields all that is held here or wanted by the metadata, in order of
// digest, up to maxQuestion blobs at a time; nothing else of it is in memory.
// The slice is used again. An error is the last thing yielded.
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

// heldBlobs yields what is held here.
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

// wantedBlobs yields what the metadata wants.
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

// mergeByDigest merges what is held with what is wanted, each in order of digest, and
// ends with the first error of either.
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

// maxShortlistLen bounds what one pass notes for later, however much there is to do.
const maxShortlistLen = 50_000

// shortlist keeps the first most items of all that are added, in order.
type shortlist[T any] struct {
	limit     int
	compare   func(a, b T) int
	items     []T
	truncated bool // some were dropped
}

func (l *shortlist[T]) add(item T) {
	if l.items = append(l.items, item); len(l.items) >= 2*l.limit {
		l.sorted()
	}
}

// sorted returns the items in order.
func (l *shortlist[T]) sorted() []T {
	slices.SortStableFunc(l.items, l.compare)
	if len(l.items) > l.limit {
		l.items, l.truncated = slices.Delete(l.items, l.limit, len(l.items)), true
	}
	return l.items
}
