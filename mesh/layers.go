package mesh

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// openLayers constructs the layers, from the lowest up.
func (b *Blobs) openLayers(cfg BlobsConfig) {
	b.self = &peers.Self{ID: cfg.ID, Zone: cfg.Zone, Members: cfg.Members, Timeouts: peers.WithDefaults(cfg.Patience), Log: cfg.Log}
	b.peers = peers.NewClient(b.self, cfg.Client, cfg.IsUnreachable)
	b.links = link.New(link.Config{Self: b.self, Peers: b.peers, Rate: cfg.ZoneRate, IsMetered: cfg.AlwaysDeltas})
	b.silentZones = link.NewSilentZones(b.self, b.peers)
	b.deltas = deltas.New(deltas.Config{
		Self: b.self, Peers: b.peers, Links: b.links, Store: deltaStore{b.local}, Transport: deltaTransport{b},
		Index: completeRelatives(cfg.Relatives), Scratch: cfg.Scratch, OffersRecentLayers: b.has.wideBaseSearch,
	})
	if cfg.Observer != nil {
		b.deltas.ObserveUpstreamResults(cfg.Observer.NoteResult)
	}
	var mirror reconcile.Mirror
	if b.has.upstreams {
		mirror = b.upstreams
	}
	b.reconciler = reconcile.New(reconcile.Config{
		Self: b.self, Peers: b.peers, Store: b.local, Lister: b.has.lister, Copier: repairCopier{b},
		Catalog: completeNames(cfg.Names), Pins: completePins(cfg.Pins), Mirror: mirror,
		CacheSize: cfg.CacheSize, StoreAsksForRoom: b.has.evictor != nil, RepairRate: cfg.RepairRate,
		Grace: cfg.Grace, Settle: cfg.Settle, RangeReadTTL: abandonDelay(b.self.Timeouts),
	})
	if b.has.evictor != nil && cfg.Names != nil {
		b.self.Tasks.Start(context.Background(), b.has.evictor.AttachEvictor(b.reconciler.EvictForRoom))
	}
}

// deltaStore gives package deltas the local blobs. It only reads them, so it need not wait until one is durable.
type deltaStore struct{ store }

func (s deltaStore) Has(d digest.Digest) bool { return s.CanRead(d) }

// deltaTransport gives package deltas the blobs of other nodes.
type deltaTransport struct{ *Blobs }

func (t deltaTransport) OpenCopy(ctx context.Context, node string, d digest.Digest, end int64) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	body, _, err := t.requestBlob(ctx, http.MethodGet, blobRequest{node: node, digest: d, end: end, durableOnly: true})
	if err != nil {
		cancel()
		return nil, err
	}
	return idleTimeoutReader{body, t.self.Timeouts.Stall, cancel}, nil
}

func (t deltaTransport) Obtain(ctx context.Context, d digest.Digest) error {
	return t.obtainNow(ctx, d)
}

func (t deltaTransport) ReceivedBytes(d digest.Digest) int64 { return t.localProgress(d).At }

// IsArriving also holds for a short time between two streams, as after a speed sample. The next source may delay its
// headers while it decides about a delta itself.
func (t deltaTransport) IsArriving(d digest.Digest) bool {
	dl := t.chains.lookup(d)
	if dl == nil {
		return false
	}
	lastDelivery := dl.position.lastDelivery.Load()
	return t.IsReceiving(d) || (lastDelivery != nil && time.Since(*lastDelivery) < t.self.Timeouts.Stall)
}

func (t deltaTransport) OpenAnywhere(ctx context.Context, d digest.Digest) (io.ReadCloser, error) {
	f, _, err := t.Open(ctx, d)
	return f, err
}

func (t deltaTransport) OpenGrowing(ctx context.Context, d digest.Digest) (io.ReadCloser, error) {
	if f, _, isGrowing := t.local.Follow(ctx, d, 0); isGrowing {
		return f, nil
	}
	f, _, err := t.local.Open(ctx, d)
	return f, err
}

func (t deltaTransport) LookUpSizes(ds []digest.Digest) []int64 {
	if names := completeNames(t.names); names != nil {
		if sizes, err := names.Sizes(ds); err == nil && len(sizes) == len(ds) {
			return sizes
		}
	}
	return make([]int64, len(ds))
}

func (t deltaTransport) MarkSuspect(node string, d digest.Digest, reason string) {
	t.markSuspect(node, d, reason)
}

// repairCopier makes the copies that package reconcile asks for, at the repair rate.
type repairCopier struct{ b *Blobs }

func (c repairCopier) Download(ctx context.Context, d digest.Digest, cause Cause) error {
	dl := c.newDownload(d, cause)
	return dl.obtain(ctx, dl)
}

func (c repairCopier) Prefetch(ctx context.Context, d digest.Digest) error {
	dl := c.newDownload(d, CauseRepair)
	return dl.obtain(ctx, prefetchDownload{dl})
}

func (c repairCopier) newDownload(d digest.Digest, cause Cause) *download {
	dl := c.b.newDownload(d, true)
	dl.isRepair = true
	dl.cause = cause
	return dl
}

func (c repairCopier) Send(ctx context.Context, d digest.Digest, to []ring.Node, cause Cause) int {
	plan := c.b.newPlacement(d, to, nil)
	plan.limiter = c.b.repairLimiter
	plan.cause = cause
	for _, nodes := range plan.lanes {
		plan.runLane(ctx, nodes)
	}
	return int(plan.copiesMade.Load())
}

func (c repairCopier) Transfers() []Transfer { return c.b.Transfers() }

// prefetchDownload is a background download whose copy counts towards the cache's size, unlike a repair's.
type prefetchDownload struct{ *download }

// Stored implements Sender.
func (p prefetchDownload) Stored(size int64) { p.b.reconciler.RecordCacheGrowth(size) }
