package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// relayHeader on a PUT lists other nodes in the receiver's zone to which the receiver should
	// relay the copy. In the response it lists the nodes that the receiver takes responsibility for.
	relayHeader = "Flotilla-Pass-On"
	// maxRelayTargets limits the nodes in one relayHeader.
	maxRelayTargets = 64
	// slowReceiverDelay is how long a node may accept no bytes before a waiting push sends a copy
	// to another one. It is longer than a handshake plus the answer that a download is already
	// running.
	slowReceiverDelay = 3 * download.OfferTimeout
	// slowStartRoundTrips is how long a new connection takes for its share of the first copies of a job.
	slowStartRoundTrips = 3
)

// placement is the replication of one blob from this disk, where it is durable, to the nodes that
// should hold it. A lane is a list of nodes that one goroutine serves in turn.
type placement struct {
	b                *Blobs
	digest           digest.Digest
	size             int64         // of the blob; 0 unless this node has received the push
	cause            Cause         // cause under which cross-zone bytes are counted
	repo             string        // repository of the push, if known
	staged           stagedUpload  // the streams that carried bytes during the upload
	isRepair         bool          // the bytes keep the repair rate
	needsTwoZones    bool          // the push always waits for a link, so round trips matter more than bytes
	wanted           int           // number of copies to make on other nodes
	lanes            [][]ring.Node // the target nodes, grouped by lane
	changed          chan struct{} // signals a change of transfers to the waiting push
	activeLanes      atomic.Int64  // lanes that are still running, and the push while it waits
	activeLocalLanes atomic.Int64  // running lanes that start in this zone; they share one token of Blobs.placementSlots
	copiesMade       atomic.Int64  // wanted copies, including those that receivers promised to relay
	pushWaiting      atomic.Bool   // a push is waiting for copies
	needsRemoteCopy  atomic.Bool   // this zone alone cannot provide enough copies for the push
	spares           *spareCopies  // nil if all copies start at once; set before any lane starts

	mu        sync.Mutex
	transfers map[string]*copyTransfer // by node ID
	fallbacks []ring.Node              // replacements for targets that fail, best first
	busyZones []string                 // zones whose link queue refused a copy, which is left to a later repair
	fullNodes []ring.Node              // receivers that lack room, which a save into the bucket can make
}

// copyState is the progress of a placement's copy for one node.
type copyState uint8

const (
	copyUntried copyState = iota // not started
	copyRelayed                  // another node has promised to relay it, which does not confirm a push
	copySending
	copySlow // being sent, but the receiver does not answer or accepts no bytes
	copyStored
	copyFailed
)

// copyTransfer is a placement's copy for one node.
type copyTransfer struct {
	node     ring.Node
	state    copyState
	isWanted bool         // the copy is still to be counted in copiesMade, or to be replaced by a fallback
	acked    atomic.Int64 // bytes of PUT requests that a receiver in this zone has acknowledged

	// isOverdue makes a push send another copy in this zone. Unlike with copySlow, the push still
	// waits for this copy if only that can provide a second failure domain.
	isOverdue bool
}

// isPushWaitingForRemote reports whether a push is waiting for a copy in another zone.
func (p *placement) isPushWaitingForRemote() bool {
	return p.pushWaiting.Load() && p.needsRemoteCopy.Load()
}

// newPlacement plans the replication of d to targets, with fallbacks replacing those that fail. Each
// target in this zone gets its own lane. The targets in another zone share a lane: one copy crosses
// the link, and the first node that accepts it relays it to the others. Each of entries, such as a node with a
// staged copy, heads such a lane in any zone, even if it is no target.
func (b *Blobs) newPlacement(d digest.Digest, targets, fallbacks []ring.Node, entries ...ring.Node) *placement {
	p := &placement{b: b, digest: d, cause: CausePush, wanted: len(targets), fallbacks: fallbacks}
	p.changed = make(chan struct{}, 1)
	p.transfers = map[string]*copyTransfer{}
	laneByZone := map[string]int{}
	others := slices.DeleteFunc(slices.Clone(targets), func(n ring.Node) bool { return peers.ContainsNode(entries, n.ID) })
	for _, n := range slices.Concat(entries, others) {
		p.transferTo(n).isWanted = peers.ContainsNode(targets, n.ID)
		if i, begun := laneByZone[n.Zone]; begun {
			p.lanes[i] = append(p.lanes[i], n)
			continue
		}
		if n.Zone != b.self.Zone || peers.ContainsNode(entries, n.ID) {
			laneByZone[n.Zone] = len(p.lanes)
		}
		p.lanes = append(p.lanes, []ring.Node{n})
		p.markSending(n)
	}
	return p
}

