package reconcile

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// UseClock is the part of a Store that keeps the times of last use in order when the system clock is wrong.
type UseClock interface {
	// Now returns the time that a use of a blob would record. It has a monotonic clock reading only if it is the
	// system time.
	Now() time.Time
	// Backdate sets a last use that is more than margin in the future to margin before now, and
	// returns it. ok is false if nothing was changed.
	Backdate(d digest.Digest, margin time.Duration) (used time.Time, ok bool)
}

// resetFutureUseTime corrects the last use of v if it is in the future. A clock that was temporarily
// wrong leaves such times, and the blob would stay until then. The log's time guards against the case
// that this node's clock is behind now.
//
// An unreferenced blob is marked as used now, which gives it a whole grace period. Any other is
// backdated, because it would otherwise outlast the blobs that are really in use.
func (p *pass) resetFutureUseTime(v *blobState) {
	margin := p.grace / 24
	now := time.Now().Add(margin)
	if !v.held || !v.lastUsed.After(now) || p.logTime.After(now) {
		return
	}
	if v.refState != refNone && !v.recentlyPushed {
		if used, ok := p.local.Backdate(v.digest, margin); ok {
			v.lastUsed = used
		}
	} else if p.synced {
		p.local.Touch(v.digest)
	}
}
