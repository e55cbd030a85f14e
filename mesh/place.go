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
	// relayHeader is the header of a PUT that names further nodes of the receiver's
	// zone, which it is to send its copy to; and of the answer, which names those
	// that it sees to.
	relayHeader = "Flotilla-Pass-On"
	// maxRelayTargets bounds the nodes that one PUT may name.
	maxRelayTargets = 64
	// slowReceiverDelay is how long the first node of another zone may take no bytes
	// until the others there are not kept waiting for it: longer than a handshake
	// and its answer that the blob is under way there.
	slowReceiverDelay = 3 * runningDownloadWait
)

// placement is one blob on its way from this disk, where it is durable, to the
// nodes that should hold it. Each lane of it is a goroutine.
type placement struct {
	b                *Blobs
	digest           digest.Digest
	cause            Cause         // should bytes cross to another zone
	repo             string        // where it is being pushed, if that is known
	limiter          *rate.Limiter // nil: as fast as it goes
	wanted           int           // copies at other nodes
	lanes            [][]ring.Node // the nodes that should have them
	results          chan struct{} // one for each copy made from here; closed at the end
	activeLanes      atomic.Int64  // lanes
	activeLocalLanes atomic.Int64  // of these, those that begin in this zone: they hold a token of Blobs.placing
	copiesMade       atomic.Int64  // copies, those that others see to included
	pushWaiting      atomic.Bool   // a push waits for copies
	needsRemoteCopy  atomic.Bool   // this zone alone has too few of them for it
	linkQueueFull    atomic.Bool   // a link had no room for a copy, which is left to a repair

	mu        sync.Mutex
	fallbacks []ring.Node // candidates left, best first
}

// isPushWaitingForRemote reports whether a push waits for the copies that go to other zones.
func (p *placement) isPushWaitingForRemote() bool {
	return p.pushWaiting.Load() && p.needsRemoteCopy.Load()
}

// newPlacement returns what is to be done so that copies of d come to the nodes
// of to, with next in place of those that fail. A node of this zone has a lane
// of its own. Over a link to another one goes one copy, to the first node that
// takes it, which passes it on to the others.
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

// useOneLanePerNode gives each node a lane of its own.
func (p *placement) useOneLanePerNode() {
	var lanes [][]ring.Node
	for _, lane := range p.lanes {
		for i := range lane {
			lanes = append(lanes, lane[i:i+1:i+1])
		}
	}
	p.lanes = lanes
}

// replicate offers the blob d to its first live ranks at once and returns when
// enough copies are durable for a push to be acknowledged, this node's own
// among them: any durable copy counts, since none is dropped before the owners
// confirm theirs. That of a node which is to leave does not: it may have found
// all handed over before the push, and be gone after it. The rest is done in the
// background. A failed candidate is replaced by the next rank.
//
// So a push waits for another zone only where its own has too few nodes for it.
// The copy for that zone takes its turn on the link, see links.
func (b *Blobs) replicate(ctx context.Context, d digest.Digest, repo string) error {
	defer b.recentPushes.add(d) // its name comes next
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

// startAndWait starts the lanes and returns once enough copies are durable, where there
// are some already.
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

// countLocalLanes returns how many lanes begin in this zone.
func (p *placement) countLocalLanes() (n int) {
	for _, nodes := range p.lanes {
		if nodes[0].Zone == p.b.zone {
			n++
		}
	}
	return n
}

// start begins sending. It takes over a token of Blobs.placing, if a lane begins
// in this zone: what goes to others waits for their links, and keeps no push here
// waiting.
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

// startLane begins one lane, which is counted already; near says in which numbers.
func (p *placement) startLane(ctx context.Context, nodes []ring.Node, isLocal bool) {
	send := func(ctx context.Context) {
		p.runLane(ctx, &lane{nodes: nodes})
		p.finishLane(ctx, isLocal)
	}
	if !p.b.tasks.start(ctx, send) {
		p.finishLane(ctx, isLocal)
	}
}

// finishLane is called at the end of each lane; the last call ends the placement.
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
	if !p.linkQueueFull.Load() { // else links told of it
		p.b.log.Warn("blob is under-replicated", "digest", p.digest,
			"placed", made, "wanted", p.wanted, "request", oci.RequestID(ctx))
	}
}

// lane is the nodes that still lack their copy.
type lane struct {
	mu         sync.Mutex
	nodes      []ring.Node
	isFinished bool // no node sends in it any more
}

// pop takes the first node off, and returns the others of its zone too: it may
// pass the copy on to them.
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

// push adds a node behind the others.
func (l *lane) push(n ring.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = append(slices.Clone(l.nodes), n)
}

// removeNodes takes the nodes with these ids off, and returns how many they were.
func (l *lane) removeNodes(ids []string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := len(l.nodes)
	l.nodes = slices.DeleteFunc(slices.Clone(l.nodes), func(n ring.Node) bool { return slices.Contains(ids, n.ID) })
	return before - len(l.nodes)
}

// runLane makes the copies of one lane: it sends the blob to the first node, and on
// to whom that one does not see to. A node that fails is replaced by the next
// rank.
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
			p.linkQueueFull.Store(true) // as the others there and the next ranks would be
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

