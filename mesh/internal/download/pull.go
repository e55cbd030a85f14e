package download

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// pullIdleTimeout is how long a pull outlasts its last download, because the client may request another layer.
	pullIdleTimeout = 500 * time.Millisecond
	// pullCheckInterval is how often a pull looks at the progress of its downloads.
	pullCheckInterval = 50 * time.Millisecond
)

// pull is this node's part in the queue of one image, or of a lone blob. Its goroutines belong to Self.Tasks, and end
// once none of its layers is being downloaded, and no request waits for its turn.
type pull struct {
	svc       *Service
	digest    digest.Digest // of the manifest, or of the lone blob
	repo      string        // "" for a lone blob
	config    digest.Digest // "" for a lone blob
	layers    []plan.Layer
	indexes   map[digest.Digest]int // into layers
	startedAt time.Time

	hasPlan   chan struct{} // closed once the first plan has arrived, or is known not to
	updateDue chan struct{} // wakes run
	reportDue chan struct{} // wakes sendReports

	reporting      lock.Mutex           // keeps the reports in order, and guards failedPlanners
	failedPlanners map[string]time.Time // when each has failed

	mu              sync.Mutex // taken before the mutex of any download's position
	plan            plan.Plan
	isInUpdateQueue bool // plan is from the queue of updates
	window          plan.Window
	firstExpected   int           // in the last report, see findFirstExpectedLocked
	firstPlanned    int           // firstExpected of the last report that has been answered, or has failed
	requestedAt     time.Time     // when a client last asked for a layer; at first, startedAt
	configAt        time.Time     // when the config last held up the client's requests; at first, startedAt
	uses            []layerUse    // for each of layers
	overdue         plan.LayerSet // see plan.Report.Overdue
	reportedOverdue plan.LayerSet // in the last report
	reportedAt      time.Time     // when that was sent, or answered
	inflow          int64         // see plan.Report.Inflow
	meter           inflowMeter
	wasMeasured     bool      // inflow has had a value
	activeAt        time.Time // when a download was last running, or a request waiting
	leftAt          time.Time // when a client's request last ended; at first, startedAt
	isOver          bool
	updated         chan struct{} // closed and replaced after each update
}

// layerUse records who waits for a layer of a pull.
type layerUse struct {
	clients      int       // with an open request for it
	readers      int       // clients and read-aheads that wait for its bytes
	successors   int       // nodes whose requests wait for its start
	awaitedAt    time.Time // when the last of these began
	requestedAt  time.Time // when a client first asked for it; zero if none has
	hasSource    bool      // its bytes have begun to arrive
	wasCancelled bool      // its last client has given up
}

func (svc *Service) newPull(d digest.Digest, blobs []oci.Descriptor) *pull {
	p := &pull{
		svc: svc, digest: d, indexes: map[digest.Digest]int{}, startedAt: time.Now(), activeAt: time.Now(), leftAt: time.Now(),
		requestedAt:    time.Now(),
		configAt:       time.Now(),
		failedPlanners: map[string]time.Time{},
		hasPlan:        make(chan struct{}), updateDue: make(chan struct{}, 1), reportDue: make(chan struct{}, 1), updated: make(chan struct{}),
	}
	for _, blob := range blobs {
		if _, isRepeated := p.indexes[blob.Digest]; isRepeated {
			continue
		}
		p.indexes[blob.Digest] = len(p.layers)
		p.layers = append(p.layers, plan.Layer{Digest: blob.Digest, Size: blob.Size})
		p.window.Layers = append(p.window.Layers, plan.LayerState{Size: blob.Size, Left: blob.Size, IsHeld: svc.local.CanRead(blob.Digest)})
	}
	p.uses = make([]layerUse, len(p.layers))
	return p
}

func (p *pull) isLoneBlob() bool { return p.layers[0].Digest == p.digest }

