package download

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// maxNeighbourAttempts is how many neighbours from the zone head a node tries before it looks for a
// source by itself.
const maxNeighbourAttempts = 4

// inflowSeconds is the time over which a node measures line.Step.Inflow. It outlasts the stalls of TCP on a full link.
const inflowSeconds = 3

// smallBlobSize is the size up to which a node does not report a finished download to the zone head,
// which saves one request per blob. The head still assigns the node to those that start just after
// it.
const smallBlobSize = 1 << 20

// chainRegistry holds this node's chain state: its running downloads, which other nodes can follow,
// and the ledger of the chains for which it is the zone head.
type chainRegistry struct {
	ledger *line.Ledger
	relays atomic.Int64 // the streams that this node is sending to nodes behind it in chains

	mu        sync.Mutex
	downloads map[digest.Digest]*download // running downloads
	added     chan struct{}               // closed and replaced whenever a download is added
}

func newChainRegistry(self string) chainRegistry {
	return chainRegistry{ledger: line.New(self, time.Now()), downloads: map[digest.Digest]*download{}, added: make(chan struct{})}
}

// lookup returns the running download of d, or nil.
func (r *chainRegistry) lookup(d digest.Digest) *download {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.downloads[d]
}

// waitForDownload waits until a download of d is running, and returns it. It returns nil when ctx
// ends.
func (r *chainRegistry) waitForDownload(ctx context.Context, d digest.Digest) *download {
	for {
		r.mu.Lock()
		dl, begun := r.downloads[d], r.added
		r.mu.Unlock()
		if dl != nil {
			return dl
		}
		select {
		case <-begun:
		case <-ctx.Done():
			return nil
		}
	}
}

// chainPosition is a download's position in its zone's chain.
type chainPosition struct {
	offset       atomic.Int64              // bytes of the blob received so far
	lastDelivery atomic.Pointer[time.Time] // when a stream that has since ended last returned bytes

	mu              sync.Mutex
	requestID       string // ID of the client request that started the download, for logs
	place           int64
	placeKnown      chan struct{} // closed once place is assigned, or known to remain 0
	neighbour       string        // the node in this zone that the download reads from; "" outside the chain
	failedNeighbour string        // the neighbour that failed, until the head has been told
	neighbourBehind bool          // failedNeighbour is alive, but does not have the next byte yet
	nextNeighbour   string        // the neighbour that the head wants the download to switch to
	stream          *sourceStream // the stream being read, or nil
	source          string        // the node that sends the current stream, or sent the last one
	lastToldToStay  time.Time     // when the head last said to keep waiting for a silent neighbour
	lastReport      time.Time
	reportDelay     time.Duration // see line.Turn.Delay
	isReporting     bool
	revision        int64                   // of the plan that has chosen it, see plan.Plan.Revision
	cancelRequest   context.CancelCauseFunc // set while a request to a planned source waits for its answer
	referral        referral                // the search for a better source in another zone
}

// localZoneHead returns the node that assigns neighbours in this zone's chain for d.
func (svc *Service) localZoneHead(d digest.Digest) string {
	return cmp.Or(svc.zoneHead(svc.self.Zone, d), svc.self.ID)
}

// zoneHead returns the first live, responsive node among a zone's head candidates for d, or "" if
// there is none.
func (svc *Service) zoneHead(zone string, d digest.Digest) string {
	for _, n := range svc.self.Members.Ring().Head(d, zone) {
		if n.ID == svc.self.ID || (!n.Down && !svc.peers.IsUnresponsive(n.ID)) {
			return n.ID
		}
	}
	return ""
}

// localProgress returns a progress report for the zone head's ledger that says how much of d this node has.
func (svc *Service) localProgress(d digest.Digest) line.Step {
	s := line.Step{Node: svc.self.ID, Inflow: svc.inbound.all.RateOver(inflowSeconds, time.Now())}
	if svc.local.Has(d) {
		s.Done = true
		return s
	}
	if dl := svc.chains.lookup(d); dl != nil {
		s.At = dl.position.offset.Load()
		dl.position.mu.Lock()
		s.Place, s.From, s.Idle = dl.position.place, dl.position.neighbour, dl.position.stream.isIdleButAlive()
		dl.position.mu.Unlock()
	}
	return s
}

// errWaitForZone means that the download must wait until another node has brought more of the blob
// into the zone.
var errWaitForZone = errors.New("another node of the zone brings it in")

