package download

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// Nodes that pull one image take all its layers from the same neighbour, and start them all at once. The package comment
// gives the reasons.

const (
	// maxReadAheadLayers limits the layers that a node downloads ahead of its clients at once.
	maxReadAheadLayers = 32
	// maxImagePulls limits the images for which a node keeps a ticket. The layers of further ones find their chains singly.
	maxImagePulls = 256
	// maxEmptyLayerSize is the size of a tar file without entries. Such a layer recurs within an image, so a request for
	// it does not tell which layers the client lacks.
	maxEmptyLayerSize = 1024
	// earlierLayerTimeout is how long a node keeps its neighbour waiting for a layer before those that its own client has
	// requested. The client probably has that layer, but its requests may arrive in any order.
	earlierLayerTimeout = line.StepEvery
	// pullIdleTimeout is how long after its last request or download a client is expected to request another layer.
	pullIdleTimeout = line.StepEvery
	// pullCheckInterval is how often a node checks whether its neighbour still has a reason to wait.
	pullCheckInterval = 50 * time.Millisecond
)

// imagePulls holds the images that this node's clients are pulling, and the queues for which it is the zone head.
type imagePulls struct {
	findImage      func(repo string, layer digest.Digest) (oci.Manifest, bool) // nil if unknown
	queues         line.Queues
	readAheadSlots chan struct{} // semaphore, see maxReadAheadLayers

	mu      sync.Mutex
	byImage map[digest.Digest]*imagePull
}

func newImagePulls(findImage func(repo string, layer digest.Digest) (oci.Manifest, bool)) imagePulls {
	return imagePulls{findImage: findImage, readAheadSlots: make(chan struct{}, maxReadAheadLayers), byImage: map[digest.Digest]*imagePull{}}
}

// imagePull is the pull of one image by this node's clients.
type imagePull struct {
	digest    digest.Digest // of the manifest
	layers    []oci.Descriptor
	hasTicket chan struct{} // closed once ticket is set, or known to stay empty
	ticket    line.Ticket
	ring      atomic.Pointer[imageRing] // set if this node is the first of a closed queue; see line.Queues.Close

	// imagePulls.mu guards the fields below.
	requestedAt    time.Time // when a client last requested a layer that this node lacked
	firstRequested int       // the lowest index of such a layer
	activeAt       time.Time // requestedAt, or the later end of a layer's download
	readAheads     int       // running calls of downloadAhead
	readAheadFrom  int       // the layers from this index on have been read ahead
	isInCrowd      bool      // another node of the zone pulls the image too
}

// joinsQueue reports whether read counts as the pull of a whole image. A range does not, or the node would download the later
// layers ahead of a lazy puller. Nor does an arriving blob: no node is ahead of the others with it, and in a queue its
// fetcher would feed both the zone head and a successor.
func joinsQueue(read oci.Read) bool {
	isWhole := !read.IsRanged && read.Partial == nil
	return read.Repository != "" && isWhole && !read.IsArriving
}

// joinImagePull returns the pull that a client's request for a layer of repo belongs to, or nil if that is unknown. The
// first request of a pull joins the image's queue in the background. A node without room for the layer stays out of
// the queue, because it could not relay the layer.
func (svc *Service) joinImagePull(repo string, layer digest.Digest) *imagePull {
	pulls := &svc.imagePulls
	if pulls.findImage == nil || len(svc.peers.ZonePeers()) == 0 {
		return nil
	}
	image, isKnown := pulls.findImage(repo, layer)
	i := slices.IndexFunc(image.Blobs, func(l oci.Descriptor) bool { return l.Digest == layer })
	if !isKnown || i < 0 || !svc.local.Fits(image.Blobs[i].Size) {
		return nil
	}
	pulls.mu.Lock()
	defer pulls.mu.Unlock()
	maps.DeleteFunc(pulls.byImage, func(_ digest.Digest, p *imagePull) bool { return p.isOver() })
	p := pulls.byImage[image.Digest]
	if p == nil {
		if len(pulls.byImage) >= maxImagePulls {
			return nil
		}
		layers := image.Blobs[1:] // without the config
		p = &imagePull{
			digest: image.Digest, layers: layers, hasTicket: make(chan struct{}), firstRequested: len(layers), readAheadFrom: len(layers),
		}
		pulls.byImage[image.Digest] = p
		svc.self.Tasks.Start(context.Background(), func(ctx context.Context) { svc.joinQueue(ctx, p) })
	}
	p.requestedAt = time.Now()
	p.activeAt = p.requestedAt
	if i := p.indexOf(layer); i >= 0 && p.layers[i].Size > maxEmptyLayerSize {
		p.firstRequested = min(p.firstRequested, i)
	}
	svc.readAheadLocked(p)
	return p
}

func (p *imagePull) isOver() bool { return time.Since(p.requestedAt) >= line.QueueTTL }

func (p *imagePull) indexOf(layer digest.Digest) int {
	return slices.IndexFunc(p.layers, func(l oci.Descriptor) bool { return l.Digest == layer })
}

