package census

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// stepInterval is how long new blobs wait for their first check, unless a report is requested.
	// Most copies arrive within it, and one request covers all pushes of the interval.
	stepInterval = time.Second
	// batchSize is the number of blobs that are located together.
	batchSize = 1000
	// recheckSize is the number of blobs that one step checks again by itself.
	recheckSize = 128
	// recheckRate is the traffic with other zones, in bytes per second, that checks may cause while
	// they find no change. Each change that they find allows bytesPerChange more.
	recheckRate, bytesPerChange = 250, 1000
	// awaitedOverflowScanInterval and overflowScanInterval are the times between scans while the
	// ledger is too small, with and without awaited blobs among those that did not fit.
	awaitedOverflowScanInterval, overflowScanInterval = 2 * time.Minute, 10 * time.Minute
	// scanPauseFactor stretches awaitedOverflowScanInterval to this many times the duration of a scan,
	// so that counting does not slow down the copies of a large mesh.
	scanPauseFactor = 10
)

// worker is the state of Run, which alone changes the ledger.
type worker struct {
	*Census
	topology     *topology
	scan         *scan         // nil unless a scan is running
	scannedAt    time.Time     // when the last scan ended
	scanTook     time.Duration // how long the last scan took
	ownersMoved  time.Time     // when the owners last changed; zero if not since this node started
	recheckAfter time.Time     // when recheckRate allows the next checks
}

// scan is a walk over all wanted blobs, one batch per step.
type scan struct {
	after   digest.Digest
	began   time.Time
	locator *locator
}

// Run keeps this node's counts current until ctx ends.
func (c *Census) Run(ctx context.Context) {
	var reporter sync.WaitGroup
	defer reporter.Wait()
	if c.cfg.OnLoss != nil {
		reporter.Go(func() { c.reportLosses(ctx) })
	}
	w := &worker{Census: c}
	tick := time.NewTicker(stepInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		changed := c.cfg.Members.Changed()
		if w.checkNextBlobs(ctx, time.Now()) {
			continue
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-c.wake:
		case <-tick.C:
		}
	}
}