// transferTo returns the transfer to n, and creates it on first use. The caller holds p.mu.
func (p *placement) transferTo(n ring.Node) *copyTransfer {
	if p.transfers[n.ID] == nil {
		p.transfers[n.ID] = &copyTransfer{node: n}
	}
	return p.transfers[n.ID]
}

// isUntried reports whether this node could still send its own copy to n. The caller holds p.mu.
func (p *placement) isUntried(n ring.Node) bool {
	t := p.transfers[n.ID]
	return (t == nil || t.state <= copyRelayed) && !slices.Contains(p.busyZones, n.Zone)
}

// markSending claims n for one lane, and returns the transfer's new state. The state is copySlow if n has
// recently failed to answer, so that a push does not rely on it. The caller holds p.mu.
func (p *placement) markSending(n ring.Node) copyState {
	t := p.transferTo(n)
	t.state = copySending
	if p.b.peers.IsUnresponsive(n.ID) {
		t.state = copySlow
	}
	return t.state
}

// markSlow tells the waiting push not to count on the transfer to n.
func (p *placement) markSlow(n ring.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.transferTo(n); t.state == copySending {
		t.state = copySlow
		backoff.Wake(p.changed)
	}
}

// bypassSlowNode starts a lane for those of the nodes behind a slow one that are still untried.
func (p *placement) bypassSlowNode(ctx context.Context, behind []ring.Node, reason string) {
	p.mu.Lock()
	lane := slices.DeleteFunc(slices.Clone(behind), func(n ring.Node) bool { return p.transferTo(n).state != copyUntried })
	if len(lane) == 0 {
		p.mu.Unlock()
		return
	}
	p.markSending(lane[0])
	p.activeLanes.Add(1) // the slow node's lane is still active, because it has untried nodes
	p.mu.Unlock()
	p.logFurtherCopy(ctx, lane[0], reason)
	p.startLane(ctx, lane, false)
}

// logFurtherCopy records why the blob leaves this node once more than planned.
func (p *placement) logFurtherCopy(ctx context.Context, n ring.Node, reason string) {
	p.b.self.Log.Debug("a further copy is sent", "node", n.ID, "digest", p.digest, "reason", reason, "request", oci.RequestID(ctx))
}

// receivers returns the nodes to which a copy is being sent. The caller holds p.mu.
func (p *placement) receivers() (nodes []ring.Node) {
	for _, t := range p.transfers {
		if t.state == copySending || t.state == copySlow {
			nodes = append(nodes, t.node)
		}
	}
	return nodes
}

// countLocalLanes returns how many lanes start in this zone.
func (p *placement) countLocalLanes() (n int) {
	for _, nodes := range p.lanes {
		if nodes[0].Zone == p.b.self.Zone {
			n++
		}
	}
	return n
}

// start starts all lanes. If any lane starts in this zone, the caller must hold a token of
// Blobs.placementSlots, which the placement releases. Lanes to other zones hold no token, so that a
// slow link does not block pushes.
func (p *placement) start(ctx context.Context) {
	p.activeLocalLanes.Store(int64(p.countLocalLanes()))
	p.activeLanes.Add(int64(len(p.lanes)))
	for _, nodes := range p.lanes {
		p.startLane(ctx, nodes, nodes[0].Zone == p.b.self.Zone)
	}
}

// startLane runs one lane in the background. The caller has already counted it in activeLanes and,
// if isLocal, in activeLocalLanes.
func (p *placement) startLane(ctx context.Context, nodes []ring.Node, isLocal bool) {
	send := func(ctx context.Context) {
		p.runLane(ctx, nodes)
		p.finishLane(ctx, isLocal)
	}
	if !p.b.self.Tasks.Start(ctx, send) {
		p.advanceLane(nodes[:1], nil, context.Canceled, false)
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
	made := p.copiesMade.Load()
	if made == int64(p.wanted) {
		return
	}
	p.b.Wake()
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.busyZones) == 0 && len(p.fullNodes) == 0 { // the link queue has logged its refusal, and disks often fill before a save
		p.b.self.Log.Warn("blob is under-replicated", "digest", p.digest,
			"placed", made, "wanted", p.wanted, "request", oci.RequestID(ctx))
	}
}

