package reconcile

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// minWakeInterval is the minimum time between passes that one kind of event triggers, such as nudges
// from other members.
const minWakeInterval = 5 * time.Minute

// Due returns a channel that is ready when a reconcile pass should run soon. Several triggers are
// merged into one signal. The receiver decides how soon and how often to run passes.
func (rc *Reconciler) Due() <-chan struct{} { return rc.passDue }

// Wake makes a pass due.
func (rc *Reconciler) Wake() {
	backoff.Wake(rc.passDue)
}

// evictionDelay is the time from cache growth to the pass that it triggers. A pass scans every blob,
// so the delay lets one pass cover many downloads.
const evictionDelay = 30 * time.Second

// RecordCacheGrowth counts a downloaded blob. Whenever downloads have added a tenth of the cache's size, it
// schedules a pass, but not before eviction is allowed (Config.Settle).
func (rc *Reconciler) RecordCacheGrowth(size int64) {
	if rc.cacheSize == 0 {
		return
	}
	if grown, step := rc.cacheGrowth.Add(size), rc.cacheSize/10; grown <= step || grown-size > step {
		return // below the threshold, or an earlier download has scheduled the pass
	}
	rc.self.Tasks.Start(context.Background(), func(ctx context.Context) {
		select {
		case <-ctx.Done():
		case <-time.After(max(min(evictionDelay, rc.settleDelay), rc.settleDelay-time.Since(rc.started))):
			rc.cacheGrowth.Store(0)
			rc.Wake()
		}
	})
}

// watchMembership triggers a pass when the membership changes, or when a member comes back: it may
// lack blobs that were pushed meanwhile, or hold blobs that were missing. It also triggers one when
// a failure domain or the set of possible keepers in this zone changes. A member that goes down triggers nothing,
// because it may be back in a minute.
func (rc *Reconciler) watchMembership(ctx context.Context) {
	membership := ""
	up := map[string]bool{}
	keepers := map[string]bool{}
	domains := map[string]string{}
	for {
		changed := rc.self.Members.Changed()
		r := rc.self.Members.Ring()
		wasUp := up
		oldKeepers := keepers
		oldDomains := domains
		domains = map[string]string{}
		due := membership != r.Fingerprint()
		up = map[string]bool{}
		keepers = map[string]bool{}
		for _, n := range r.Nodes() {
			up[n.ID] = !n.Down
			domains[n.ID] = n.Domain
			due = due || n.Domain != oldDomains[n.ID]
			due = due || (up[n.ID] && !wasUp[n.ID])
			if n.Zone == rc.self.Zone && !n.Leaves && !n.Out {
				keepers[n.ID] = true
			}
		}
		due = due || (rc.pins != nil && !maps.Equal(keepers, oldKeepers))
		membership = r.Fingerprint()
		if due && len(up) > 0 {
			rc.searchRetries.Store(0)
			rc.Wake()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// A pass that could not search every live member for a missing blob is repeated after
// firstSearchRetryDelay, and then after four times the last delay. Each pass scans every blob, so
// a member that never answers causes at most maxSearchRetries more of them.
const (
	firstSearchRetryDelay = time.Second
	maxSearchRetries      = 4
)

// isSearchIncomplete reports whether this node needs a copy of v and knows no holder, while at least one live
// member has not answered. Members that are down do not count, because their return triggers a pass.
func (p *pass) isSearchIncomplete(v *blobState) bool {
	if v.refState != refWanted || !v.isOwner || v.held || len(v.holders) > 0 {
		return false
	}
	return slices.ContainsFunc(p.unaskedNodes(v), func(n ring.Node) bool { return !n.Down && n.ID != p.self.ID })
}

// retryIncompleteSearch schedules another pass if a search was incomplete. A member that joins or
// returns triggers a pass before it accepts requests, and it may have the only copy of a blob.
func (p *pass) retryIncompleteSearch(context.Context) error {
	if !p.hasIncompleteSearch {
		p.searchRetries.Store(0)
		return nil
	}
	if retries := p.searchRetries.Add(1); retries <= maxSearchRetries {
		p.self.Tasks.Start(context.Background(), func(ctx context.Context) {
			select {
			case <-ctx.Done():
			case <-time.After(firstSearchRetryDelay << (2 * (retries - 1))):
				p.Wake()
			}
		})
	}
	return nil
}

// nudgeLackingOwners asks the owners that lack blobs to run a pass. Each owner fetches its own
// copies, and may have been down when they were pushed.
func (p *pass) nudgeLackingOwners(ctx context.Context) error {
	peer.Broadcast(ctx, slices.Collect(maps.Keys(p.lackingOwners)), nil, 0, func(ctx context.Context, node string) error {
		p.Nudge(ctx, node)
		return nil
	})
	return nil
}

// Nudge makes a pass due on a member, unless that was nudged recently.
func (rc *Reconciler) Nudge(ctx context.Context, node string) {
	if node == rc.self.ID {
		rc.wakeRateLimited(&rc.lastNudge)
	} else if _, err := rc.peers.Call(ctx, rc.self.Timeouts.Answer, peer.Request{Node: node, Path: "/blobs/wake"}); err != nil {
		rc.self.Log.Debug("could not tell a member that it lacks copies", "node", node, "error", err)
	}
}

// ServeWake handles the request of Nudge.
func (rc *Reconciler) ServeWake(w http.ResponseWriter, _ *http.Request) error {
	rc.wakeRateLimited(&rc.lastNudge)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// wakeRateLimited triggers a pass unless lastWake is less than minWakeInterval ago, and reports
// whether it did. Each kind of trigger has its own lastWake.
func (rc *Reconciler) wakeRateLimited(lastWake *atomic.Pointer[time.Time]) bool {
	now := time.Now()
	last := lastWake.Load()
	if (last != nil && now.Sub(*last) < minWakeInterval) || !lastWake.CompareAndSwap(last, &now) {
		return false
	}
	rc.Wake()
	return true
}
