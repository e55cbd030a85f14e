package reconcile

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// A disk that runs out of room cannot wait for the next reconcile pass, which may be busy with
// repairs. It calls EvictForRoom, which runs only the scan and the eviction of a pass.
//
// Unlike garbage collection, this needs neither a leader nor the settle delay, because it relies on
// no mark of use from before a restart. A copy goes only if an upstream has the blob, or if the owners
// confirm theirs under the same membership. With stale metadata, a blob that was just pinned or
// pushed may lose a copy, which a pass restores. If it is also mirrored, it could lose all: after a
// power cut, every owner may take it for cached. So without a leader, the blobs of this node's
// unapplied log entries stay.

const (
	// roomSyncTimeout is how long an eviction waits for the leader to confirm the metadata.
	roomSyncTimeout = 2 * time.Second
	// replayDelay is how long after startup an eviction requires that confirmation. The only member
	// of a mesh may have the only copy of a blob, and needs this time to apply its log.
	replayDelay = 10 * time.Second
	// headroomShare limits the headroom to one part in this many of the cache, so that a small cache
	// is not emptied for it.
	headroomShare = 10
)

// EvictionGoal says how much to evict. Package disk declares the same type, and describes its fields.
type EvictionGoal = struct {
	Bytes          int64
	Files          int64
	Headroom       int64
	IsAllOrNothing bool
}

// UnappliedLog is the part of Names that knows the log entries which its reads do not show yet.
type UnappliedLog interface {
	// UnappliedBlobs returns the blobs that such entries reference.
	UnappliedBlobs() (map[digest.Digest]bool, error)
}

var errReplaying = errors.New("the metadata may not be replayed yet")

// EvictForRoom evicts surplus copies until goal is met, and returns the bytes freed. If an all-or-nothing
// goal is out of reach, it evicts nothing and returns, as evictable, the total size of the copies that could
// be evicted.
func (rc *Reconciler) EvictForRoom(ctx context.Context, goal EvictionGoal) (freed, evictable int64, err error) {
	p, err := rc.newEvictionPass(ctx)
	if err != nil {
		return 0, 0, err
	}
	if evictable, err = p.scanSurplus(ctx); err != nil {
		return 0, 0, err
	}
	rc.evictableBytes.Store(evictable)
	if goal.IsAllOrNothing && evictable < goal.Bytes {
		return 0, evictable, nil
	}
	headroom := min(max(goal.Headroom, 0), evictable/headroomShare)
	list := p.surplus.sorted()
	if goal.Headroom < 0 { // the room only saves work
		list = slices.DeleteFunc(list, func(v blobState) bool { return v.isIrreplaceable || p.mayBeReadInRanges(v) })
	}
	if !goal.IsAllOrNothing && goal.Files == 0 {
		list = slices.DeleteFunc(list, p.mayAwaitReader)
	}
	for err == nil {
		n := countVictims(list, goal.Bytes-freed, goal.Files-p.health.Evicted, headroom, evictable/headroomShare)
		if n == 0 {
			break
		}
		var batchBytes int64
		batchBytes, err = p.evictBatch(ctx, list[:n])
		freed += batchBytes
		list = list[n:]
	}
	if p.health.Evicted > 0 {
		rc.self.Log.Debug("cached blobs were evicted to make room", "blobs", p.health.Evicted, "bytes", freed)
		rc.wakeRateLimited(&rc.lastRoomWake) // a pass updates Health, and deletes garbage
	}
	return freed, 0, err
}

// mayAwaitReader reports whether the client for which v was downloaded may not have opened it yet.
// A larger blob is opened while it grows. Evicting v would fail that pull, and gain little.
func (p *pass) mayAwaitReader(v blobState) bool {
	return v.size <= 1<<20 && p.startedAt.Sub(v.lastUsed).Abs() < 10*time.Second
}

// countVictims returns how many copies from the start of list to evict in one batch: enough to free the given
// bytes and files, and then the headroom. A copy that is irreplaceable or larger than maxOptionalSize is not
// evicted merely for headroom.
func countVictims(list []blobState, bytes, files, headroom, maxOptionalSize int64) (n int) {
	for ; n < min(len(list), peers.MaxHoldingsDigests); n++ {
		v := &list[n]
		isRequired := bytes > 0 || files > 0
		if !isRequired && (bytes+headroom <= 0 || v.isIrreplaceable || v.size > maxOptionalSize) {
			break
		}
		bytes -= v.size
		files--
	}
	return n
}

// newEvictionPass returns a reconcile pass for freeing disk space. It waits up to roomSyncTimeout for current
// metadata. If the sync fails, the pass uses the local metadata, unless the node has only just started and
// may still be replaying its log.
func (rc *Reconciler) newEvictionPass(ctx context.Context) (*pass, error) {
	syncing, cancel := context.WithTimeout(ctx, roomSyncTimeout)
	defer cancel()
	logTime, syncErr := rc.names.Sync(syncing)
	if syncErr != nil && time.Since(rc.started) < min(replayDelay, rc.settleDelay) {
		return nil, errors.Join(errReplaying, syncErr)
	}
	p, err := rc.newUnsyncedPass()
	if err != nil {
		return nil, err
	}
	p.synced = syncErr == nil
	p.logTime = logTime
	p.mayDelete = true
	if !p.synced {
		if p.unapplied, err = rc.names.UnappliedBlobs(); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// scanSurplus queues the surplus copies whose eviction may succeed, and returns their size. It asks other
// members only about copies with which this node may stand in.
func (p *pass) scanSurplus(ctx context.Context) (bytes int64, err error) {
	for batch, err := range p.blobBatches(ctx, "") {
		if err != nil {
			return 0, err
		}
		batch = slices.DeleteFunc(batch, func(v blobState) bool { return !v.held || p.unapplied[v.digest] })
		if err := errors.Join(p.resolveRefStates(batch), p.findOwners(batch)); err != nil {
			return 0, err
		}
		p.askOwners(ctx, batch, p.mayBeStandIn, "")
		batch = slices.DeleteFunc(batch, func(v blobState) bool { return !v.isSurplus() || !p.hasLiveConfirmers(ctx, &v) })
		for i := range batch {
			p.resetFutureUseTime(&batch[i])
			bytes += batch[i].size
		}
		if err := p.queueSurplus(batch); err != nil {
			return 0, err
		}
	}
	return bytes, nil
}

// hasLiveConfirmers reports whether the members that must confirm their copies before v is evicted
// are up, and likewise the bucket.
func (p *pass) hasLiveConfirmers(ctx context.Context, v *blobState) bool {
	if v.refState == refCached {
		return true
	}
	if v.reliesOnBucket() && !(p.synced && p.bucket.IsReadable(ctx, v.digest)) {
		return false
	}
	if v.refState == refOrphaned && !v.reliesOnBucket() {
		return slices.ContainsFunc(v.owners, func(n ring.Node) bool { return !n.Down && n.ID != p.self.ID })
	}
	return !slices.ContainsFunc(v.owners, func(n ring.Node) bool { return n.Down })
}