// checkNextBlobs checks the queued blobs, the blobs that are due for a recheck, and one batch of a running
// scan. It reports whether it should be called again at once.
func (w *worker) checkNextBlobs(ctx context.Context, now time.Time) (hasMore bool) {
	w.mu.Lock()
	request := w.requested
	isRequested := w.requested > w.served
	w.mu.Unlock()
	pending, damaged, needsScan := w.takeInbox() // after reading request, so it has what that request must see
	r := w.cfg.Members.Ring()
	isReady := w.cfg.IsReady() && len(r.Nodes()) > 0
	var err error
	if isReady {
		w.startScanIfNeeded(r, needsScan, now)
		pending = append(pending, w.announceDamaged(ctx, damaged)...)
		hasMore, err = w.checkQueued(ctx, pending, isRequested, now)
		if err == nil && w.scan != nil {
			err = w.scanBatch(ctx, now)
		}
	}
	if err != nil && ctx.Err() == nil {
		w.cfg.Log.Debug("could not count the blobs at risk; starting again", "error", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !isReady || err != nil { // events were dropped
		w.view = ""
		w.scan = nil
		hasMore = false
	}
	w.served = request
	close(w.stepped)
	w.stepped = make(chan struct{})
	return hasMore || w.scan != nil
}

// startScanIfNeeded adopts the ring r, and starts a scan if the ledger is out of date.
func (w *worker) startScanIfNeeded(r *ring.Ring, needsScan bool, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if old := w.topology; old == nil || old.Ring != r {
		w.topology = newTopology(r)
		if old != nil && old.Fingerprint() != r.Fingerprint() {
			w.ownersMoved = now
		}
		needsScan = needsScan || old == nil || old.view != w.topology.view || (old.roster != w.topology.roster && w.ledger.dependsOnRoster())
		needsScan = needsScan || !maps.Equal(old.domains, w.topology.domains)
	}
	interval := overflowScanInterval
	if w.ledger.overflow.isAwaited {
		interval = min(max(awaitedOverflowScanInterval, scanPauseFactor*w.scanTook), overflowScanInterval)
	}
	switch {
	case needsScan || (w.view == "" && w.scan == nil):
		w.view = ""
	case w.scan != nil:
		w.scan.locator.topology = w.topology
		return
	case !w.ledger.overflow.hasBlobs || now.Sub(w.scannedAt) < interval:
		return
	}
	w.scan = &scan{began: now, locator: newLocator(&w.cfg, w.topology)}
	w.ledger.beginScan()
}

// checkQueued checks the pending blobs, and rechecks blobs at risk: normally those that are due, or, if a
// report is requested, up to batchSize blobs whose state is expected to change. hasMore reports that more
// blobs are due and may be checked at once.
func (w *worker) checkQueued(ctx context.Context, pending []digest.Digest, isRequested bool, now time.Time) (hasMore bool, err error) {
	var due []digest.Digest
	w.mu.Lock()
	if isRequested {
		pending = append(pending, w.ledger.pickDue(now.Add(maxRecheckDelay), batchSize)...)
	} else if !now.Before(w.recheckAfter) {
		due = w.ledger.pickDue(now, recheckSize)
	}
	w.mu.Unlock()
	if _, err := w.checkOwnBlobs(ctx, newLocator(&w.cfg, w.topology), pending, now); err != nil || len(due) == 0 {
		return false, err
	}
	l := newLocator(&w.cfg, w.topology)
	changes, err := w.checkOwnBlobs(ctx, l, due, now)
	unpaid := max(0, l.crossZoneBytes-changes*bytesPerChange)
	w.recheckAfter = now.Add(time.Duration(unpaid) * time.Second / recheckRate)
	return len(due) == recheckSize && changes > 0 && unpaid == 0, err
}

// scanBatch checks the next wanted blobs, and ends the scan after the last.
func (w *worker) scanBatch(ctx context.Context, now time.Time) error {
	var blobs []metadata.Want
	self, _ := w.topology.Node(w.cfg.ID)
	isDone := self.Weight == 0 // a node that owns nothing is no blob's reporter
	for pages := 0; !isDone && len(blobs) < batchSize && pages < 10; pages++ {
		page, err := w.cfg.Catalog.WantedUnsized(w.scan.after, batchSize)
		if err != nil {
			return err
		}
		for _, blob := range page {
			w.scan.after = blob.Digest
			if w.topology.reporter(blob.Digest) == w.cfg.ID {
				blobs = append(blobs, blob)
			}
		}
		isDone = len(page) == 0
	}
	if err := w.checkScanned(ctx, blobs, now); err != nil || !isDone {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ledger.finishScan()
	w.view, w.scan, w.scannedAt, w.scanTook = w.topology.view, nil, now, now.Sub(w.scan.began)
	return nil
}

// checkScanned locates blobs that a scan has listed, and records the results. It reads the uses only of blobs
// that seem at risk, because each use costs a random read. If any other blob has changed since it was listed,
// an event is already queued for the worker's next round.
func (w *worker) checkScanned(ctx context.Context, blobs []metadata.Want, now time.Time) error {
	ds := make([]digest.Digest, len(blobs))
	for i, blob := range blobs {
		ds[i] = blob.Digest
	}
	locations, err := w.scan.locator.locate(ctx, ds)
	if err != nil {
		return err
	}
	var suspects []digest.Digest
	for i, blob := range blobs {
		if w.topology.assessRisk(&locations[i], metadata.BlobUse{IsWanted: true, IsLost: blob.Lost}, now) != (risk{}) {
			suspects = append(suspects, blob.Digest)
		}
	}
	uses, err := w.cfg.Catalog.BlobUses(suspects) // after the members have answered, as in locateWanted
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, d := range ds {
		var r risk
		var since time.Time
		if len(suspects) > 0 && suspects[0] == d {
			r, since = w.topology.assessRisk(&locations[i], uses[0], now), w.riskBegan(&locations[i], uses[0].LinkedAt, now)
			suspects, uses = suspects[1:], uses[1:]
		}
		w.recordRisk(d, r, since, now, true)
	}
	return nil
}

// checkOwnBlobs locates the blobs among ds whose reporter is this node, and records their risks. It returns
// how many risks changed.
func (w *worker) checkOwnBlobs(ctx context.Context, l *locator, ds []digest.Digest, now time.Time) (changes int, err error) {
	for batch := range slices.Chunk(sortedSet(ds), batchSize) {
		own := slices.DeleteFunc(slices.Clone(batch), func(d digest.Digest) bool { return w.topology.reporter(d) != w.cfg.ID })
		locations, uses, err := l.locateWanted(ctx, own)
		if err != nil {
			return changes, err
		}
		w.mu.Lock()
		next := 0 // index of the next location; they are in the order of batch
		for _, d := range batch {
			var r risk
			var since time.Time
			if next < len(locations) && locations[next].digest == d {
				r, since = w.topology.assessRisk(&locations[next], uses[next], now), w.riskBegan(&locations[next], uses[next].LinkedAt, now)
				next++
			}
			if w.recordRisk(d, r, since, now, false) {
				changes++
			}
		}
		w.mu.Unlock()
	}
	return changes, nil
}

// recordRisk is ledger.recordRisk, and also queues a blob that has just lost its last live copy. The caller
// holds w.mu.
func (w *worker) recordRisk(d digest.Digest, r risk, since, now time.Time, fromScan bool) (changed bool) {
	if r.availability >= Unavailable && w.ledger.entries[d].availability < Unavailable {
		w.losses.add(d)
	}
	return w.ledger.recordRisk(d, r, since, now, fromScan)
}

// riskBegan estimates since when a blob has been at risk: since its push, unless an owner is down
// or the owners have changed. The time of the push is in the metadata, so it outlasts a restart.
func (w *worker) riskBegan(at *location, linkedAt, now time.Time) time.Time {
	switch {
	case linkedAt.After(now) || slices.ContainsFunc(at.owners, func(n ring.Node) bool { return n.Down }):
		return now
	case w.ownersMoved.After(linkedAt):
		return w.ownersMoved
	}
	return linkedAt
}

// announceDamaged asks the reporter of each blob in ds, which this node has discarded, to check that blob. It
// returns the blobs whose reporter is this node. A reporter that misses the request finds the missing copy in
// its next reconcile pass.
func (w *worker) announceDamaged(ctx context.Context, ds []digest.Digest) (own []digest.Digest) {
	byReporter := map[string][]digest.Digest{}
	for _, d := range ds {
		id := w.topology.reporter(d)
		byReporter[id] = append(byReporter[id], d)
	}
	for id, list := range byReporter {
		if id == w.cfg.ID || id == "" {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		if err := peer.Call(ctx, w.cfg.Client, peer.Request{Node: id, Path: Path, JSON: reportRequest{Damaged: list}}, nil); err != nil {
			w.cfg.Log.Debug("could not tell a member about damaged blobs", "member", id, "error", err)
		}
		cancel()
	}
	return byReporter[w.cfg.ID]
}