// openFromNeighbour opens the blob at the neighbour that its plan names, else at the one that the zone head assigns. It asks
// for another neighbour if that fails. An error means that no node in the chain is ahead of this one.
func (dl *download) openFromNeighbour(ctx context.Context, off int64) (io.ReadCloser, error) {
	dl.register(ctx, off)
	if body, err := dl.openFromPlan(ctx, off); err == nil || errors.Is(err, errNoReader) {
		return body, err
	}
	suspects := dl.svc.suspects.forBlob(dl.digest)
	for range maxNeighbourAttempts {
		head := dl.svc.self.ID
		if !dl.skipsZoneHead {
			head = dl.svc.localZoneHead(dl.digest)
		}
		node := dl.takeNextNeighbour()
		isPreassigned := node != ""
		if isPreassigned {
			clear(dl.tried) // the previous sources did not fail, so they may be asked again
		} else {
			t, err := dl.requestNeighbour(ctx, head, off)
			if err != nil && dl.svc.peers.IsUnresponsive(head) {
				continue // the next candidate becomes the head
			}
			if t.Wait {
				return nil, errWaitForZone
			}
			node = t.From
		}
		if node == "" || node == dl.svc.self.ID {
			break
		}
		isBehind := false
		if suspects[node].IsZero() && dl.svc.isUsableSource(node, dl.svc.self.Zone) {
			q := blobRequest{node: node, off: off, mayFill: node == head && off == 0, place: dl.position.place, reason: "zone head"}
			body, err := dl.openFromNode(ctx, q)
			if err == nil {
				return body, nil
			}
			isBehind = errors.Is(err, oci.ErrBlobUnknown)
		}
		dl.position.noteFailedNeighbour(node, isBehind)
		// A head that offers itself knows no better source in the zone. As a neighbour in a queue, it has not been asked yet.
		if (node == head && !isPreassigned) || ctx.Err() != nil {
			break
		}
	}
	dl.position.assign(dl.position.place, "")
	return nil, errNoSource
}

// isUsableSource reports whether node, which a zone head suggested, is another live and responsive
// member of zone. The head may be wrong, or have an outdated view.
func (svc *Service) isUsableSource(node, zone string) bool {
	n, known := svc.self.Members.Ring().Node(node)
	return known && n.Zone == zone && n.ID != svc.self.ID && !n.Down && !svc.peers.IsUnresponsive(node)
}

// publish adds the download to the chainRegistry, so that requests from other nodes can find it.
func (dl *download) publish(ctx context.Context, off int64) {
	dl.svc.chains.mu.Lock()
	dl.svc.chains.downloads[dl.digest] = dl
	close(dl.svc.chains.added)
	dl.svc.chains.added = make(chan struct{})
	dl.svc.chains.mu.Unlock()
	dl.position.offset.Store(off)
	if p := dl.pull.Load(); p != nil {
		backoff.Wake(p.updateDue) // a successor may be waiting for the layer
	}
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	dl.position.requestID = oci.RequestID(ctx)
}

// register publishes a download that looks for a source. Its last neighbour counts as failed, unless the head has
// replaced it.
func (dl *download) register(ctx context.Context, off int64) {
	dl.publish(ctx, off)
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	if dl.position.nextNeighbour == "" && dl.position.neighbour != "" {
		dl.position.failedNeighbour = dl.position.neighbour
		dl.position.neighbour = ""
		dl.position.neighbourBehind = false
	}
}

// unregister removes the download from the chainRegistry.
func (dl *download) unregister() {
	dl.svc.chains.mu.Lock()
	defer dl.svc.chains.mu.Unlock()
	if dl.svc.chains.downloads[dl.digest] == dl {
		delete(dl.svc.chains.downloads, dl.digest)
	}
}

// takeNextNeighbour switches to the neighbour that the head has assigned in place of the current
// one, and returns it. It returns "" if no switch is pending.
func (dl *download) takeNextNeighbour() string {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	node := dl.position.nextNeighbour
	if node != "" {
		dl.position.nextNeighbour = ""
		dl.position.neighbour = node
	}
	return node
}