// joinsQueue reports whether read counts as the pull of a whole image. A range does not, or the node would download the later
// layers ahead of a lazy puller. Nor does an arriving blob: no node is ahead of the others with it, and in a queue its
// fetcher would feed both the zone head and a successor.
func joinsQueue(read oci.Read) bool {
	isWhole := !read.IsRanged && read.Partial == nil
	return read.Repository != "" && isWhole && !read.IsArriving
}

// joinImagePull returns the pull that a client's read of a missing layer belongs to, and starts it if necessary. It returns
// nil if the image is unknown, or if this node could not relay the layer for lack of room. A node that lacks little of the
// image stays out of the queue too, because it is worth more as an origin.
func (svc *Service) joinImagePull(d digest.Digest, read oci.Read) *pull {
	if !joinsQueue(read) || svc.pulls.findImage == nil {
		return nil
	}
	if p := svc.pulls.findByLayer(read.Repository, d); p != nil {
		return p
	}
	if len(svc.peers.ZonePeers()) == 0 {
		return nil
	}
	image, isKnown := svc.pulls.findImage(read.Repository, d)
	if !isKnown || len(image.Blobs) < 2 || len(image.Blobs)-1 > plan.MaxLayers {
		return nil
	}
	p := svc.newPull(image.Digest, image.Blobs[1:]) // without the config
	var missing int64
	for _, layer := range p.window.Layers {
		if !layer.IsHeld {
			missing += layer.Size
		}
	}
	i, hasLayer := p.indexes[d]
	if !hasLayer || missing < smallBlobSize || !svc.local.Fits(p.layers[i].Size) {
		return nil
	}
	p.repo = read.Repository
	p.config = image.Blobs[0].Digest
	p.window.Layers[i].WasRequested = true
	p.window.IsStack = oci.IsImageConfigType(image.Blobs[0].MediaType)
	p.window.HasRoom = svc.reconciler.FitsCache(missing) && svc.local.Fits(missing)
	joined := svc.pulls.add(p)
	if joined == p {
		p.start(context.Background())
	}
	return joined
}

// startLoneBlobPull returns a new pull for a client's download that belongs to no image. It returns nil if the blob
// probably has to enter the zone first.
func (dl *download) startLoneBlobPull(ctx context.Context) *pull {
	svc := dl.svc
	if dl.kind != forClient || dl.skipsZoneHead || dl.read.Partial != nil || dl.read.IsArriving {
		return nil
	}
	head := svc.localZoneHead(dl.digest)
	isOwner := slices.ContainsFunc(svc.self.Members.Ring().Owners(dl.digest), func(n ring.Node) bool { return n.ID == head })
	if head == svc.self.ID || !isOwner {
		return nil
	}
	p := svc.newPull(dl.digest, []oci.Descriptor{{Digest: dl.digest, Size: 1}}) // only a source knows the size
	p.window.Layers[0].WasStarted = true
	p.start(ctx)
	return p
}

func (p *pull) start(ctx context.Context) {
	if !p.svc.self.Tasks.Start(ctx, p.run) {
		close(p.hasPlan)
		p.finish()
	}
}

// run joins the queue, and keeps the pull up to date until it is over.
func (p *pull) run(ctx context.Context) {
	defer p.finish()
	p.awaitSimultaneousRequests(ctx)
	p.sendReport(ctx, plan.Report{})
	close(p.hasPlan)
	p.mu.Lock()
	p.activeAt = time.Now() // the downloads have waited for the plan
	p.mu.Unlock()
	first := p.currentPlan()
	if first.Place == 0 && p.isLoneBlob() {
		return
	}
	if first.Place > 0 {
		p.svc.self.Tasks.Start(ctx, p.sendReports)
	}
	tick := time.NewTicker(pullCheckInterval)
	defer tick.Stop()
	for p.update(ctx) {
		select {
		case <-tick.C:
		case <-p.updateDue:
		case <-ctx.Done():
			return
		}
	}
}

func (p *pull) finish() {
	p.svc.pulls.remove(p)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isOver = true
	close(p.updated)
	backoff.Wake(p.reportDue)
}

