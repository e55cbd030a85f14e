package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// EvictionRanker is the part of a Mirror that knows which mirrored blobs matter in an outage.
type EvictionRanker interface {
	// EvictionRanks returns the rank of each of ds.
	EvictionRanks(ds []digest.Digest) ([]EvictionRank, error)
}

// EvictionRank says how much the eviction of a mirrored blob would cost.
type EvictionRank int

// The ranks, from the lowest cost.
const (
	RankUntagged      EvictionRank = iota // no tag leads to the blob; it may still be pulled by digest
	RankTagged                            // the blob belongs to the image that a tag names during an outage
	RankIrreplaceable                     // the upstream no longer has the blob, or is no longer asked
)

// compareForEviction orders surplus copies: first those that exceed the cache by themselves, which would otherwise
// go after emptying it; then the longest unused; and last those that cannot be fetched again.
func compareForEviction(a, b blobState) int {
	switch {
	case a.isOversized != b.isOversized && a.isOversized:
		return -1
	case a.isOversized != b.isOversized:
		return 1
	case a.isIrreplaceable == b.isIrreplaceable:
		return cmp.Compare(b.evictionAge, a.evictionAge)
	case a.isIrreplaceable:
		return 1
	}
	return -1
}

// queueSurplus adds the surplus copies in batch to p.surplus. A mirrored blob without a tag ages twice as
// fast as others, so that superseded images are evicted early. Such a blob is still young while clients are
// pulling it.
func (p *pass) queueSurplus(batch []blobState) error {
	ranks, err := p.rankMirroredBlobs(batch)
	if err != nil {
		return err
	}
	for _, v := range batch {
		if !v.isSurplus() {
			continue
		}
		rank, isRanked := ranks[v.digest]
		age := p.startedAt.Sub(v.lastUsed)
		if isRanked && rank == RankUntagged && age > 0 {
			age = max(age, 2*age) // the product overflows after 146 years
		}
		p.surplus.add(blobState{
			digest: v.digest, size: v.size, lastUsed: v.lastUsed, held: true, refState: v.refState,
			isIrreplaceable: rank == RankIrreplaceable, evictionAge: age, isOversized: !p.FitsCache(v.size),
		})
	}
	return nil
}

// rankMirroredBlobs returns the eviction ranks of the surplus copies in batch that an upstream is expected to
// have. Other surplus copies need no rank, because they are evicted only if another node has the blob.
func (rc *Reconciler) rankMirroredBlobs(batch []blobState) (map[digest.Digest]EvictionRank, error) {
	var ds []digest.Digest
	for _, v := range batch {
		if v.isSurplus() && v.refState == refCached {
			ds = append(ds, v.digest)
		}
	}
	if len(ds) == 0 {
		return nil, nil
	}
	list, err := rc.upstreams.EvictionRanks(ds)
	if err != nil {
		return nil, fmt.Errorf("rank mirrored blobs for eviction: %w", err)
	}
	ranks := make(map[digest.Digest]EvictionRank, len(ds))
	for i, d := range ds {
		ranks[d] = list[i]
	}
	return ranks, nil
}

// excessCacheBytes returns how many bytes of surplus copies to evict to bring the cache within its limit.
// A full disk asks for room itself, see EvictForRoom.
func (p *pass) excessCacheBytes() int64 {
	if p.cacheSize <= 0 {
		return 0
	}
	return p.health.CacheBytes - p.cacheSize
}

