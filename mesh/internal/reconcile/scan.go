package reconcile

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// blobState is what a reconcile pass knows about one blob.
type blobState struct {
	digest   digest.Digest
	size     int64     // -1 if unknown
	held     bool      // this node has a durable copy
	lastUsed time.Time // when the local copy was last used
	// isUnexamined is set if the copy is known only by its name, so that size and lastUsed are unknown.
	// That is enough for a copy that this node must keep, as nearly all are.
	isUnexamined bool
	refState
	lost           bool
	recentlyPushed bool // a push may be about to reference the blob

	// queueSurplus sets these for compareForEviction.
	isIrreplaceable bool          // the upstream cannot supply the blob again
	isOversized     bool          // it is larger than the whole cache
	evictionAge     time.Duration // time since the last use, weighted by how easily the blob can be spared

	placement           ring.Placement // according to the answers so far
	pinnedCopies        int            // copies that this node's zone must keep for its pins
	owners              []ring.Node    // the homes of placement, then this zone's other keepers if the blob is pinned
	isOwner             bool           // this node is in owners, or would be if it had room
	isOwnedOnlyForPin   bool           // this node must hold the blob only because its zone pins it
	isNeededHere        bool           // see ring.Placement.NeedsCopyOn
	isReporter          bool           // this node counts the blob in the mesh's health
	isConfirmedInBucket bool           // see confirmInBucket
	hasNewOwners        bool           // a refusal has changed owners since they were asked
	holders, nonHolders []string       // other members that said that they hold, or lack, the blob
	refusers            []string       // members that lack the blob and have no room for it; may include this node
}

// isSurplus reports whether this node has a copy of v that it is not required to keep. A pinned blob is
// cached from its download until it is linked, and a disk below its floor would evict it in between.
func (v *blobState) isSurplus() bool {
	if v.refState == refCached && v.pinnedCopies > 0 {
		return false
	}
	return v.held && ((v.refState.isMirrorOnly() && !v.recentlyPushed) || (v.refState > refOrphaned && !v.isOwner && !v.isNeededHere))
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

// DigestLister is the part of a Store that lists its blobs without examining each file.
type DigestLister interface {
	// WalkDigests is like mesh.Local.Walk, without sizes and times.
	WalkDigests(ctx context.Context, after digest.Digest, fn func(d digest.Digest) bool) error
	// Stat returns what mesh.Local.Walk would report of d.
	Stat(d digest.Digest) (size int64, used time.Time, held bool)
	// StoredBytes returns the size of all blobs.
	StoredBytes(ctx context.Context) (int64, error)
}

// SizeReader is the part of Names that reads sizes. Wanted may omit them, because each costs a random read.
type SizeReader interface {
	// Sizes returns the size of each of ds, or 0 if it is not wanted. A nil result means that Wanted has the sizes.
	Sizes(ds []digest.Digest) ([]int64, error)
}

// statCopy sets the size and the last use of an unexamined copy, or notes that it is gone.
func (rc *Reconciler) statCopy(v *blobState) {
	if v.isUnexamined {
		v.size, v.lastUsed, v.held = rc.local.Stat(v.digest)
		v.isUnexamined = false
	}
}

// fillSizesOfMissingBlobs sets the sizes of the blobs in batch that this node should hold but lacks.
func (rc *Reconciler) fillSizesOfMissingBlobs(batch []blobState) error {
	var missing []*blobState
	var ds []digest.Digest
	for i := range batch {
		if v := &batch[i]; v.isOwner && !v.held {
			missing = append(missing, v)
			ds = append(ds, v.digest)
		}
	}
	if len(ds) == 0 {
		return nil
	}
	sizes, err := rc.names.Sizes(ds)
	if err != nil {
		return err
	}
	for i, size := range sizes {
		missing[i].size = size
	}
	return nil
}

// blobBatches yields the blobs that are stored here or required by the metadata and whose digests sort after
// the given one. They come in digest order, in batches of up to peers.MaxHoldingsDigests. Only a required blob can
// still have isUnexamined set. The batch's slice is reused, so only one batch is in memory. An error ends the
// sequence.
func (rc *Reconciler) blobBatches(ctx context.Context, after digest.Digest) iter.Seq2[[]blobState, error] {
	return func(yield func([]blobState, error) bool) {
		batch := make([]blobState, 0, peers.MaxHoldingsDigests)
		for v, err := range mergeByDigest(rc.heldBlobs(ctx, after), rc.wantedBlobs(ctx, after)) {
			if err != nil {
				yield(nil, err)
				return
			}
			if v.refState != refWanted {
				rc.statCopy(&v)
				if !v.held {
					continue
				}
			}
			batch = append(batch, v)
			if len(batch) < peers.MaxHoldingsDigests {
				continue
			}
			progress.SetDigest(ctx, v.digest)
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
func (rc *Reconciler) heldBlobs(ctx context.Context, after digest.Digest) iter.Seq2[blobState, error] {
	return func(yield func(blobState, error) bool) {
		more := true
		err := rc.local.WalkDigests(ctx, after, func(d digest.Digest) bool {
			more = yield(blobState{digest: d, held: true, isUnexamined: true}, nil)
			return more
		})
		if err != nil && more {
			yield(blobState{}, err)
		}
	}
}

// wantedBlobs yields the blobs that the metadata requires, in digest order.
func (rc *Reconciler) wantedBlobs(ctx context.Context, after digest.Digest) iter.Seq2[blobState, error] {
	return func(yield func(blobState, error) bool) {
		for {
			page, err := rc.names.Wanted(after, peers.MaxHoldingsDigests)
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
			case !wok || (hok && h.digest < w.digest):
				v = h
				h, herr, hok = nextHeld()
			case !hok || w.digest < h.digest:
				v = w
				w, werr, wok = nextWanted()
			default:
				v = h
				v.refState = w.refState
				v.lost = w.lost
				h, herr, hok = nextHeld()
				w, werr, wok = nextWanted()
			}
			if !yield(v, nil) {
				return
			}
		}
	}
}

// maxShortlistLen limits the evictions that one pass queues.
const maxShortlistLen = 50_000

// shortlist keeps the limit smallest of the items added to it, in bounded memory.
type shortlist[T any] struct {
	limit     int
	compare   func(a, b T) int
	items     []T
	truncated bool // some items were dropped
}

func (l *shortlist[T]) add(item T) {
	l.items = append(l.items, item)
	if len(l.items) >= 2*l.limit {
		l.sorted()
	}
}

// sorted sorts the items, truncates them to the limit, and returns them.
func (l *shortlist[T]) sorted() []T {
	slices.SortStableFunc(l.items, l.compare)
	if len(l.items) > l.limit {
		l.items = slices.Delete(l.items, l.limit, len(l.items))
		l.truncated = true
	}
	return l.items
}
