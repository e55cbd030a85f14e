package download

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// referralTimeout is how long a referral is expected after the first request for one, or after a reply with Wait.
const referralTimeout = 4 * line.StepEvery

// referral is the state of a download's search for a less busy source in another zone. The current
// source usually also feeds its own zone's chain, and a cross-zone transfer gets little of a network
// interface that it shares with a nearby neighbour. So the download periodically asks that zone's
// head, which refers it to the last node of the chain: that node feeds no other. chainPosition.mu
// guards the fields.
type referral struct {
	since       time.Time // when the first bytes came from another zone; zero disables referrals
	nextRequest time.Time // when to ask the remote zone head next; zero for the next progress report
	node        string    // the node referred to, until the download switches to it
	expectedBy  time.Time // see expectsReferral
}

// expectsReferral reports whether the download will probably leave its source soon.
func (dl *download) expectsReferral(now time.Time) bool {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	return now.Before(dl.position.referral.expectedBy)
}

// recordReply notes whether the remote zone head has announced a referral.
func (r *referral) recordReply(t line.Turn, now time.Time) {
	r.expectedBy = time.Time{}
	if t.Wait {
		r.expectedBy = now.Add(referralTimeout)
	}
}

// setReferralsEnabled starts or stops asking for referrals. They are disabled while a delta arrives,
// because another node would have to restart the delta.
func (dl *download) setReferralsEnabled(enabled bool) {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	switch r := &dl.position.referral; {
	case !enabled:
		*r = referral{}
	case r.since.IsZero():
		r.since = time.Now()
	}
}

// tryStartRequest reports whether it is time to ask for a referral, and if so schedules the next
// request. Requests are frequent at first, because many nodes tend to start together, and then back
// off, because the link may be slow.
func (r *referral) tryStartRequest(now time.Time) bool {
	if r.since.IsZero() || now.Before(r.nextRequest) {
		return false
	}
	if r.nextRequest.IsZero() {
		r.expectedBy = now.Add(referralTimeout)
	}
	r.nextRequest = now.Add(now.Sub(r.since) / 2)
	return true
}

// requestReferral asks the head of source's zone for a better source there. From is "" if the
// download should keep its source.
func (dl *download) requestReferral(ctx context.Context, source string, off int64) line.Turn {
	zone, other := dl.svc.self.RemoteZoneOf(source)
	head := dl.svc.zoneHead(zone, dl.digest)
	if !other || head == "" {
		return line.Turn{}
	}

	t, err := dl.svc.sendProgressReport(ctx, head, dl.digest, line.Step{Node: dl.svc.self.ID, At: off, From: source})
	if err != nil {
		return line.Turn{}
	}
	if !dl.svc.isUsableSource(t.From, zone) {
		return line.Turn{Wait: t.Wait}
	}

	cause := dl.CurrentCause()
	q := blobRequest{node: t.From, digest: dl.digest, off: off, isRepair: cause != link.CausePull, cause: cause}
	// The HEAD request proves that the node serves the blob, and opens a connection, which shortens
	// the pause during the switch.
	if _, _, err := dl.svc.requestBlob(ctx, http.MethodHead, q); err != nil {
		return line.Turn{}
	}
	return t
}

// takeReferral returns and clears the node that the download was referred to. It returns "" if there
// is none.
func (dl *download) takeReferral() string {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	to := dl.position.referral.node
	dl.position.referral.node = ""
	return to
}