// evictSurplus deletes surplus copies, in the order of compareForEviction, until the cache is within
// its limit. A copy is deleted only after every owner has confirmed its own, unless an upstream still
// has the blob.
func (p *pass) evictSurplus(ctx context.Context) error {
	p.forgetOldRangeReads()
	if !p.mayDelete {
		return nil
	}
	excess := p.excessCacheBytes()
	defer p.updateHealth(func(*Health) {})
	for list := p.surplus.sorted(); excess > 0 && len(list) > 0; {
		n := 0
		sum := int64(0)
		isOversized := list[0].isOversized
		for n < len(list) && n < peers.MaxHoldingsDigests && sum < excess && list[n].isOversized == isOversized {
			sum += list[n].size
			n++
		}
		freed, err := p.evictBatch(ctx, slices.DeleteFunc(list[:n:n], p.mayBeReadInRanges))
		if err != nil {
			return err
		}
		if isOversized {
			freed = sum // one that is in use goes in a later pass, and no other copy in its place
		}
		excess -= freed
		list = list[n:]
	}
	if excess > 0 && p.surplus.truncated {
		p.Wake()
	}
	return nil
}

// NoteRangeRead records that a reader of ranges uses d, if that exceeds the cache.
func (rc *Reconciler) NoteRangeRead(d digest.Digest, size int64) {
	if !rc.FitsCache(size) {
		rc.rangeReads.Store(d, time.Now())
	}
}

// HoldInCache treats d, whatever its size, as read in ranges until ctx ends. A full disk may still evict it.
func (rc *Reconciler) HoldInCache(ctx context.Context, d digest.Digest) {
	rc.rangeReads.Store(d, time.Now())
	rc.self.Tasks.Go(func(lifetime context.Context) {
		for ctx.Err() == nil {
			select {
			case <-lifetime.Done():
				return
			case <-ctx.Done():
			case <-time.After(rc.rangeReadTTL / 2):
			}
			rc.rangeReads.Store(d, time.Now())
		}
	})
}

// mayBeReadInRanges reports whether v exceeds the cache, but has a reader that may be between two requests. No open
// file protects it then, and its bytes would cross the link again.
func (p *pass) mayBeReadInRanges(v blobState) bool {
	_, isRead := p.rangeReads.Load(v.digest)
	return isRead
}

func (p *pass) forgetOldRangeReads() {
	for d, at := range p.rangeReads.Range {
		if time.Since(at.(time.Time)) >= p.rangeReadTTL {
			p.rangeReads.CompareAndDelete(d, at)
		}
	}
}

// evictBatch deletes those copies in batch that the owners confirm or an upstream still has, and
// returns the bytes freed. If one owner of a blob is unreachable, the others are not asked about it.
func (p *pass) evictBatch(ctx context.Context, batch []blobState) (freed int64, err error) {
	if p.refreshRing() {
		return 0, errMembershipChanged
	}
	if err := p.findOwners(batch); err != nil {
		return 0, err
	}
	isUnreachable := func(n ring.Node) bool { return n.Down || p.failedRequests[n.ID] >= maxFailedRequests }
	p.askOwners(ctx, batch, func(v *blobState) bool {
		return v.refState == refOrphaned || (v.refState != refCached && !slices.ContainsFunc(v.owners, isUnreachable))
	}, p.membership)
	p.confirmInBucket(ctx, batch)
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	if p.refreshRing() {
		return 0, errMembershipChanged
	}
	for i := range batch {
		v := &batch[i]
		f := blobFacts{
			held: v.held, isOwner: v.isOwner, refState: v.refState, mayDelete: p.mayDelete,
			cacheOverLimit: true, confirmed: p.isDispensable(v) || (v.refState == refOrphaned && len(v.holders) > 0),
		}
		// Any use since the scan keeps the copy, including a confirmation given to another node.
		if decideAction(f) == actionDrop && p.removeCopy(v, v.lastUsed.Add(time.Nanosecond)) {
			freed += v.size
			p.evictableBytes.Add(-v.size)
			p.health.Evicted++
			p.health.CacheBlobs--
			p.health.CacheBytes -= v.size
			p.self.Stats.Update(func(s *peers.Stats) { s.Evicted++; s.EvictedBytes += v.size })
		}
	}
	return freed, nil
}

// FitsCache reports whether a cached copy of that size could stay.
func (rc *Reconciler) FitsCache(size int64) bool {
	return rc.cacheSize <= 0 || size <= rc.cacheSize
}
