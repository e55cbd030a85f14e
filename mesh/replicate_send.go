package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// relayHeader on a PUT lists other nodes in the receiver's zone to which the receiver should
	// relay the copy. In the response it lists the nodes that the receiver takes responsibility for.
	relayHeader = "Flotilla-Pass-On"
	// maxRelayTargets limits the nodes in one relayHeader.
	maxRelayTargets = 64
	// slowReceiverDelay is how long the first node in another zone may accept no bytes before the
	// other nodes there get their copies directly. It is longer than a handshake plus the answer
	// that a download is already running.
	slowReceiverDelay = 3 * runningDownloadWait
)

// placement is the replication of one blob from this disk, where it is durable, to the nodes that
// should hold it. Each lane runs in its own goroutine.
type placement struct {
	b                *Blobs
	digest           digest.Digest
	cause            Cause         // cause under which cross-zone bytes are counted
	repo             string        // repository of the push, if known
	limiter          *rate.Limiter // nil means unthrottled
	wanted           int           // number of copies to make on other nodes
	lanes            [][]ring.Node // the target nodes, grouped by lane
	results          chan struct{} // receives a value for each copy sent; closed when all lanes have ended
	activeLanes      atomic.Int64  // lanes that are still running
	activeLocalLanes atomic.Int64  // running lanes that start in this zone; they share one token of Blobs.placementSlots
	copiesMade       atomic.Int64  // includes copies that receivers promised to relay
	pushWaiting      atomic.Bool   // a push is waiting for copies
	needsRemoteCopy  atomic.Bool   // this zone alone cannot provide enough copies for the push
	linkQueueFull    atomic.Bool   // a link's queue refused a copy, which is left to a later repair

	mu        sync.Mutex
	fallbacks []ring.Node // replacements for targets that fail, best first
}

// isPushWaitingForRemote reports whether a push is waiting for a copy in another zone.
func (p *placement) isPushWaitingForRemote() bool {
	return p.pushWaiting.Load() && p.needsRemoteCopy.Load()
}

// newPlacement plans the replication of d to targets, with fallbacks replacing those that fail. Each
// target in this zone gets its own lane. The targets in another zone share a lane: one copy crosses
// the link, and the first node that accepts it relays it to the others.
func (b *Blobs) newPlacement(d digest.Digest, targets, fallbacks []ring.Node) *placement {
	p := &placement{b: b, digest: d, cause: CausePush, wanted: len(targets), fallbacks: fallbacks, results: make(chan struct{}, len(targets))}
	laneByZone := map[string]int{}
	for _, n := range targets {
		if i, begun := laneByZone[n.Zone]; begun {
			p.lanes[i] = append(p.lanes[i], n)
			continue
		}
		if n.Zone != b.zone {
			laneByZone[n.Zone] = len(p.lanes)
		}
		p.lanes = append(p.lanes, []ring.Node{n})
	}
	return p
}

// useOneLanePerNode splits the lanes so that no copy is relayed.
func (p *placement) useOneLanePerNode() {
	var lanes [][]ring.Node
	for _, lane := range p.lanes {
		for i := range lane {
			lanes = append(lanes, lane[i:i+1:i+1])
		}
	}
	p.lanes = lanes
}

// replicate sends the blob d to its highest-ranked live nodes concurrently. It returns when enough
// copies are durable to acknowledge a push; the rest continues in the background. A target that
// fails is replaced by the next rank.
//
// This node's own copy counts even if it is not an owner, because no copy is deleted before the
// owners confirm theirs. The copy of a draining node does not count: the drain may have found
// everything handed over before the push, and the node may be gone after it.
//
// So a push waits for another zone only if its own zone has too few nodes. Copies for other zones
// queue for their link, see linkQueues.
func (b *Blobs) replicate(ctx context.Context, d digest.Digest, repo string) error {
	defer b.recentPushes.add(d) // the push will reference the blob next
	r := b.members.Ring()
	if len(r.Nodes()) == 0 {
		return oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	}
	ranked := r.Rank(d)
	required := max(1, min(2, r.Replicas(), len(ranked)))
	live := slices.DeleteFunc(ranked, func(n ring.Node) bool { return n.Down })
	first := min(r.Replicas(), len(live))
	others := func(nodes []ring.Node) []ring.Node {
		return slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool { return n.ID == b.id })
	}
	p := b.newPlacement(d, others(live[:first]), others(live[first:]))
	p.repo = repo
	copies := 1
	if self, _ := r.Node(b.id); self.Leaves {
		copies = 0
	}
	if copies+len(p.lanes) < required {
		p.useOneLanePerNode()
	}
	return p.startAndWait(ctx, copies, required)
}