// requestNeighbour asks the zone head which node to read from, and records the answer.
func (dl *download) requestNeighbour(ctx context.Context, head string, off int64) (line.Turn, error) {
	dl.position.mu.Lock()
	s := line.Step{
		Node: dl.svc.self.ID, Place: dl.position.place, At: off, Left: dl.position.failedNeighbour,
		Early: dl.position.neighbourBehind, Ask: true,
	}
	dl.position.mu.Unlock()
	for node := range dl.svc.suspects.forBlob(dl.digest) {
		s.Doubts = append(s.Doubts, node)
	}
	t, err := dl.svc.sendProgressReport(ctx, head, dl.digest, s)
	if err != nil {
		dl.svc.self.Log.Debug("the zone head does not answer", "node", head, "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
		return line.Turn{}, err
	}
	dl.position.assign(t.Place, t.From)
	return t, nil
}

// assign records the place and neighbour that the zone head assigned. A download keeps its first
// place: the deadlock proof in doc.go depends on this.
func (p *chainPosition) assign(place int64, from string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.place == 0 {
		p.place = max(0, place)
	}
	p.neighbour = from
	p.failedNeighbour = ""
	p.lastReport = time.Now()
	p.reportDelay = 0
	select {
	case <-p.placeKnown:
	default:
		close(p.placeKnown)
	}
}

// makeReportDue has the next bytes that arrive send a progress report.
func (p *chainPosition) makeReportDue() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastReport = time.Time{}
}

func (p *chainPosition) setNextNeighbour(node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.nextNeighbour = node
}

// forgetSource records that no member sends a stream, so that none is told of its priority.
func (p *chainPosition) forgetSource() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.source = ""
}

// noteFailedNeighbour records that node has not served the blob, for the next request to the zone head.
func (p *chainPosition) noteFailedNeighbour(node string, isBehind bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.neighbour = ""
	p.failedNeighbour = node
	p.neighbourBehind = isBehind
}

func (p *chainPosition) lastFailedNeighbour() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failedNeighbour
}

func (p *chainPosition) setPendingRequest(revision int64, cancel context.CancelCauseFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revision = revision
	p.cancelRequest = cancel
}

func (p *chainPosition) setRevision(revision int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revision = revision
}

// currentStream returns nil while the download looks for a source.
func (p *chainPosition) currentStream() *sourceStream {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stream
}

