package mesh

import (
	"context"
	"maps"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// minWakeInterval is how often other members may make a pass due here.
const minWakeInterval = 5 * time.Minute

// Due is ready when a pass is wanted soon. It says so once for however many
// reasons; how soon, and how often, is the receiver's choice.
func (b *Blobs) Due() <-chan struct{} { return b.passDue }

// Wake makes a pass due.
func (b *Blobs) Wake() {
	select {
	case b.passDue <- struct{}{}:
	default: // one is due already
	}
}

// evictionDelay is how long after the cache has grown a pass is due. A pass looks at every blob,
// so one does for many downloads.
const evictionDelay = 30 * time.Second

// Stored is called by the disk when the download is held durably. Each time a tenth of the
// cache's size has come, a pass is due soon, but not before it may evict (BlobsConfig.Settle).
func (dl *download) Stored(size int64) {
	b := dl.b
	if b.cacheSize == 0 || dl.isRepair || dl.isPush {
		return
	}
	if grown, step := b.cacheGrowth.Add(size), b.cacheSize/10; grown <= step || grown-size > step {
		return // too little, or an earlier download sees to it
	}
	b.tasks.start(context.Background(), func(ctx context.Context) {
		select {
		case <-ctx.Done():
		case <-time.After(max(min(evictionDelay, b.settleDelay), b.settleDelay-time.Since(b.started))):
			b.cacheGrowth.Store(0)
			b.Wake()
		}
	})
}

// watchMembership makes a pass due when the membership changes, and when a member is
// back: it may lack what was placed elsewhere meanwhile, or hold what was
// missed. That someone went down is no reason; it may be back in a minute. Of
// this zone it counts, too, who may keep what it pins.
func (b *Blobs) watchMembership(ctx context.Context) {
	membership, up, stay := "", map[string]bool{}, map[string]bool{}
	for {
		changed := b.members.Changed()
		r := b.members.Ring()
		before, stayed, due := up, stay, membership != r.Fingerprint()
		up, stay = map[string]bool{}, map[string]bool{}
		for _, n := range r.Nodes() {
			up[n.ID] = !n.Down
			due = due || up[n.ID] && !before[n.ID]
			if n.Zone == b.zone && !n.Leaves && !n.Out {
				stay[n.ID] = true
			}
		}
		due = due || b.pins != nil && !maps.Equal(stay, stayed)
		if membership = r.Fingerprint(); due && len(up) > 0 {
			b.Wake()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// nudgeLackingOwners tells the members that lack what they own: each makes its own copies,
// and may have been away when they were placed.
func (p *reconcilePass) nudgeLackingOwners(ctx context.Context) error {
	var telling errgroup.Group
	telling.SetLimit(maxConcurrentRequests)
	for node := range p.lackingOwners {
		telling.Go(func() error {
			p.b.Nudge(ctx, node)
			return nil
		})
	}
	return telling.Wait()
}

// Nudge makes a pass due at a member that lacks blobs, unless it was nudged a short time ago.
func (b *Blobs) Nudge(ctx context.Context, node string) {
	if node == b.id {
		b.wakeRateLimited(&b.lastNudge)
	} else if _, err := b.callPeer(ctx, b.timeouts.Answer, http.MethodPost, node, "/blobs/wake", nil); err != nil {
		b.log.Debug("could not tell a member that it lacks copies", "node", node, "error", err)
	}
}

func (b *Blobs) serveWake(w http.ResponseWriter, _ *http.Request) error {
	b.wakeRateLimited(&b.lastNudge)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// wakeRateLimited makes a pass due if the last one for the same reason was nudgeEvery ago, and
// reports whether it did.
func (b *Blobs) wakeRateLimited(lastWake *atomic.Pointer[time.Time]) bool {
	now, last := time.Now(), lastWake.Load()
	if last != nil && now.Sub(*last) < minWakeInterval || !lastWake.CompareAndSwap(last, &now) {
		return false
	}
	b.Wake()
	return true
}