// sendToNode sends the blob to one node, as soon as the link to its zone has room.
func (p *placement) sendToNode(ctx context.Context, n ring.Node, relayTo []ring.Node, onSlow func()) (relayed []string, err error) {
	o := copyOffer{cause: p.cause, repo: p.repo, limiter: p.limiter, relayTo: relayTo, onSlow: func() {}}
	if p.limiter == nil {
		o.onSlow = onSlow
	}
	if n.Zone == p.b.zone {
		relayed, _, err = p.b.sendCopy(ctx, n.ID, p.digest, o)
		return relayed, err
	}
	k, err := p.b.linkQueues.acquire(ctx, n.Zone, &queuedCopy{isAwaited: p.isPushWaitingForRemote, isRepair: p.limiter != nil}, p.b.timeouts.Durable)
	if err != nil {
		return nil, err
	}
	made, begun := false, time.Now()
	defer func() { k.release(made, time.Since(begun)) }()
	o.isLowPriority = !p.isPushWaitingForRemote()
	relayed, made, err = p.b.sendCopy(ctx, n.ID, p.digest, o)
	return relayed, err
}

// splitSlowLane sends to the others of a lane without waiting for its first node any
// longer, where a push may wait for their copies.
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

// nextFallback returns the best candidate left.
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

// copyOffer is what goes with a copy that is sent.
type copyOffer struct {
	cause         Cause         // should its bytes cross to another zone
	repo          string        // where the blob is being pushed, if that is known
	limiter       *rate.Limiter // nil: as fast as it goes
	relayTo       []ring.Node   // of the receiver's zone, whom it is to pass the copy on to
	onSlow        func()        // called now and then where the receiver takes its time
	isLowPriority bool          // no push waits for the copy
	offersDelta   bool          // a delta may do
}

// errConnectionBroke says that a connection ended under a copy. The receiver may have
// answered before it had all, as it does where the rest comes from elsewhere, and
// the answer got lost: it is asked once more.
var errConnectionBroke = errors.New("the connection broke")

// sendCopy offers this node's copy of d to another node, which takes it (made) or says
// that it has it, and returns whom that node passes it on to. As long as the
// blob comes there from elsewhere, send waits for that.
func (b *Blobs) sendCopy(ctx context.Context, node string, d digest.Digest, o copyOffer) (relayed []string, created bool, err error) {
	got, deadline, broke := int64(-1), time.Time{}, false
	for {
		resp, err := b.offerCopyOnce(ctx, node, d, o)
		if errors.Is(err, errConnectionBroke) && !broke {
			broke = true
			continue
		}
		if err != nil {
			return nil, false, err
		}
		if resp.StatusCode != http.StatusAccepted {
			return splitIDs(resp.Header.Get(relayHeader)), resp.StatusCode == http.StatusCreated, nil
		}
		at, _ := strconv.ParseInt(resp.Header.Get(progressHeader), 10, 64) // none: no progress
		if at > got {
			got, deadline = at, time.Now().Add(b.timeouts.Durable)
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

// offerCopyOnce returns the answer to one offer that was not refused; it has no body.
// The offer begins with a request without a body, which settles it where the node
// has the blob: a server that answers without reading a body ends the connection. A
// node of an earlier version takes it for an empty blob of another digest.
func (b *Blobs) offerCopyOnce(ctx context.Context, node string, d digest.Digest, o copyOffer) (*http.Response, error) {
	f, size, err := b.local.Open(ctx, d)
	if err != nil {
		return nil, fmt.Errorf("open the copy to send: %w", err)
	}
	defer f.Close()
	o.offersDelta = b.scratch != nil && size >= minDeltaBlobSize
	resp, err := b.putCopy(ctx, node, d, o, nil, 0)
	if size == 0 || !errors.Is(err, oci.ErrBlobUnknown) && !errors.Is(err, oci.ErrDigestInvalid) {
		return resp, err
	}
	return b.putCopy(ctx, node, d, o, f, size)
}

// putCopy sends the bytes of r, or none, and returns an answer without a body.
func (b *Blobs) putCopy(ctx context.Context, node string, d digest.Digest, o copyOffer, r io.Reader, size int64) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req, err := b.newOfferRequest(ctx, node, d, o)
	if err != nil {
		return nil, err
	}
	if o.limiter != nil && size > 0 {
		// Where copies of one blob go to several nodes, the first to be done takes
		// the flag with it; the others keep to the pace.
		urgent, _ := b.repairSends.LoadOrStore(d, new(atomic.Bool))
		defer b.repairSends.CompareAndDelete(d, urgent)
		r = throttledReader{ctx, r, o.limiter, urgent.(*atomic.Bool)}
	}
	body := newOutgoingBody(r, sendTimeouts{
		stall: b.timeouts.Stall, answer: b.timeouts.Durable,
		isPeerDown: func() bool { return b.members.Down(node) }, onSlow: o.onSlow,
	}, cancel)
	body.counter = b.setCauseHeader(req.Header, node, o.cause)
	idle := time.AfterFunc(slowReceiverDelay, func() {
		if !body.hasStarted() {
			o.onSlow()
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

// newOfferRequest returns the request for an offer, but for its body.
func (b *Blobs) newOfferRequest(ctx context.Context, node string, d digest.Digest, o copyOffer) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, "https://"+node+"/blobs/"+d.String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set(senderHeader, b.id)
	if len(o.relayTo) > 0 {
		req.Header.Set(relayHeader, joinIDs(o.relayTo))
	}
	if o.limiter != nil {
		req.Header.Set(repairHeader, string(o.cause))
	}
	if o.isLowPriority {
		req.Header.Set(lowPriorityHeader, "1")
	}
	if o.offersDelta {
		req.Header.Set(deltaOfferHeader, strconv.Quote(o.repo))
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