// runLane sends the blob to each node of a lane in turn, skipping those to which an earlier node
// relays it. A node that fails is replaced by the next fallback. The first node is already marked as
// being sent to.
func (p *placement) runLane(ctx context.Context, lane []ring.Node) {
	for len(lane) > 0 {
		n := lane[0]
		relayed, err := p.sendToNode(ctx, n, p.relayTargets(lane))
		switch {
		case err == nil:
			p.b.silentZones.Remove(n.Zone)
			p.b.self.Stats.Update(func(s *Stats) { s.CopiesPlaced++ })
		case !errors.Is(err, linkqueue.ErrBusy):
			p.b.self.Stats.Update(func(s *Stats) { s.CopiesFailed++ })
			p.b.self.Log.Debug("a copy could not be placed", "node", n.ID, "digest", p.digest, "error", err, "request", oci.RequestID(ctx))
		}
		lane = p.advanceLane(lane, relayed, err, ctx.Err() == nil)
	}
}

// relayTargets returns the nodes of a lane to which its first node can relay the copy.
func (p *placement) relayTargets(lane []ring.Node) (nodes []ring.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, n := range lane[1:] {
		if n.Zone == lane[0].Zone && p.isUntried(n) && len(nodes) < maxRelayTargets {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// advanceLane records the result of the transfer to the lane's first node, and returns the rest of
// the lane. It claims the next node in the same step, so that a waiting push does not replace a
// failed node a second time.
func (p *placement) advanceLane(lane []ring.Node, relayed []string, err error, mayReplace bool) []ring.Node {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer backoff.Wake(p.changed)
	count := func(t *copyTransfer, state copyState) {
		if t.isWanted {
			p.copiesMade.Add(1)
		}
		t.state = state
		t.isWanted = false
	}
	first := p.transferTo(lane[0])
	rest := slices.Clone(lane[1:])
	first.state = copyFailed
	if oci.IsOutOfRoom(err) && p.b.bucket.ServesZone(first.node.Zone) {
		p.fullNodes = append(p.fullNodes, first.node)
	}
	switch {
	case err == nil:
		count(first, copyStored)
	case errors.Is(err, linkqueue.ErrBusy):
		p.busyZones = append(p.busyZones, first.node.Zone)
		return nil // the queue would also refuse the lane's other nodes and the fallbacks
	case first.isWanted && mayReplace:
		if n, ok := p.takeFallback(); ok {
			rest = append(rest, n)
			p.transferTo(n).isWanted = true
		}
	}
	rest = slices.DeleteFunc(rest, func(n ring.Node) bool {
		t := p.transferTo(n)
		if t.state == copyUntried && slices.Contains(relayed, n.ID) {
			count(t, copyRelayed)
		}
		return t.state != copyUntried
	})
	if len(rest) > 0 {
		p.markSending(rest[0])
	}
	return rest
}

// takeFallback removes and returns the fallback that has become a home because targets have failed. If that home is
// not among the fallbacks, the best of them keeps a copy until a repair. The caller holds p.mu.
func (p *placement) takeFallback() (n ring.Node, ok bool) {
	homes := p.b.self.Members.Ring().Place(p.digest, func(n ring.Node) ring.CopyState {
		if t := p.transfers[n.ID]; t != nil && t.state == copyFailed {
			return ring.CopyRefused
		}
		return refuseIfDown(n)
	}).Homes
	p.fallbacks = slices.DeleteFunc(p.fallbacks, func(n ring.Node) bool { return !p.isUntried(n) })
	if len(p.fallbacks) == 0 {
		return n, false
	}
	i := max(0, slices.IndexFunc(p.fallbacks, func(n ring.Node) bool { return peers.ContainsNode(homes, n.ID) }))
	n = p.fallbacks[i]
	p.fallbacks = slices.Delete(p.fallbacks, i, i+1)
	return n, true
}

// sendToNode sends the blob to one node. For a node in another zone, it first waits for a slot on
// the link, unless the bytes are staged there. It returns the nodes to which the receiver relays the copy.
func (p *placement) sendToNode(ctx context.Context, n ring.Node, relayTo []ring.Node) (relayed []string, err error) {
	o := copyOffer{cause: p.cause, repo: p.repo, isRepair: p.isRepair, relayTo: relayTo}
	p.mu.Lock()
	o.ackCounter = &p.transferTo(n).acked
	p.mu.Unlock()
	o.onSlow = func() {
		if n.Zone == p.b.self.Zone {
			p.bypassSlowNode(ctx, relayTo, "the first receiver accepts no bytes") // first, or a waiting push would start a further copy
		}
		p.markSlow(n)
	}
	// A stream that delivers bytes is not cut, because those in flight would be sent twice.
	switch s := p.staged.streamTo(n.ID); {
	case s == nil:
	case n.Zone == p.b.self.Zone:
		if s.entryNode() == n.ID && !s.waitWhileAcked(ctx) {
			o.onSlow()
		}
		o.stagedID = s.chain.id
	case s.waitForDelivery(ctx):
		o.stagedID = s.chain.id
	}
	if n.Zone == p.b.self.Zone || o.stagedID != "" {
		relayed, _, err = p.b.sendCopy(ctx, n.ID, p.digest, o)
		return relayed, err
	}

	isAwaited, finish := p.scheduleCopy(ctx, n.Zone)
	defer finish()

	waiter := &linkqueue.Copy{IsAwaited: isAwaited, IsRepair: p.isRepair, Size: p.size}
	waiter.SharesConnection = p.sharesConnection(ctx, n)
	queue, err := p.b.linkQueues.Acquire(ctx, n.Zone, waiter, p.b.self.Timeouts.Durable)
	if err != nil {
		return nil, err
	}

	// A copy waits behind others while their connection is in slow start. That says nothing about the link's speed.
	var slowStart time.Duration
	if waiter.SharesConnection {
		slowStart = slowStartRoundTrips * p.b.links.FindRoundTrip(n.Zone)
		var release func()
		ctx, release = p.b.peers.ChooseConnection(ctx, n.ID, p.size)
		defer release()
	}

	created := false
	ctx, elapsed := startClockAtConnection(ctx)
	defer func() { queue.Release(waiter, created, elapsed()-slowStart) }()
	o.isLowPriority = !isAwaited()
	o.savesRoundTrips = p.needsTwoZones && !o.isLowPriority
	relayed, created, err = p.b.sendCopy(ctx, n.ID, p.digest, o)
	if created {
		p.b.lastRemoteCopy.Store(new(time.Now()))
	}
	return relayed, err
}

// startClockAtConnection returns a context for requests, and a function that tells how long ago the first of them got its
// connection. On a long link, the round trips of a handshake would make each first copy look slow.
func startClockAtConnection(ctx context.Context) (_ context.Context, elapsed func() time.Duration) {
	began := time.Now()
	var connectDelay atomic.Int64 // in nanoseconds
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) {
		connectDelay.CompareAndSwap(0, max(int64(time.Since(began)), 1))
	}}

	elapsed = func() time.Duration { return time.Since(began) - time.Duration(connectDelay.Load()) }
	return httptrace.WithClientTrace(ctx, trace), elapsed
}

// copyOffer holds the options for sending a copy to another node.
type copyOffer struct {
	cause         Cause         // cause under which cross-zone bytes are counted
	repo          string        // repository of the push, if known
	isRepair      bool          // the bytes keep the repair rate
	relayTo       []ring.Node   // nodes in the receiver's zone to which it should relay the copy
	onSlow        func()        // called periodically while the receiver is slow
	ackCounter    *atomic.Int64 // counts the bytes that the receiver acknowledges
	isLowPriority bool          // no push waits for the copy
	stagedID      string        // the receiver may have a staged copy with this ID
	blobSize      int64         // tells the receiver of an empty offer how long a search in its zone is worthwhile
	offersDelta   bool          // the receiver may pull a delta instead

	// savesRoundTrips sends a tiny blob without an empty offer first, and any blob without waiting
	// for "100 Continue".
	savesRoundTrips bool
}

// errConnectionBroke means that the connection closed while a copy was being sent. The receiver may
// have answered early, as it does when it gets the rest from elsewhere, and the response was lost.
// So the offer is repeated once.
var errConnectionBroke = errors.New("the connection broke")

// sendCopy offers this node's copy of d to another node. created is true if the node stored the
// copy, and false if it already had one. relayed lists the nodes to which it relays the copy. If the
// node is downloading the blob from elsewhere, sendCopy polls until that download ends or stalls.
func (b *Blobs) sendCopy(ctx context.Context, node string, d digest.Digest, offer copyOffer) (relayed []string, created bool, err error) {
	progress := int64(-1)
	deadline := time.Time{}
	retried := false
	hasEncoderAdvanced := b.deltas.WatchEncoding(d)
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
			progress, deadline = at, time.Now().Add(b.self.Timeouts.Durable)
		}
		if hasEncoderAdvanced() { // the node waits for this one's queue
			deadline = time.Now().Add(b.self.Timeouts.Durable)
		}
		if time.Now().After(deadline) {
			return nil, false, fmt.Errorf("wait for a download there: %w", peers.ErrNoAnswer)
		}
		select {
		case <-ctx.Done():
			return nil, false, context.Cause(ctx)
		case <-time.After(b.self.Timeouts.Pause):
		}
	}
}

