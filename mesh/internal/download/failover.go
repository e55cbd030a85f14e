package download

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// downProbeTimeout is how long a new download waits for nodes that gossip sees as down. It allows for
// a new connection by satellite.
const downProbeTimeout = 2 * time.Second

var errZoneSilent = errors.New("its zone does not answer, but another holder does")

// errNoLiveHolder is the error of a download that has started, and of pulls that would join it, once
// the rest of the blob is on no node that is up.
var errNoLiveHolder = oci.ErrUnavailable.Because("no node that is up holds the whole blob: start the nodes that are down, or push the image again")

// abandonIfZoneIsSilent calls abandon if a client waits for node, which is in another zone, and that
// zone has vanished. isWaiting is called once, just before, and can still prevent that. The
// check runs in the background, and at most one runs for a download at a time.
//
// A source that computes a delta sends nothing either. So a source is abandoned only if it does not
// answer a ping, and a node outside its zone holds the blob.
func (dl *download) abandonIfZoneIsSilent(node string, isWaiting func() bool, abandon func()) {
	svc := dl.svc
	zone, isRemote := svc.self.RemoteZoneOf(node)
	if !isRemote || node == peers.UpstreamID || dl.CurrentCause() != link.CausePull || !dl.isProbing.CompareAndSwap(false, true) {
		return
	}
	svc.self.Tasks.Start(context.Background(), func(ctx context.Context) {
		defer dl.isProbing.Store(false)
		r := svc.self.Members.Ring()
		others := slices.DeleteFunc(r.Rank(dl.digest), func(n ring.Node) bool { return n.Zone == zone || n.Down || n.ID == svc.self.ID })
		if len(others) == 0 {
			return
		}
		hasOtherHolder := func() bool { return svc.isHeldByAny(ctx, others[:min(2*r.Replicas(), len(others))], dl.digest) }
		if svc.silentZones.IsSilent(ctx, zone, []string{node}, hasOtherHolder) && isWaiting() {
			svc.silentZones.Announce(ctx, zone)
			abandon()
		}
	})
}

// requestUnlessZoneIsSilent sends the GET request q for a blob. If q.node is in another zone and is slow to
// respond, it lets abandonIfZoneIsSilent cancel the request. That happens only if a client is waiting, q.node
// does not answer a ping, and a node outside its zone holds the blob.
func (dl *download) requestUnlessZoneIsSilent(ctx context.Context, q blobRequest) (io.ReadCloser, int64, error) {
	zone, isRemote := dl.svc.self.RemoteZoneOf(q.node)
	if !isRemote {
		return dl.svc.requestBlob(ctx, http.MethodGet, q)
	}
	ctx, cancel := context.WithCancelCause(ctx) // released with its parent, which ends with the body
	var isDecided atomic.Bool                   // set by whichever comes first: the response, or the verdict
	timer := time.AfterFunc(link.SilenceProbeDelay, func() {
		dl.abandonIfZoneIsSilent(q.node, func() bool { return !isDecided.Swap(true) }, func() { cancel(errZoneSilent) })
	})
	defer timer.Stop()
	body, size, err := dl.svc.requestBlob(ctx, http.MethodGet, q)
	wasAbandoned := isDecided.Swap(true)
	switch {
	case err != nil:
		cancel(nil)
	case wasAbandoned:
		_ = body.Close()
		return nil, 0, errZoneSilent
	default:
		dl.svc.silentZones.Remove(zone)
	}
	return body, size, err
}

// recordFailedRound notes whether the download is stranded: every member that is up has denied
// having more of a pushed or saved blob, and so has the bucket. It returns an error once that has lasted too long.
//
// A holder may be restarting, or behind a link that is down for a moment, so the download waits for
// Patience.Link. It waits as long as for any source if half of the members seem down, because then
// this node may be the one that is cut off.
func (dl *download) recordFailedRound(ctx context.Context, off int64) error {
	// The nodes of a zone take turns to search. A round between two turns proves nothing, so it must not restart the
	// timeout. Among many nodes a turn comes rarely, so a waiting node also asks by itself, without fetching anything.
	if dl.isWaitingForZone {
		isProbeDue := time.Since(dl.membersAskedAt) >= dl.svc.self.Timeouts.Link/2
		if !isProbeDue || !dl.dependsOnMembers() {
			return nil
		}
		dl.findHolder(ctx, dl.svc.listOtherLiveMembers(), off)
	}
	dl.membersAskedAt = time.Now()

	nodes := dl.svc.self.Members.Ring().Nodes()
	down := 0
	isStranded := !dl.isImport()
	for _, n := range nodes {
		switch {
		case n.ID == dl.svc.self.ID || dl.denied[n.ID]:
		case n.Down:
			down++
		default:
			isStranded = false
		}
	}
	if !isStranded || !dl.dependsOnMembers() {
		dl.isStranded.Store(false)
		return nil
	}
	if !dl.isStranded.Swap(true) {
		dl.strandedAt = time.Now()
	}
	timeout := dl.svc.self.Timeouts.Link
	switch {
	case down == 0 && dl.denied[bucketSource]:
		timeout = 0 // the fault has lasted already, and each node of a chain would wait in turn
	case down == 0:
		timeout = dl.svc.self.Timeouts.Answer
	}
	if 2*down < len(nodes) && time.Since(dl.strandedAt) >= timeout {
		return dl.svc.explainStranding(dl.digest)
	}
	return nil
}

// listOtherLiveMembers returns the IDs of the members that gossip sees as up, except this node.
func (svc *Service) listOtherLiveMembers() (ids []string) {
	for _, n := range svc.self.Members.Ring().Nodes() {
		if n.ID != svc.self.ID && !n.Down {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// dependsOnMembers reports whether it is pointless to wait for the bucket or an upstream. The bucket denies only an object
// with a lasting fault, so a download outlasts an outage.
func (dl *download) dependsOnMembers() bool {
	if dl.svc.bucket.Has(dl.digest) {
		return dl.denied[bucketSource]
	}
	return dl.svc.reconciler.IsPushed(dl.digest)
}

// explainStranding returns the error for the clients of a stranded download of d.
func (svc *Service) explainStranding(d digest.Digest) error {
	if svc.bucket.Has(d) {
		return errBucketFails
	}
	return errNoLiveHolder
}

// isStranded reports whether this node has a download of d that no live node can complete.
func (svc *Service) isStranded(d digest.Digest) bool {
	dl := svc.chains.lookup(d)
	return dl != nil && dl.isStranded.Load()
}

// refuseIfNoLiveHolder returns an error if the running download of d has no live source for its
// remaining bytes, so that a reader that joined it would get a part of the blob and then hang. It asks the
// members again, because the download may not have noticed yet that a holder is back.
func (svc *Service) refuseIfNoLiveHolder(ctx context.Context, d digest.Digest) error {
	if svc.isStranded(d) && !svc.isHeldByAny(ctx, svc.self.Members.Ring().Nodes(), d) {
		return svc.explainStranding(d)
	}
	return nil
}