// startAndWait starts the transfers to the target nodes, and blocks until the number of durable
// copies reaches required. copies is the number that exist already.
func (p *placement) startAndWait(ctx context.Context, copies, required int) error {
	localLanes := p.countLocalLanes()
	if localLanes > 0 {
		select {
		case p.b.placementSlots <- struct{}{}:
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
	}
	p.needsRemoteCopy.Store(copies+localLanes < required)
	p.pushWaiting.Store(true)
	defer p.pushWaiting.Store(false)
	p.start(ctx)
	for ; copies < required; copies++ {
		select {
		case _, more := <-p.results:
			if more {
				continue
			}
			p.b.stats.update(func(s *Stats) { s.PlaceShort++ })
			if p.linkQueueFull.Load() {
				return oci.ErrUnavailable.Because("%v", errLinkBusy)
			}
			return oci.ErrUnavailable.Because("only %d of %d required copies were written", copies, required)
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
	}
	return nil
}

// countLocalLanes returns how many lanes start in this zone.
func (p *placement) countLocalLanes() (n int) {
	for _, nodes := range p.lanes {
		if nodes[0].Zone == p.b.zone {
			n++
		}
	}
	return n
}

// start starts all lanes. If any lane starts in this zone, the caller must hold a token of
// Blobs.placementSlots, which the placement releases. Lanes to other zones hold no token, so that a
// slow link does not block pushes.
func (p *placement) start(ctx context.Context) {
	if p.wanted == 0 {
		close(p.results)
		return
	}
	p.activeLocalLanes.Store(int64(p.countLocalLanes()))
	p.activeLanes.Store(int64(len(p.lanes)))
	for _, nodes := range p.lanes {
		p.startLane(ctx, nodes, nodes[0].Zone == p.b.zone)
	}
}

// startLane runs one lane in the background. The caller has already counted it in activeLanes and,
// if isLocal, in activeLocalLanes.
func (p *placement) startLane(ctx context.Context, nodes []ring.Node, isLocal bool) {
	send := func(ctx context.Context) {
		p.runLane(ctx, &lane{nodes: nodes})
		p.finishLane(ctx, isLocal)
	}
	if !p.b.tasks.start(ctx, send) {
		p.finishLane(ctx, isLocal)
	}
}

// finishLane is called when a lane ends. The last call ends the placement, and triggers a reconcile
// pass if copies are missing.
func (p *placement) finishLane(ctx context.Context, isLocal bool) {
	if isLocal && p.activeLocalLanes.Add(-1) == 0 {
		<-p.b.placementSlots
	}
	if p.activeLanes.Add(-1) > 0 {
		return
	}
	close(p.results)
	made := p.copiesMade.Load()
	if made == int64(p.wanted) {
		return
	}
	p.b.Wake()
	if !p.linkQueueFull.Load() { // the link queue has already logged its refusal
		p.b.log.Warn("blob is under-replicated", "digest", p.digest,
			"placed", made, "wanted", p.wanted, "request", oci.RequestID(ctx))
	}
}

// lane is a queue of nodes that still need their copy, served by one goroutine.
type lane struct {
	mu         sync.Mutex
	nodes      []ring.Node
	isFinished bool // the lane's goroutine has found it empty and stopped
}

// pop removes the first node. It also returns the queued nodes of the same zone, to which that node
// can relay the copy.
func (l *lane) pop() (first ring.Node, others []ring.Node, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.nodes) == 0 {
		l.isFinished = true
		return ring.Node{}, nil, false
	}
	first, l.nodes = l.nodes[0], l.nodes[1:]
	for _, n := range l.nodes {
		if n.Zone == first.Zone && len(others) < maxRelayTargets {
			others = append(others, n)
		}
	}
	return first, others, true
}

// push appends a node to the lane.
func (l *lane) push(n ring.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = append(slices.Clone(l.nodes), n)
}

// removeNodes removes the nodes with the given IDs, and returns how many it removed.
func (l *lane) removeNodes(ids []string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := len(l.nodes)
	l.nodes = slices.DeleteFunc(slices.Clone(l.nodes), func(n ring.Node) bool { return slices.Contains(ids, n.ID) })
	return before - len(l.nodes)
}

// runLane sends the blob to each node of a lane in turn, skipping those to which an earlier node
// relays it. A node that fails is replaced by the next fallback.
func (p *placement) runLane(ctx context.Context, l *lane) {
	for {
		n, others, ok := l.pop()
		if !ok {
			return
		}
		relayed, err := p.sendToNode(ctx, n, others, func() { p.splitSlowLane(ctx, l) })
		if err == nil {
			p.copiesMade.Add(1 + int64(l.removeNodes(relayed)))
			p.b.stats.update(func(s *Stats) { s.CopiesPlaced++ })
			p.results <- struct{}{}
			continue
		}
		if errors.Is(err, errLinkBusy) {
			p.linkQueueFull.Store(true) // the queue would also refuse the lane's other nodes and the fallbacks
			return
		}
		p.b.stats.update(func(s *Stats) { s.CopiesFailed++ })
		p.b.log.Debug("a copy could not be placed", "node", n.ID, "digest", p.digest, "error", err, "request", oci.RequestID(ctx))
		if n.Zone == p.b.zone {
			p.needsRemoteCopy.Store(true)
		}
		if next, ok := p.nextFallback(); ok && ctx.Err() == nil {
			l.push(next)
		}
	}
}

// sendToNode sends the blob to one node. For a node in another zone, it first waits for a slot on
// the link. It returns the nodes to which the receiver relays the copy.
func (p *placement) sendToNode(ctx context.Context, n ring.Node, relayTo []ring.Node, onSlow func()) (relayed []string, err error) {
	o := copyOffer{cause: p.cause, repo: p.repo, limiter: p.limiter, relayTo: relayTo, onSlow: func() {}}
	if p.limiter == nil {
		o.onSlow = onSlow
	}
	if n.Zone == p.b.zone {
		relayed, _, err = p.b.sendCopy(ctx, n.ID, p.digest, o)
		return relayed, err
	}
	queue, err := p.b.linkQueues.acquire(ctx, n.Zone, &queuedCopy{isAwaited: p.isPushWaitingForRemote, isRepair: p.limiter != nil}, p.b.timeouts.Durable)
	if err != nil {
		return nil, err
	}
	created, begun := false, time.Now()
	defer func() { queue.release(created, time.Since(begun)) }()
	o.isLowPriority = !p.isPushWaitingForRemote()
	relayed, created, err = p.b.sendCopy(ctx, n.ID, p.digest, o)
	return relayed, err
}

// splitSlowLane moves the remaining nodes of a lane, whose current receiver is slow, to a new lane.
// It does so only while a push waits for their copies.
func (p *placement) splitSlowLane(ctx context.Context, l *lane) {
	if !p.isPushWaitingForRemote() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isFinished && len(l.nodes) > 0 {
		p.activeLanes.Add(1)
		p.startLane(ctx, l.nodes, false)
		l.nodes = nil
	}
}

// nextFallback removes and returns the best remaining fallback node.
func (p *placement) nextFallback() (ring.Node, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.fallbacks) == 0 {
		return ring.Node{}, false
	}
	n := p.fallbacks[0]
	p.fallbacks = p.fallbacks[1:]
	return n, true
}