func (p *pull) hasFinished() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isOver
}

// update notes the progress of the downloads, applies the plan to them, and advances the window. It reports whether the
// pull goes on.
func (p *pull) update(ctx context.Context) bool {
	p.noteStoredLayers()
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for i := range p.window.Layers {
		layer := &p.window.Layers[i]
		dl := p.findDownloadLocked(i)
		layer.IsRunning = layer.WasStarted && !layer.IsHeld && (dl != nil || p.uses[i].readers > 0)
		isAwaitingTurn := !layer.WasStarted && p.uses[i].clients > 0
		if layer.IsRunning || isAwaitingTurn {
			p.activeAt = now
		}
		if dl == nil {
			continue
		}
		if stream := dl.position.currentStream(); stream != nil {
			p.uses[i].hasSource = true
			layer.Size = stream.size
			layer.Left = stream.size - dl.position.offset.Load()
		}
		dl.applyPlan(p, p.findRouteLocked(i))
	}
	if p.isConfigDelayingRequestsLocked(now) {
		p.configAt = now
	}
	p.measureInflowLocked(now)
	due := p.window.ListDue(p.plan, p.inflow)
	if !p.isPlanOutdatedLocked() {
		p.readAheadLocked(ctx, due, now)
	}
	p.noteOverdueLayersLocked(due, now)
	if p.isReportOutdatedLocked(now) {
		backoff.Wake(p.reportDue)
	}
	close(p.updated)
	p.updated = make(chan struct{})
	return now.Sub(p.activeAt) < pullIdleTimeout
}

// noteStoredLayers looks on the disk for layers that arrived outside the pull. It does not hold p.mu meanwhile, because
// reads of complete layers need that mutex.
func (p *pull) noteStoredLayers() {
	for i, layer := range p.layers {
		p.mu.Lock()
		state := p.window.Layers[i]
		p.mu.Unlock()
		if state.IsHeld || !state.WasStarted || p.svc.IsRunning(layer.Digest) || !p.svc.local.CanRead(layer.Digest) {
			continue
		}
		p.noteStored(i, state.Size)
	}
}

func (p *pull) noteStored(layer int, size int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	state := &p.window.Layers[layer]
	state.IsHeld = true
	state.Size = max(state.Size, size)
	p.activeAt = time.Now()
	backoff.Wake(p.updateDue)
}

// findDownloadLocked returns the running download of a layer, or nil. It need not belong to p.
func (p *pull) findDownloadLocked(layer int) *download {
	if p.window.Layers[layer].IsHeld {
		return nil
	}
	return p.svc.chains.lookup(p.layers[layer].Digest)
}

func (p *pull) currentPlan() plan.Plan {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.plan
}

// setPlan adopts a plan. After a change of the queue, running streams keep their sources, which are probably ahead of the
// new ones.
func (p *pull) setPlan(next plan.Plan, isOfUpdateQueue bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isInUpdateQueue && !isOfUpdateQueue {
		for i := range p.layers {
			if dl := p.findDownloadLocked(i); dl != nil && dl.pull.Load() == p {
				dl.position.setRevision(next.Revision)
			}
		}
	}
	p.plan = next
	p.isInUpdateQueue = isOfUpdateQueue
	backoff.Wake(p.updateDue)
}

// awaitPlan waits for the first plan, or for the end of ctx.
func (p *pull) awaitPlan(ctx context.Context) {
	select {
	case <-p.hasPlan:
	case <-ctx.Done():
	}
}

// waitWhile returns once mustWait is false, the pull is over, or timeout has passed. It calls mustWait with p.mu held.
func (p *pull) waitWhile(ctx context.Context, timeout time.Duration, mustWait func() bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for ctx.Err() == nil {
		p.mu.Lock()
		isWaiting := !p.isOver && mustWait()
		updated := p.updated
		p.mu.Unlock()
		if !isWaiting {
			return
		}
		select {
		case <-updated:
		case <-ctx.Done():
		}
	}
}
