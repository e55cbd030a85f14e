package mesh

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

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// maxNeighbourAttempts is how many neighbours a node takes from the head before it looks
// for a source by itself.
const maxNeighbourAttempts = 4

// smallBlobSize is up to what size a node does not say that it has finished: one request
// less for each. It is named to those that come just behind it all the same.
const smallBlobSize = 1 << 20

// chainRegistry is this node's part in the chains: the downloads that run here, by
// which others may follow them, and the ledger of those it is the head of.
type chainRegistry struct {
	ledger *line.Ledger

	mu        sync.Mutex
	downloads map[digest.Digest]*download // that run
	added     chan struct{}               // closed when downloads gains one
}

func newChainRegistry(self string) chainRegistry {
	return chainRegistry{ledger: line.New(self, time.Now()), downloads: map[digest.Digest]*download{}, added: make(chan struct{})}
}

// lookup returns the download of d that runs here, or nil.
func (g *chainRegistry) lookup(d digest.Digest) *download {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.downloads[d]
}

// waitForDownload returns the download of d once there is one, or nil at the end of ctx.
func (g *chainRegistry) waitForDownload(ctx context.Context, d digest.Digest) *download {
	for {
		g.mu.Lock()
		dl, begun := g.downloads[d], g.added
		g.mu.Unlock()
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

// chainPosition is where one download stands in the chain.
type chainPosition struct {
	offset atomic.Int64 // bytes reached

	mu              sync.Mutex
	requestID       string // the name of the request that a client made
	place           int64
	placeKnown      chan struct{} // closed once place is known, or that there is none
	neighbour       string        // the neighbour, "" outside the chain
	failedNeighbour string        // the one that did not serve, until the head knows
	neighbourBehind bool          // which is alive and lacks the next byte
	nextNeighbour   string        // the neighbour that the head wants instead
	stream          *sourceStream // what is being read
	source          string        // the node that sends it, or sent the last one
	lastToldToStay  time.Time     // when the head last said that the neighbour's silence is no fault of it
	lastReport      time.Time
	isReporting     bool
	referral        referral // of what comes from outside the zone
}

// localZoneHead returns the node that names the neighbours in the chain for d in this zone.
func (b *Blobs) localZoneHead(d digest.Digest) string {
	return cmp.Or(b.zoneHead(b.zone, d), b.id)
}

// zoneHead returns the first live one of those that fetch d for a zone, or "".
func (b *Blobs) zoneHead(zone string, d digest.Digest) string {
	for _, n := range b.members.Ring().Head(d, zone) {
		if n.ID == b.id || !n.Down && !b.isUnresponsive(n.ID) {
			return n.ID
		}
	}
	return ""
}

// localProgress is a step of this node itself: what it has of d now.
func (b *Blobs) localProgress(d digest.Digest) line.Step {
	s := line.Step{Node: b.id}
	if b.local.Has(d) {
		s.Done = true
		return s
	}
	if dl := b.chains.lookup(d); dl != nil {
		s.At = dl.position.offset.Load()
		dl.position.mu.Lock()
		s.Place, s.From, s.Idle = dl.position.place, dl.position.neighbour, dl.position.stream.isIdleButAlive()
		dl.position.mu.Unlock()
	}
	return s
}

// errWaitForZone has a node wait until another has brought more into the zone.
var errWaitForZone = errors.New("another node of the zone brings it in")

// openFromNeighbour asks the neighbour that the head names for the bytes from off on, and
// the next one where it does not serve. An error means that the chain has
// nobody ahead of this node.
func (dl *download) openFromNeighbour(ctx context.Context, off int64) (io.ReadCloser, error) {
	dl.register(ctx, off)
	suspects := dl.b.suspects.forBlob(dl.digest)
	for range maxNeighbourAttempts {
		head := dl.b.id
		if dl.usesZoneHead {
			head = dl.b.localZoneHead(dl.digest)
		}
		node := dl.takeNextNeighbour()
		if node != "" {
			clear(dl.tried) // that was no fault of theirs
		} else {
			t, err := dl.requestNeighbour(ctx, head, off)
			if err != nil && dl.b.isUnresponsive(head) {
				continue // with the next in rank
			}
			if t.Wait {
				return nil, errWaitForZone
			}
			node = t.From
		}
		if node == "" || node == dl.b.id {
			break
		}
		isBehind := false
		if suspects[node].IsZero() && dl.b.isUsableSource(node, dl.b.zone) {
			body, err := dl.openFromNode(ctx, blobRequest{node: node, off: off, mayFill: node == head && off == 0, place: dl.position.place})
			if err == nil {
				return body, nil
			}
			isBehind = errors.Is(err, oci.ErrBlobUnknown)
		}
		dl.position.mu.Lock()
		dl.position.neighbour, dl.position.failedNeighbour, dl.position.neighbourBehind = "", node, isBehind
		dl.position.mu.Unlock()
		if node == head || ctx.Err() != nil {
			break
		}
	}
	dl.position.assign(dl.position.place, "")
	return nil, errNoSource
}

// isUsableSource reports whether node, which the head of a zone named, is worth a
// question: a head may err, or know of no change yet.
func (b *Blobs) isUsableSource(node, zone string) bool {
	n, known := b.members.Ring().Node(node)
	return known && n.Zone == zone && n.ID != b.id && !n.Down && !b.isUnresponsive(node)
}

// register makes the download known to the nodes that ask for it here.
func (dl *download) register(ctx context.Context, off int64) {
	dl.b.chains.mu.Lock()
	dl.b.chains.downloads[dl.digest] = dl
	close(dl.b.chains.added)
	dl.b.chains.added = make(chan struct{})
	dl.b.chains.mu.Unlock()
	dl.position.offset.Store(off)
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	dl.position.requestID = oci.RequestID(ctx)
	if dl.position.nextNeighbour == "" && dl.position.neighbour != "" {
		dl.position.failedNeighbour, dl.position.neighbour, dl.position.neighbourBehind = dl.position.neighbour, "", false
	}
}

// unregister undoes join.
func (dl *download) unregister() {
	dl.b.chains.mu.Lock()
	defer dl.b.chains.mu.Unlock()
	if dl.b.chains.downloads[dl.digest] == dl {
		delete(dl.b.chains.downloads, dl.digest)
	}
}

// takeNextNeighbour returns the neighbour that the head wants instead of the last one.
func (dl *download) takeNextNeighbour() string {
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	node := dl.position.nextNeighbour
	if node != "" {
		dl.position.nextNeighbour, dl.position.neighbour = "", node
	}
	return node
}

// requestNeighbour asks head for a neighbour.
func (dl *download) requestNeighbour(ctx context.Context, head string, off int64) (line.Turn, error) {
	dl.position.mu.Lock()
	s := line.Step{Node: dl.b.id, Place: dl.position.place, At: off, Left: dl.position.failedNeighbour, Early: dl.position.neighbourBehind, Ask: true}
	dl.position.mu.Unlock()
	for node := range dl.b.suspects.forBlob(dl.digest) {
		s.Doubts = append(s.Doubts, node)
	}
	t, err := dl.b.sendChainStep(ctx, head, dl.digest, s)
	if err != nil {
		dl.b.log.Debug("the zone head does not answer", "node", head, "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
		return line.Turn{}, err
	}
	dl.position.assign(t.Place, t.From)
	return t, nil
}

// assign takes down what the head said.
func (p *chainPosition) assign(place int64, from string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.place == 0 {
		p.place = max(0, place)
	}
	p.neighbour, p.failedNeighbour, p.lastReport = from, "", time.Now()
	select {
	case <-p.placeKnown:
	default:
		close(p.placeKnown)
	}
}

// progress returns how far the download is and from whom it takes.
func (p *chainPosition) progress() (at int64, from string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.offset.Load(), p.neighbour
}

// isBefore reports whether the download stands before place, as soon as it
// stands anywhere. That is soon: heads name neighbours without waiting for
// anything.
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

// sendChainStep says s to head, which may be this node.
func (b *Blobs) sendChainStep(ctx context.Context, head string, d digest.Digest, s line.Step) (line.Turn, error) {
	if head == b.id {
		return b.chains.ledger.Step(d, s, b.localProgress(d), time.Now()), nil
	}
	var t line.Turn
	if err := b.callPeerJSON(ctx, b.timeouts.Answer, head, "/blobs/"+d.String()+"/line", s, &t); err != nil {
		return line.Turn{}, err
	}
	return t, nil
}

// serveChainStep answers a node that takes this one for the head of this zone. A node
// speaks for itself alone, whatever name it gives.
func (b *Blobs) serveChainStep(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	var s line.Step
	if err := json.NewDecoder(io.LimitReader(r.Body, maxMessageSize)).Decode(&s); err != nil {
		return oci.ErrUnsupported.Because("the report of a download cannot be parsed")
	}
	s.Node = callerID(r.Context())
	n, known := b.members.Ring().Node(s.Node)
	switch {
	case !known || s.Node == b.id || s.At < 0:
		return oci.ErrUnsupported.Because("the report of a download is not from another member")
	case n.Zone != b.zone:
		return b.writeJSON(w, b.chains.ledger.Refer(d, s, time.Now()))
	}
	if _, known := b.members.Ring().Node(s.From); !known {
		s.From = ""
	}
	return b.writeJSON(w, b.chains.ledger.Step(d, s, b.localProgress(d), time.Now()))
}

// openGrowingCopy opens the copy that grows here for a node that has some bytes of it.
// One that has none may wait for the first behind those before it in the chain.
func (b *Blobs) openGrowingCopy(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, bool) {
	if q.off == 0 && q.place > 0 {
		if dl := b.chains.lookup(q.digest); dl != nil && dl.position.isBefore(ctx, q.place) {
			return b.local.Follow(ctx, q.digest, -1)
		}
	}
	return b.local.Follow(ctx, q.digest, q.off)
}

// downloadAsZoneHead joins or begins the download of a blob for a node of the zone that
// takes this one for the head, and waits for its first byte as long as that node
// stands behind it in the chain.
func (b *Blobs) downloadAsZoneHead(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	if q.place > 0 { // else no node waits for the asker
		watching.Go(func() {
			if dl := b.chains.waitForDownload(ctx, q.digest); dl != nil && !dl.position.isBefore(ctx, q.place) {
				cancel()
			}
		})
	}
	own := b.newDownload(q.digest, false)
	own.isRepair, own.cause = q.isRepair, q.cause
	f, size, err := b.local.FillFrom(ctx, q.digest, own)
	cancel()
	watching.Wait()
	return f, size, err
}

// reportProgressAsync reports how far the download is, at most four times a second; the head may
// answer with another neighbour. done is said once, however short ago the last step.
func (dl *download) reportProgressAsync(done bool) {
	p := &dl.position
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if p.place == 0 || !done && (p.isReporting || now.Sub(p.lastReport) < line.StepEvery) {
		return
	}
	p.isReporting, p.lastReport = true, now
	step := line.Step{Node: dl.b.id, Place: p.place, At: p.offset.Load(), From: p.neighbour, Done: done, Idle: p.stream.isIdleButAlive()}
	source, referralDue := p.source, p.referral.advanceIfDue(now)
	dl.b.tasks.start(oci.WithRequestID(context.Background(), p.requestID), func(ctx context.Context) {
		t := dl.reportToZoneHead(ctx, step)
		neighbour, referred := t.From, ""
		if neighbour == "" && referralDue {
			referred = dl.requestReferral(ctx, source, step.At)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.isReporting = false
		if t.Stay {
			p.lastToldToStay = time.Now()
		}
		switch {
		case p.stream == nil:
			return
		case neighbour != p.neighbour && dl.b.isUsableSource(neighbour, dl.b.zone):
			p.nextNeighbour = neighbour
		case referred != "" && source == p.source:
			p.referral.node = referred
		default:
			return
		}
		_ = p.stream.sourceBody.Close() // the download asks for another source
	})
}

// reportToZoneHead says a step to the head, and what came of a trial if it wants one.
func (dl *download) reportToZoneHead(ctx context.Context, step line.Step) line.Turn {
	head := dl.b.localZoneHead(dl.digest)
	t, err := dl.b.sendChainStep(ctx, head, dl.digest, step)
	if err == nil && t.Try != "" {
		step.Tried, step.Speed = t.Try, dl.measureSourceSpeed(ctx, t.Try, step.At)
		step.At, step.From = dl.position.progress()
		t, err = dl.b.sendChainStep(ctx, head, dl.digest, step)
	}
	if err != nil {
		dl.b.log.Debug("the zone head does not answer", "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
	}
	return t
}

// measureSourceSpeed fetches a little of the blob from a node, for a second at most, and returns
// how fast that came, in bytes a second: 0 where it did not.
func (dl *download) measureSourceSpeed(ctx context.Context, node string, off int64) float64 {
	if !dl.b.isUsableSource(node, dl.b.zone) || dl.currentCause() != CausePull {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, 4*line.StepEvery)
	defer cancel()
	begun := time.Now()
	body, _, err := dl.b.requestBlob(ctx, http.MethodGet, blobRequest{node: node, digest: dl.digest, off: off, end: off + line.TrialBytes, cause: CausePull})
	if err != nil {
		return 0
	}
	defer func() { _ = body.Close() }()
	got, _ := io.Copy(io.Discard, io.LimitReader(body, line.TrialBytes)) // of a node that knows no end
	return float64(got) / time.Since(begun).Seconds()
}