// copyOffer holds the options for sending a copy to another node.
type copyOffer struct {
	cause         Cause         // cause under which cross-zone bytes are counted
	repo          string        // repository of the push, if known
	limiter       *rate.Limiter // nil means unthrottled
	relayTo       []ring.Node   // nodes in the receiver's zone to which it should relay the copy
	onSlow        func()        // called periodically while the receiver is slow
	isLowPriority bool          // no push waits for the copy
	offersDelta   bool          // the receiver may pull a delta instead
}

// errConnectionBroke means that the connection closed while a copy was being sent. The receiver may
// have answered early, as it does when it gets the rest from elsewhere, and the response was lost.
// So the offer is repeated once.
var errConnectionBroke = errors.New("the connection broke")

// sendCopy offers this node's copy of d to another node. created is true if the node stored the
// copy, and false if it already had one. relayed lists the nodes to which it relays the copy. If the
// node is downloading the blob from elsewhere, sendCopy polls until that download ends or stalls.
func (b *Blobs) sendCopy(ctx context.Context, node string, d digest.Digest, offer copyOffer) (relayed []string, created bool, err error) {
	progress, deadline, retried := int64(-1), time.Time{}, false
	for {
		resp, err := b.offerCopyOnce(ctx, node, d, offer)
		if errors.Is(err, errConnectionBroke) && !retried {
			retried = true
			continue
		}
		if err != nil {
			return nil, false, err
		}
		if resp.StatusCode != http.StatusAccepted {
			return splitIDs(resp.Header.Get(relayHeader)), resp.StatusCode == http.StatusCreated, nil
		}
		at, _ := strconv.ParseInt(resp.Header.Get(progressHeader), 10, 64) // a missing header counts as no progress
		if at > progress {
			progress, deadline = at, time.Now().Add(b.timeouts.Durable)
		}
		if time.Now().After(deadline) {
			return nil, false, fmt.Errorf("wait for a download there: %w", errNoAnswer)
		}
		select {
		case <-ctx.Done():
			return nil, false, context.Cause(ctx)
		case <-time.After(b.timeouts.Pause):
		}
	}
}

