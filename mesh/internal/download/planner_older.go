package download

import (
	"context"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
	"github.com/flotilla-registry/flotilla/mesh/line"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Nodes of version 0.6.0 know no planner. They get a line.Ticket from the zone head of the manifest, request all layers at
// once, and let the heads of the layers move them. While the mesh has older nodes, this one does the same, so that all
// stand in one queue.

// requestTicket makes the plan of p from a ticket. A head before version 0.6.0 gives none.
func (p *pull) requestTicket(ctx context.Context) {
	svc := p.svc
	var ticket line.Ticket
	head := svc.localZoneHead(p.digest)
	if head == svc.self.ID {
		ticket = svc.tickets.Join(p.digest, svc.self.ID, time.Now())
	} else if err := svc.peers.CallJSON(ctx, svc.self.Timeouts.Answer, head, "/blobs/"+p.digest.String()+"/queue", struct{}{}, &ticket); err != nil {
		svc.self.Log.Debug("the zone head of an image gives no place in its queue", "node", head, "digest", p.digest, "error", err)
		return
	}
	next := plan.Plan{Place: ticket.Place, IsFromTicket: true}
	for i, layer := range p.layers {
		predecessors := ticket.Predecessors
		if len(predecessors) > 1 && predecessors[0] == svc.localZoneHead(layer.Digest) { // it feeds the first node
			predecessors = predecessors[1:]
		}
		if len(predecessors) > 0 {
			next.AddSource(predecessors[0], "ticket", i)
		}
	}
	p.setPlan(next, false)
	svc.self.Tasks.Start(ctx, p.openWindowInCrowd)
}

// openWindowInCrowd waits until the pull has a neighbour, and then makes all layers due that their zone heads hold.
func (p *pull) openWindowInCrowd(ctx context.Context) {
	for len(p.currentPlan().Sources) == 0 && !p.hasSuccessor.Load() {
		select {
		case <-p.reportDue:
		case <-ctx.Done():
			return
		}
		if p.hasFinished() {
			return
		}
	}
	asked := map[ring.Node][]digest.Digest{}
	for _, layer := range p.layers {
		head := ring.Node{ID: p.svc.localZoneHead(layer.Digest), Zone: p.svc.self.Zone}
		asked[head] = append(asked[head], layer.Digest)
	}
	next := p.currentPlan()
	p.svc.AskForHoldings(ctx, asked, func(_ ring.Node, held []digest.Digest) bool {
		for _, d := range held {
			next.InZone.Add(p.indexes[d])
		}
		return false
	})
	next.Overdue = next.InZone
	next.IsCrowd = true
	p.setPlan(next, false)
}

// serveQueueJoin gives the calling member a ticket for an image.
func (svc *Service) serveQueueJoin(w http.ResponseWriter, r *http.Request) error {
	image, node, err := svc.parseQueueRequest(r)
	if err != nil {
		return err
	}
	return peers.WriteJSON(w, svc.tickets.Join(image, node, time.Now()))
}

// serveQueueClose answers the first node of a queue with the result of line.Queues.Close, once no more nodes arrive.
func (svc *Service) serveQueueClose(w http.ResponseWriter, r *http.Request) error {
	image, first, err := svc.parseQueueRequest(r)
	if err != nil {
		return err
	}
	for {
		nodes, retryAfter := svc.tickets.Close(image, first, time.Now())
		if retryAfter == 0 || !backoff.Sleep(r.Context(), retryAfter) {
			return peers.WriteJSON(w, nodes)
		}
	}
}
