package mesh

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// downProbeTimeout is how long a new download waits for nodes that gossip sees as down. It allows for
// a new connection by satellite.
const downProbeTimeout = 2 * time.Second

var errZoneSilent = errors.New("its zone does not answer, but another holder does")

// errNoLiveHolder is the error of a download that has started, and of pulls that would join it, once
// the rest of the blob is on no node that is up.
var errNoLiveHolder = oci.ErrUnavailable.Because("no node that is up holds the whole blob: start the nodes that are down, or push the image again")

// isInSilentZone reports whether node is in another zone that has recently not answered.
func (b *Blobs) isInSilentZone(node string) bool {
	zone, isRemote := b.remoteZoneOf(node)
	return isRemote && b.silentZones.has(zone)
}

// abandonIfZoneIsSilent calls abandon if a client waits for node, which is in another zone, and that
// zone has vanished. isWaiting is called once, just before, and can still prevent that. The
// check runs in the background, and at most one runs for a download at a time.
//
// A source that computes a delta sends nothing either. So a source is abandoned only if it does not
// answer a ping, and a node outside its zone holds the blob.
func (dl *download) abandonIfZoneIsSilent(node string, isWaiting func() bool, abandon func()) {
	b := dl.b
	zone, isRemote := b.remoteZoneOf(node)
	if !isRemote || node == upstreamID || dl.currentCause() != CausePull || !dl.isProbing.CompareAndSwap(false, true) {
		return
	}
	b.tasks.start(context.Background(), func(ctx context.Context) {
		defer dl.isProbing.Store(false)
		r := b.members.Ring()
		others := slices.DeleteFunc(r.Rank(dl.digest), func(n ring.Node) bool { return n.Zone == zone || n.Down || n.ID == b.id })
		if len(others) == 0 {
			return
		}
		hasOtherHolder := func() bool { return b.isHeldByAny(ctx, others[:min(2*r.Replicas(), len(others))], dl.digest) }
		if b.isZoneSilent(ctx, zone, []string{node}, hasOtherHolder) && isWaiting() {
			b.announceSilentZone(ctx, zone)
			abandon()
		}
	})
}

// requestUnlessZoneIsSilent sends the GET request q for a blob. If q.node is in another zone and is slow to
// respond, it lets abandonIfZoneIsSilent cancel the request. That happens only if a client is waiting, q.node
// does not answer a ping, and a node outside its zone holds the blob.
func (dl *download) requestUnlessZoneIsSilent(ctx context.Context, q blobRequest) (io.ReadCloser, int64, error) {
	zone, isRemote := dl.b.remoteZoneOf(q.node)
	if !isRemote {
		return dl.b.requestBlob(ctx, http.MethodGet, q)
	}
	ctx, cancel := context.WithCancelCause(ctx) // released with its parent, which ends with the body
	var isDecided atomic.Bool                   // set by whichever comes first: the response, or the verdict
	timer := time.AfterFunc(silenceProbeDelay, func() {
		dl.abandonIfZoneIsSilent(q.node, func() bool { return !isDecided.Swap(true) }, func() { cancel(errZoneSilent) })
	})
	defer timer.Stop()
	body, size, err := dl.b.requestBlob(ctx, http.MethodGet, q)
	wasAbandoned := isDecided.Swap(true)
	switch {
	case err != nil:
		cancel(nil)
	case wasAbandoned:
		_ = body.Close()
		return nil, 0, errZoneSilent
	default:
		dl.b.silentZones.remove(zone)
	}
	return body, size, err
}

// recordFailedRound notes whether the download is stranded: every member that is up has denied
// having more of a pushed blob. It returns errNoLiveHolder once that has lasted too long.
//
// A holder may be restarting, or behind a link that is down for a moment, so the download waits for
// Patience.Link. It waits as long as for any source if half of the members seem down, because then
// this node may be the one that is cut off.
func (dl *download) recordFailedRound() error {
	nodes := dl.b.members.Ring().Nodes()
	down := 0
	isStranded := !dl.isImport
	for _, n := range nodes {
		switch {
		case n.ID == dl.b.id || dl.denied[n.ID]:
		case n.Down:
			down++
		default:
			isStranded = false
		}
	}
	if !isStranded || !dl.b.isPushed(dl.digest) {
		dl.isStranded.Store(false)
		return nil
	}
	if !dl.isStranded.Swap(true) {
		dl.strandedAt = time.Now()
	}
	timeout := dl.b.timeouts.Link
	if down == 0 {
		timeout = dl.b.timeouts.Answer
	}
	if 2*down < len(nodes) && time.Since(dl.strandedAt) >= timeout {
		return errNoLiveHolder
	}
	return nil
}

// isPushed reports whether there are no upstreams, or something other than a mirrored repository references
// d. In both cases no upstream is expected to supply d. It returns false if the metadata cannot be read.
func (b *Blobs) isPushed(d digest.Digest) bool {
	if b.upstreams == nil {
		return true
	}
	if b.names == nil {
		return false
	}
	ds := []digest.Digest{d}
	named, err := b.names.Referenced(ds)
	if err != nil {
		return false
	}
	states, err := b.reconciler.classifyReferences(ds, named)
	return err == nil && states[0] >= refReferenced
}

// isStranded reports whether this node has a download of d that no live node can complete.
func (b *Blobs) isStranded(d digest.Digest) bool {
	dl := b.chains.lookup(d)
	return dl != nil && dl.isStranded.Load()
}

// refuseIfNoLiveHolder returns errNoLiveHolder if the running download of d has no live source for its
// remaining bytes, so that a reader that joined it would get a part of the blob and then hang. It asks the
// members again, because the download may not have noticed yet that a holder is back.
func (b *Blobs) refuseIfNoLiveHolder(ctx context.Context, d digest.Digest) error {
	if b.isStranded(d) && !b.isHeldByAny(ctx, b.members.Ring().Nodes(), d) {
		return errNoLiveHolder
	}
	return nil
}