// offerCopyOnce offers d to node, and returns the successful response, whose body is closed. It
// first sends a PUT without a body, which is enough if the node has the blob: a server that answers
// without reading a body closes the connection. An older node takes the empty PUT for a blob with a
// wrong digest. Then, or if the node lacks the blob, a second PUT carries the bytes.
func (b *Blobs) offerCopyOnce(ctx context.Context, node string, d digest.Digest, offer copyOffer) (*http.Response, error) {
	f, size, err := b.local.Open(ctx, d)
	if err != nil {
		return nil, fmt.Errorf("open the copy to send: %w", err)
	}
	defer f.Close()
	offer.offersDelta = b.scratch != nil && size >= minDeltaBlobSize
	resp, err := b.putCopy(ctx, node, d, offer, nil, 0)
	if size == 0 || !errors.Is(err, oci.ErrBlobUnknown) && !errors.Is(err, oci.ErrDigestInvalid) {
		return resp, err
	}
	return b.putCopy(ctx, node, d, offer, f, size)
}

// putCopy sends one PUT with size bytes from r, which is nil for an empty offer. It returns the
// successful response, whose body is closed.
func (b *Blobs) putCopy(ctx context.Context, node string, d digest.Digest, offer copyOffer, r io.Reader, size int64) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req, err := b.newOfferRequest(ctx, node, d, offer)
	if err != nil {
		return nil, err
	}
	if offer.limiter != nil && size > 0 {
		// Concurrent repair copies of one blob share the flag. The first to finish removes it from
		// the map, after which the others cannot be unthrottled.
		clientWaiting, _ := b.repairSends.LoadOrStore(d, new(atomic.Bool))
		defer b.repairSends.CompareAndDelete(d, clientWaiting)
		r = throttledReader{ctx, r, offer.limiter, clientWaiting.(*atomic.Bool)}
	}
	body := newOutgoingBody(r, sendTimeouts{
		stall: b.timeouts.Stall, answer: b.timeouts.Durable,
		isPeerDown: func() bool { return b.members.Down(node) }, onSlow: offer.onSlow,
	}, cancel)
	body.counter = b.setCauseHeader(req.Header, node, offer.cause)
	idle := time.AfterFunc(slowReceiverDelay, func() {
		if !body.hasStarted() {
			offer.onSlow()
		}
	})
	defer func() {
		idle.Stop()
		sent, _ := body.finish()
		b.stats.update(func(s *Stats) { s.BytesToPeers += sent })
	}()
	resp, err := b.doWithBody(req, body, size, size > tinyBlobSize)
	if err != nil && body.hasStarted() && ctx.Err() == nil {
		return nil, fmt.Errorf("%w: %w", errConnectionBroke, err)
	}
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		b.stats.update(func(s *Stats) { s.CopiesHeld++ })
		return resp, nil
	case http.StatusCreated, http.StatusAccepted:
		return resp, nil
	}
	return nil, decodePeerError(resp)
}

// newOfferRequest returns the PUT request for an offer, without a body.
func (b *Blobs) newOfferRequest(ctx context.Context, node string, d digest.Digest, offer copyOffer) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, "https://"+node+"/blobs/"+d.String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set(senderHeader, b.id)
	if len(offer.relayTo) > 0 {
		req.Header.Set(relayHeader, joinIDs(offer.relayTo))
	}
	if offer.limiter != nil {
		req.Header.Set(repairHeader, string(offer.cause))
	}
	if offer.isLowPriority {
		req.Header.Set(lowPriorityHeader, "1")
	}
	if offer.offersDelta {
		req.Header.Set(deltaOfferHeader, strconv.Quote(offer.repo))
	}
	return req, nil
}

func joinIDs(nodes []ring.Node) string {
	ids := make([]string, len(nodes))
	for i, n := range nodes {
		ids[i] = n.ID
	}
	return strings.Join(ids, ",")
}

func splitIDs(s string) []string {
	if s == "" {
		return nil
	}
	return strings.SplitN(s, ",", maxRelayTargets+1)
}