// isBefore waits until the download's place is known, and reports whether it comes before place. The
// wait is short, because a head assigns places without blocking.
func (p *chainPosition) isBefore(ctx context.Context, place int64) bool {
	select {
	case <-p.placeKnown:
	case <-ctx.Done():
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.place != 0 && p.place < place
}

// sendProgressReport sends the progress report s to the zone head, which may be this node, and returns the
// head's instructions.
func (svc *Service) sendProgressReport(ctx context.Context, head string, d digest.Digest, s line.Step) (line.Turn, error) {
	if head == svc.self.ID {
		return svc.answerProgressReport(d, s), nil
	}
	var t line.Turn
	if err := svc.peers.CallJSON(ctx, svc.self.Timeouts.Answer, head, "/blobs/"+d.String()+"/line", s, &t); err != nil {
		return line.Turn{}, err
	}
	return t, nil
}

// answerProgressReport returns this node's instructions, as the zone head, for the download that has sent s. If this
// node holds the blob, the other owners in its zone probably do too.
func (svc *Service) answerProgressReport(d digest.Digest, s line.Step) line.Turn {
	own := svc.localProgress(d)
	if own.Done {
		svc.chains.ledger.AddOwners(d, svc.listOtherOwners(d, s.Node), time.Now())
	}
	return svc.chains.ledger.Step(d, s, own, time.Now())
}

// listOtherOwners returns the live owners of d in this zone, except this node and the one that asks for d.
func (svc *Service) listOtherOwners(d digest.Digest, requester string) (owners []string) {
	for _, n := range svc.self.Members.Ring().Owners(d) {
		if n.ID != requester && svc.isUsableSource(n.ID, svc.self.Zone) {
			owners = append(owners, n.ID)
		}
	}
	return owners
}

// omitOptionalHeaders shortens the answer to a report. This node's link usually feeds a chain, and the headers would be half
// of each response.
func omitOptionalHeaders(w http.ResponseWriter) {
	w.Header()["Date"] = nil
	w.Header()["Content-Type"] = nil
}

// serveProgressReport answers a progress report from a node that considers this one the zone head. The
// report applies to the authenticated caller, whichever node it names.
func (svc *Service) serveProgressReport(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	var s line.Step
	if err := json.NewDecoder(io.LimitReader(r.Body, peers.MaxMessageSize)).Decode(&s); err != nil {
		return oci.ErrUnsupported.Because("the report of a download cannot be parsed")
	}
	s.Node = peer.Caller(r.Context())
	n, known := svc.self.Members.Ring().Node(s.Node)
	switch {
	case !known || s.Node == svc.self.ID || s.At < 0:
		return oci.ErrUnsupported.Because("the report of a download is not from another member")
	case n.Zone != svc.self.Zone:
		return peers.WriteJSON(w, svc.chains.ledger.Refer(d, s, time.Now()))
	}
	if _, known := svc.self.Members.Ring().Node(s.From); !known {
		s.From = ""
	}
	omitOptionalHeaders(w)
	_ = json.NewEncoder(w).Encode(svc.answerProgressReport(d, s)) // fails only if the peer has gone
	return nil
}

// openGrowingCopy opens the local copy that is still being downloaded, if it has more bytes than the
// requester. A requester without any bytes may also wait for the first one, if this node comes
// before it in the chain.
func (svc *Service) openGrowingCopy(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, bool) {
	if q.off == 0 && q.place > 0 {
		if dl := svc.chains.lookup(q.digest); dl != nil && dl.position.isBefore(ctx, q.place) {
			return svc.local.Follow(ctx, q.digest, -1)
		}
	}
	return svc.local.Follow(ctx, q.digest, q.off)
}

// downloadAsZoneHead joins or starts a download for a node of this zone that considers this one the
// head. It waits for the first byte only if the requester comes after this node in the chain.
func (svc *Service) downloadAsZoneHead(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	if q.place > 0 { // no node waits for a requester without a place, so no cycle can form
		watching.Go(func() {
			if dl := svc.chains.waitForDownload(ctx, q.digest); dl != nil && !dl.position.isBefore(ctx, q.place) {
				cancel()
			}
		})
	}
	why := purpose{kind: forClient, read: q.toRead(), cause: q.cause, skipsZoneHead: true}
	if q.isRepair {
		why.kind = forRepair
	}
	f, size, err := svc.local.FillFrom(ctx, q.digest, svc.newDownload(q.digest, why))
	cancel()
	watching.Wait()
	return f, size, err
}

// isReportDueLocked reports whether the zone head expects the next progress report. A download that receives nothing
// ignores the head's delay, because it must learn in time whether to keep waiting.
func (p *chainPosition) isReportDueLocked(now time.Time) bool {
	elapsed := now.Sub(p.lastReport)
	if p.isReporting || elapsed < line.StepEvery {
		return false
	}
	return elapsed >= line.StepEvery+p.reportDelay || p.stream == nil || p.stream.idleTime() >= heartbeatInterval
}

// reportProgressAsync reports the download's offset to the zone head in the background, at most four
// times a second from each source. The final report (done) is always sent. If the head or a referral names a better
// source, the current stream is closed so that the download switches.
//
// The head does not move a download that follows a plan. It needs its reports only to refer nodes of other zones.
func (dl *download) reportProgressAsync(done bool) {
	p := &dl.position
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if p.place == 0 || (!done && !p.isReportDueLocked(now)) {
		return
	}
	p.lastReport = now
	isPlanned := dl.steering.is(byPlan)
	if isPlanned && !dl.svc.self.HasOtherZones() {
		return
	}
	p.isReporting = true
	step := line.Step{
		Node: dl.svc.self.ID, Place: p.place, At: p.offset.Load(), From: p.neighbour, Done: done, Idle: p.stream.isIdleButAlive(),
		Inflow: dl.svc.inbound.all.RateOver(inflowSeconds, now), SharesLink: dl.sharesLink.Load(),
		IsPlanned: isPlanned,
	}
	source := p.source
	referralDue := p.referral.tryStartRequest(now)
	dl.svc.self.Tasks.Start(oci.WithRequestID(context.Background(), p.requestID), func(ctx context.Context) {
		t, err := dl.svc.sendProgressReport(ctx, dl.svc.localZoneHead(dl.digest), dl.digest, step)
		if err != nil {
			dl.svc.self.Log.Debug("the zone head does not answer", "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
		}
		neighbour := t.From
		var referred line.Turn
		if neighbour == "" && referralDue {
			referred = dl.requestReferral(ctx, source, step.At)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.isReporting = false
		p.reportDelay = t.Delay
		if referralDue {
			p.referral.recordReply(referred, time.Now())
		}
		if t.Stay {
			p.lastToldToStay = time.Now()
		}
		switch {
		case p.stream == nil, dl.steering.is(byPlan):
			return
		case neighbour != p.neighbour && dl.svc.isUsableSource(neighbour, dl.svc.self.Zone):
			p.nextNeighbour = neighbour
		case referred.From != "" && source == p.source:
			p.referral.node = referred.From
		default:
			return
		}
		_ = p.stream.Body.Close() // the store then calls Next, which opens the new source
	})
}
