package mesh

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// excessCacheBytes returns how many bytes of surplus copies to evict: all above the cache's limit,
// and at least a tenth of the cache if the disk is full.
func (p *reconcilePass) excessCacheBytes() int64 {
	var excess int64
	if p.b.cacheSize > 0 {
		excess = p.health.CacheBytes - p.b.cacheSize
	}
	if p.b.local.Full() != nil {
		excess = max(excess, p.health.CacheBytes/10+1)
	}
	return excess
}

// evictSurplus deletes surplus copies, least recently used first, until the cache is within its
// limit. A copy is deleted only after every owner has confirmed its own, unless an upstream still
// has the blob.
func (p *reconcilePass) evictSurplus(ctx context.Context) error {
	if !p.mayDelete {
		return nil
	}
	excess := p.excessCacheBytes()
	defer p.updateHealth(func(*Health) {})
	for list := p.surplus.sorted(); excess > 0 && len(list) > 0; {
		n, sum := 0, int64(0)
		for n < len(list) && n < maxHoldingsDigests && sum < excess {
			sum += list[n].size
			n++
		}
		freed, err := p.evictBatch(ctx, list[:n])
		if err != nil {
			return err
		}
		excess -= freed
		list = list[n:]
	}
	if excess > 0 && p.surplus.truncated {
		p.b.Wake()
	}
	return nil
}

// evictBatch deletes those copies in batch that the owners confirm or an upstream still has, and
// returns the bytes freed. If one owner of a blob is unreachable, the others are not asked about it.
func (p *reconcilePass) evictBatch(ctx context.Context, batch []blobState) (freed int64, err error) {
	if p.refreshRing() {
		return 0, errMembershipChanged
	}
	if err := p.findOwners(batch); err != nil {
		return 0, err
	}
	byNode := map[string][]*blobState{}
	for i := range batch {
		v := &batch[i]
		isUnreachable := func(n ring.Node) bool { return n.Down || p.failedRequests[n.ID] >= maxFailedRequests }
		if v.refState == refCached || v.refState != refOrphaned && slices.ContainsFunc(v.owners, isUnreachable) {
			continue
		}
		for _, n := range v.owners {
			if n.ID != p.b.id && !isUnreachable(n) {
				byNode[n.ID] = append(byNode[n.ID], v)
			}
		}
	}
	p.queryHoldings(ctx, byNode, p.membership)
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
			cacheOverLimit: true, confirmed: len(v.holders) > 0 && (len(v.holders) == len(v.owners) || v.refState == refOrphaned),
		}
		// Any use since the scan keeps the copy, including a confirmation given to another node.
		if decideAction(f) == actionDrop && p.removeCopy(v, v.lastUsed.Add(time.Nanosecond)) {
			freed += v.size
			p.health.Evicted++
			p.health.CacheBlobs--
			p.health.CacheBytes -= v.size
			p.b.stats.update(func(s *Stats) { s.Evicted++; s.EvictedBytes += v.size })
		}
	}
	return freed, nil
}
