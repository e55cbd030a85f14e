package download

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
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/backoff"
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

// imageRing is a closed queue, as its first node knows it.
type imageRing struct {
	nodes []string // in the order of the queue
	// heldLayers have their zone head outside the ring, and a confirmed copy inside it. That head may be busy with another image.
	heldLayers []digest.Digest
}

func (r *imageRing) lastNode() string { return r.nodes[len(r.nodes)-1] }

// joinQueue gets the ticket of p from the zone head of the image. A head of an older version has no queues.
func (svc *Service) joinQueue(ctx context.Context, p *imagePull) {
	defer close(p.hasTicket)
	head := svc.localZoneHead(p.digest)
	if head == svc.self.ID {
		p.ticket = svc.imagePulls.queues.Join(p.digest, svc.self.ID, time.Now())
	} else if err := svc.peers.CallJSON(ctx, svc.self.Timeouts.Answer, head, "/blobs/"+p.digest.String()+"/queue", struct{}{}, &p.ticket); err != nil {
		p.ticket = line.Ticket{}
		svc.self.Log.Debug("the zone head of an image gives no place in its queue", "node", head, "digest", p.digest, "error", err)
	}
	if len(p.ticket.Predecessors) > 0 {
		svc.noteCrowd(p)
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
func (svc *Service) closeQueue(ctx context.Context, p *imagePull) {
	if ticket, ok := p.awaitTicket(ctx); !ok || len(ticket.Predecessors) > 0 {
		return
	}
	var nodes []string
	head := svc.localZoneHead(p.digest)
	if head == svc.self.ID {
		nodes = svc.awaitRing(ctx, p.digest, svc.self.ID)
	} else if err := svc.peers.CallJSON(ctx, svc.self.Timeouts.Stall, head, "/blobs/"+p.digest.String()+"/ring", struct{}{}, &nodes); err != nil {
		svc.self.Log.Debug("the zone head of an image does not close its queue", "node", head, "digest", p.digest, "error", err)
		return
	}
	if len(nodes) > 1 {
		p.ring.Store(&imageRing{nodes: nodes, heldLayers: svc.findLayersHeldByRing(ctx, p.layers, nodes)})
	}
}

// findLayersHeldByRing returns imageRing.heldLayers. It asks the owners, because a new or cached layer lacks some of its copies.
func (svc *Service) findLayersHeldByRing(ctx context.Context, layers []oci.Descriptor, nodes []string) (held []digest.Digest) {
	owned := map[ring.Node][]digest.Digest{}
	for _, layer := range layers {
		if slices.Contains(nodes, svc.localZoneHead(layer.Digest)) {
			continue
		}
		for _, owner := range svc.self.Members.Ring().Owners(layer.Digest) {
			if owner.ID != svc.self.ID && slices.Contains(nodes, owner.ID) {
				owned[owner] = append(owned[owner], layer.Digest)
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, peers.ProbeTimeout)
	defer cancel()
	svc.AskForHoldings(ctx, owned, func(_ ring.Node, confirmed []digest.Digest) bool {
		held = append(held, confirmed...)
		return false
	})
	return held
}

// awaitRing closes the image's queue once no more nodes arrive, and returns its nodes. It returns nil if the queue stays open.
func (svc *Service) awaitRing(ctx context.Context, image digest.Digest, first string) []string {
	for {
		nodes, retryAfter := svc.imagePulls.queues.Close(image, first, time.Now())
		if retryAfter == 0 {
			return nodes
		}
		if !backoff.Sleep(ctx, retryAfter) {
			return nil
		}
	}
}

// serveQueueJoin puts the calling member into the queue of an image.
func (svc *Service) serveQueueJoin(w http.ResponseWriter, r *http.Request) error {
	image, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	n, isKnown := svc.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !isKnown || n.Zone != svc.self.Zone {
		return oci.ErrUnsupported.Because("only a member of this zone can join the queue of an image")
	}
	return peers.WriteJSON(w, svc.imagePulls.queues.Join(image, n.ID, time.Now()))
}

// serveQueueClose answers the first node of an image's queue with the result of awaitRing.
func (svc *Service) serveQueueClose(w http.ResponseWriter, r *http.Request) error {
	image, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	return peers.WriteJSON(w, svc.awaitRing(r.Context(), image, peer.Caller(r.Context())))
}

// takeImagePlace gives a new download the place and the neighbour of its image's ticket. The zone head of a layer keeps
// its own place, because it may have to fetch the layer into the zone.
func (dl *download) takeImagePlace(ctx context.Context) {
	if dl.image == nil || dl.position.place != 0 {
		return
	}
	head := dl.svc.localZoneHead(dl.digest)
	if head == dl.svc.self.ID {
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
// its next neighbour. It should once, if a node of the ring has the layer, because every node then gets it from its predecessor.
func (dl *download) switchToRing(source string) bool {
	if dl.image == nil || dl.ringNeighbour != "" {
		return false
	}
	closed := dl.image.ring.Load()
	if closed == nil || source == closed.lastNode() {
		return false
	}
	if !slices.Contains(closed.nodes, source) && !slices.Contains(closed.heldLayers, dl.digest) {
		return false
	}
	dl.ringNeighbour = closed.lastNode()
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
		if !backoff.Sleep(ctx, ringRetryInterval) {
			return nil, context.Cause(ctx)
		}
	}
}