// offerCopyOnce offers d to node, and returns the successful response, whose body is closed. It
// first sends a PUT without a body, which is enough if the node has the blob: a server that answers
// without reading a body closes the connection. If the node lacks the blob, a second PUT carries the bytes.
func (b *Blobs) offerCopyOnce(ctx context.Context, node string, d digest.Digest, offer copyOffer) (resp *http.Response, err error) {
	f, size, err := b.local.Open(ctx, d)
	if err != nil {
		return nil, fmt.Errorf("open the copy to send: %w", err)
	}
	defer func() {
		if err == nil {
			b.local.MarkVerified(f)
		}
		_ = f.Close()
	}()
	if offer.stagedID != "" {
		if resp, err := b.completeStagedCopy(ctx, node, d, offer, f, size); err != errNothingStaged {
			return resp, err
		}
		offer.stagedID = ""
		return b.offerCopyOnce(ctx, node, d, offer)
	}
	offer.blobSize = size
	offer.offersDelta = b.deltas.CanSend() && size >= download.MinDeltaSize(b.alwaysDeltas)
	if offer.savesRoundTrips && size <= download.TinyBlobSize && !offer.offersDelta {
		return b.putCopy(ctx, node, d, offer, f, size)
	}
	resp, err = b.putCopy(ctx, node, d, offer, nil, 0)
	if size == 0 || !errors.Is(err, oci.ErrBlobUnknown) {
		return resp, err
	}
	return b.putCopy(ctx, node, d, offer, f, size)
}