// awaitLayerForNeighbour is called when a node of the chain requests the layer d from its start. If a client here pulls an
// image with d, the pull is then in a crowd, and the call waits briefly for the download of d to start. It does not
// wait for a client that has finished or given up.
func (svc *Service) awaitLayerForNeighbour(ctx context.Context, d digest.Digest) {
	var latest *imagePull
	svc.imagePulls.mu.Lock()
	for _, p := range svc.imagePulls.byImage {
		if !p.isOver() && p.indexOf(d) >= 0 && (latest == nil || p.requestedAt.After(latest.requestedAt)) {
			latest = p
		}
	}
	svc.imagePulls.mu.Unlock()
	if latest == nil {
		return
	}
	svc.noteCrowd(latest)
	timeout := earlierLayerTimeout
	if svc.imagePulls.expectsLayer(latest, d) {
		timeout = svc.self.Timeouts.Answer
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for ctx.Err() == nil && !svc.local.CanRead(d) && svc.isPullActive(latest) {
		checkCtx, cancelCheck := context.WithTimeout(ctx, pullCheckInterval)
		dl := svc.chains.waitForDownload(checkCtx, d)
		cancelCheck()
		if dl != nil {
			return
		}
	}
}

// isPullActive reports whether this node may soon start another download for p.
func (svc *Service) isPullActive(p *imagePull) bool {
	if slices.ContainsFunc(p.layers, func(l oci.Descriptor) bool { return svc.chains.lookup(l.Digest) != nil }) {
		return true
	}
	svc.imagePulls.mu.Lock()
	defer svc.imagePulls.mu.Unlock()
	return p.readAheads > 0 || time.Since(p.activeAt) < pullIdleTimeout
}

// noteDownloadEnd keeps the pulls with the layer d active, because their clients now request the next one.
func (pulls *imagePulls) noteDownloadEnd(d digest.Digest) {
	pulls.mu.Lock()
	defer pulls.mu.Unlock()
	for _, p := range pulls.byImage {
		if p.indexOf(d) >= 0 {
			p.activeAt = time.Now()
		}
	}
}

// expectsLayer reports whether the client of p has requested the layer d, or one before it.
func (pulls *imagePulls) expectsLayer(p *imagePull, d digest.Digest) bool {
	pulls.mu.Lock()
	defer pulls.mu.Unlock()
	return p.indexOf(d) >= p.firstRequested
}

func (svc *Service) noteCrowd(p *imagePull) {
	svc.imagePulls.mu.Lock()
	defer svc.imagePulls.mu.Unlock()
	if p.isInCrowd {
		return
	}
	p.isInCrowd = true
	svc.readAheadLocked(p)
	svc.self.Tasks.Start(context.Background(), func(ctx context.Context) { svc.closeQueue(ctx, p) })
}

// readAheadLocked starts the layers after the first that a client has requested, if the pull is in a crowd. A runtime
// stores layers as a stack, so one that lacks a layer requests all later ones.
func (svc *Service) readAheadLocked(p *imagePull) {
	from := p.firstRequested + 1
	if !p.isInCrowd || from >= p.readAheadFrom {
		return
	}
	layers := p.layers[from:p.readAheadFrom]
	p.readAheadFrom = from
	p.readAheads++
	svc.self.Tasks.Start(context.Background(), func(ctx context.Context) {
		svc.downloadAhead(ctx, p, layers)
		svc.imagePulls.mu.Lock()
		defer svc.imagePulls.mu.Unlock()
		p.readAheads--
	})
}

// downloadAhead stores the layers on this node, unless they would evict each other. A client that requests one joins its
// download.
func (svc *Service) downloadAhead(ctx context.Context, p *imagePull, layers []oci.Descriptor) {
	layers = slices.DeleteFunc(slices.Clone(layers), func(l oci.Descriptor) bool { return svc.local.CanRead(l.Digest) })
	var size int64
	for _, layer := range layers {
		size += layer.Size
	}
	if !svc.reconciler.FitsCache(size) || !svc.local.Fits(size) {
		return
	}
	var downloading sync.WaitGroup
	defer downloading.Wait()
	for _, layer := range layers {
		select {
		case svc.imagePulls.readAheadSlots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		downloading.Go(func() {
			defer func() { <-svc.imagePulls.readAheadSlots }()
			if !svc.isHeldByZoneHead(ctx, layer.Digest) { // only a client's request may bring a layer over a link
				return
			}
			dl := svc.newDownload(layer.Digest, purpose{kind: forCopy, image: p})
			if err := dl.obtain(ctx, dl); err != nil && ctx.Err() == nil {
				svc.self.Log.Debug("a layer is not downloaded ahead of its client", "digest", layer.Digest, "error", err)
			}
		})
	}
}

// isHeldByZoneHead reports whether the zone head of d, if that is another node, confirms that it holds d.
func (svc *Service) isHeldByZoneHead(ctx context.Context, d digest.Digest) bool {
	head := svc.localZoneHead(d)
	if head == svc.self.ID {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, svc.self.Timeouts.Stall)
	defer cancel()
	held, err := svc.peers.RequestHoldings(ctx, head, []digest.Digest{d})
	return err == nil && held[0]
}
