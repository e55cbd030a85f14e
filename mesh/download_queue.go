package mesh

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

const (
	// ringWaitTimeout is how long the first node of a ring waits for the last to pass it. It is shorter than the silence
	// after which its own neighbour would give up on it.
	ringWaitTimeout = 3 * time.Second
	// ringRetryInterval is how often it asks meanwhile.
	ringRetryInterval = 50 * time.Millisecond
)

// errRingClosed ends a stream, so that the download continues at the last node of its image's ring.
var errRingClosed = errors.New("the nodes that pull the image have formed a ring")

// joinQueue gets the ticket of p from the zone head of the image. A head of an older version has no queues.
func (b *Blobs) joinQueue(ctx context.Context, p *imagePull) {
	defer close(p.hasTicket)
	head := b.localZoneHead(p.digest)
	if head == b.self.ID {
		p.ticket = b.imagePulls.queues.Join(p.digest, b.self.ID, time.Now())
	} else if err := b.peers.CallJSON(ctx, b.self.Timeouts.Answer, head, "/blobs/"+p.digest.String()+"/queue", struct{}{}, &p.ticket); err != nil {
		p.ticket = line.Ticket{}
		b.self.Log.Debug("the zone head of an image gives no place in its queue", "node", head, "digest", p.digest, "error", err)
	}
	if len(p.ticket.Predecessors) > 0 {
		b.noteCrowd(p)
	}
}

// awaitTicket returns the ticket of p, and whether there is one.
func (p *imagePull) awaitTicket(ctx context.Context) (line.Ticket, bool) {
	select {
	case <-p.hasTicket:
		return p.ticket, p.ticket.Place > 0
	case <-ctx.Done():
		return line.Ticket{}, false
	}
}

// closeQueue asks the zone head of the image for a ring, if this node is the first of its queue.
func (b *Blobs) closeQueue(ctx context.Context, p *imagePull) {
	if ticket, ok := p.awaitTicket(ctx); !ok || len(ticket.Predecessors) > 0 {
		return
	}
	var ring []string
	head := b.localZoneHead(p.digest)
	if head == b.self.ID {
		ring = b.awaitRing(ctx, p.digest, b.self.ID)
	} else if err := b.peers.CallJSON(ctx, b.self.Timeouts.Stall, head, "/blobs/"+p.digest.String()+"/ring", struct{}{}, &ring); err != nil {
		b.self.Log.Debug("the zone head of an image does not close its queue", "node", head, "digest", p.digest, "error", err)
		return
	}
	if len(ring) > 1 {
		p.ring.Store(&ring)
	}
}

// awaitRing closes the image's queue once no more nodes arrive, and returns its nodes. It returns nil if the queue stays open.
func (b *Blobs) awaitRing(ctx context.Context, image digest.Digest, first string) []string {
	for {
		ring, retryAfter := b.imagePulls.queues.Close(image, first, time.Now())
		if retryAfter == 0 {
			return ring
		}
		select {
		case <-time.After(retryAfter):
		case <-ctx.Done():
			return nil
		}
	}
}

// serveQueueJoin puts the calling member into the queue of an image.
func (b *Blobs) serveQueueJoin(w http.ResponseWriter, r *http.Request) error {
	image, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	n, isKnown := b.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !isKnown || n.Zone != b.self.Zone {
		return oci.ErrUnsupported.Because("only a member of this zone can join the queue of an image")
	}
	return peers.WriteJSON(w, b.imagePulls.queues.Join(image, n.ID, time.Now()))
}

// serveQueueClose answers the first node of an image's queue with the result of awaitRing.
func (b *Blobs) serveQueueClose(w http.ResponseWriter, r *http.Request) error {
	image, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	return peers.WriteJSON(w, b.awaitRing(r.Context(), image, peer.Caller(r.Context())))
}

// takeImagePlace gives a new download the place and the neighbour of its image's ticket. The zone head of a layer keeps
// its own place, because it may have to fetch the layer into the zone.
func (dl *download) takeImagePlace(ctx context.Context) {
	head := dl.b.localZoneHead(dl.digest)
	if dl.image == nil || dl.position.place != 0 || head == dl.b.self.ID {
		return
	}
	ticket, ok := dl.image.awaitTicket(ctx)
	if !ok {
		return
	}
	dl.position.assign(ticket.Place, "")
	predecessors := ticket.Predecessors
	if len(predecessors) > 1 && predecessors[0] == head {
		predecessors = predecessors[1:]
	}
	if len(predecessors) > 0 {
		dl.position.setNextNeighbour(predecessors[0])
	}
}

// switchToRing reports whether the download should leave source for the last node of its image's ring, and makes that
// its next neighbour. It should once, if source has the layer from outside the ring, and feeds a successor too.
func (dl *download) switchToRing(source string) bool {
	if dl.image == nil || dl.ringNeighbour != "" {
		return false
	}
	ring := dl.image.ring.Load()
	if ring == nil || !slices.Contains((*ring)[:len(*ring)-1], source) {
		return false
	}
	dl.ringNeighbour = (*ring)[len(*ring)-1]
	if dl.size-dl.position.offset.Load() < line.TrialBytes { // the rest takes less than a new connection
		return false
	}
	dl.position.setNextNeighbour(dl.ringNeighbour)
	return true
}

// openOnceAhead is openFromNode, but waits for the last node of a ring to have more bytes than this one. If it waits in
// vain, it gives up the ring, or each later layer would wait as long.
func (dl *download) openOnceAhead(ctx context.Context, q blobRequest) (io.ReadCloser, error) {
	deadline := time.Now().Add(ringWaitTimeout)
	for {
		body, err := dl.openFromNode(ctx, q)
		if q.node != dl.ringNeighbour || !errors.Is(err, oci.ErrBlobUnknown) {
			return body, err
		}
		if time.Now().After(deadline) {
			dl.image.ring.Store(nil)
			return nil, err
		}
		dl.reportProgressAsync(false) // or the head would take the previous source for shared
		select {
		case <-time.After(ringRetryInterval):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}