// putCopy sends one PUT with size bytes from r, which is nil for an empty offer. It returns the
// successful response, whose body is closed.
func (b *Blobs) putCopy(
	ctx context.Context, node string, d digest.Digest, offer copyOffer, r io.Reader, size int64,
) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req, err := b.newOfferRequest(ctx, node, d, offer)
	if err != nil {
		return nil, err
	}
	if offer.isRepair && size > 0 {
		throttled, release := b.downloads.ThrottleCopy(ctx, d, r)
		defer release()
		r = throttled
	}
	body := peers.NewOutgoingBody(r, peers.SendTimeouts{
		Stall: b.self.Timeouts.Stall, Answer: b.self.Timeouts.Durable,
		IsPeerDown: func() bool { return b.self.Members.Down(node) }, OnSlow: offer.onSlow,
	}, cancel)
	body.Counter = b.links.SetCauseHeader(req.Header, node, offer.cause)
	body.AckCounter = offer.ackCounter
	idle := time.AfterFunc(slowReceiverDelay, func() {
		if !body.HasStarted() {
			offer.onSlow()
		}
	})
	defer func() {
		idle.Stop()
		sent, _ := body.Finish()
		b.self.Stats.Update(func(s *Stats) { s.BytesToPeers += sent })
	}()
	resp, err := b.peers.DoWithBody(req, body, size, size > download.TinyBlobSize && !offer.savesRoundTrips)
	if err != nil && body.HasStarted() && ctx.Err() == nil {
		return nil, fmt.Errorf("%w: %w", errConnectionBroke, err)
	}
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		b.self.Stats.Update(func(s *Stats) { s.CopiesHeld++ })
		return resp, nil
	case http.StatusCreated, http.StatusAccepted:
		return resp, nil
	}
	return nil, peers.DecodeError(resp)
}

// newOfferRequest returns the PUT request for an offer, without a body.
func (b *Blobs) newOfferRequest(ctx context.Context, node string, d digest.Digest, offer copyOffer) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, "https://"+node+"/blobs/"+d.String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set(peers.SenderHeader, b.self.ID)
	if len(offer.relayTo) > 0 {
		req.Header.Set(relayHeader, joinIDs(offer.relayTo))
	}
	if offer.isRepair {
		req.Header.Set(peers.RepairHeader, string(offer.cause))
	}
	if offer.stagedID != "" {
		req.Header.Set(stagedHeader, offer.stagedID)
	}
	if offer.isLowPriority {
		req.Header.Set(link.LowPriorityHeader, "1")
	}
	if _, isRemote := b.self.RemoteZoneOf(node); isRemote && offer.blobSize > 0 {
		req.Header.Set(oci.SizeHeader, strconv.FormatInt(offer.blobSize, 10))
	}
	if offer.offersDelta {
		req.Header.Set(peers.DeltaOfferHeader, strconv.Quote(offer.repo))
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
