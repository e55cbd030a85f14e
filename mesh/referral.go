package mesh

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/line"
)

// referral is how a download that comes from another zone finds a link there
// which carries nothing else. Its source feeds the chain of that zone too, as a
// rule, and a transfer between zones may get little of a link that it shares with a
// near neighbour. So the download asks the head of that zone now and then, which
// refers it to a node that gives to none: the last in the chain. position.mu guards it.
type referral struct {
	since       time.Time // when the first bytes came from another zone; zero says that no node is asked
	nextRequest time.Time // when the head there is asked
	node        string    // whom the download was referred to, until it turns there
}

// setReferralsEnabled has the download ask from now on; or not any more, where a delta comes:
// another node would have to begin it anew.
func (dl *download) setReferralsEnabled(enabled bool) {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	switch r := &dl.position.referral; {
	case !enabled:
		*r = referral{}
	case r.since.IsZero():
		r.since = time.Now()
		r.nextRequest = r.since.Add(line.StepEvery)
	}
}

// advanceIfDue reports whether it is time to ask: often at first, since a crowd comes at
// once, then ever more rarely, since the link may be slow.
func (r *referral) advanceIfDue(now time.Time) bool {
	if r.since.IsZero() || now.Before(r.nextRequest) {
		return false
	}
	r.nextRequest = now.Add(now.Sub(r.since) / 2)
	return true
}

// requestReferral asks the head of the zone where source is for another node there, and
// returns "" where the download is to stay.
func (dl *download) requestReferral(ctx context.Context, source string, off int64) string {
	zone, other := dl.b.remoteZoneOf(source)
	head := dl.b.zoneHead(zone, dl.digest)
	if !other || head == "" {
		return ""
	}
	t, err := dl.b.sendChainStep(ctx, head, dl.digest, line.Step{Node: dl.b.id, At: off, From: source})
	if err != nil || !dl.b.isUsableSource(t.From, zone) {
		return ""
	}
	cause := dl.currentCause()
	q := blobRequest{node: t.From, digest: dl.digest, off: off, isRepair: cause != CausePull, cause: cause}
	// Proves that it serves, and has a connection ready: the link idles less.
	if _, _, err := dl.b.requestBlob(ctx, http.MethodHead, q); err != nil {
		return ""
	}
	return t.From
}

// takeReferral returns whom the download is to turn to now, or "".
func (dl *download) takeReferral() string {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	to := dl.position.referral.node
	dl.position.referral.node = ""
	return to
}
