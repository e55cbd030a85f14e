package prefetch

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	defaultRetryDelay = 5 * time.Second
	// scanInterval is the time between scans without an event. They find what no event reports,
	// such as a link that was deleted.
	scanInterval = 10 * time.Minute
	// maxImageEvents limits the stored manifests that wait for the worker. A scan and a
	// reconciliation pass find the rest.
	maxImageEvents = 1000
)

// errNotYet makes a task run again later without a log line: it waits for another node or event.
var errNotYet = errors.New("not yet")

// OnNamed is the catalog's callback for a manifest that was stored or tagged, or with an empty
// repo, for a change of the settings. It runs on Raft's goroutine, so it only enqueues.
func (s *Service) OnNamed(repo string, d digest.Digest) {
	if repo != "" {
		// If these pins are out of date, a full scan is due, which reads the manifests after the pins.
		if set := s.pins.Last(); set == nil || len(pinsOfRepo(set.own, repo)) == 0 {
			return
		}
		if s.queue.addWithLimit(task{kind: taskImage, repo: repo, digest: d}, maxImageEvents) {
			return
		}
		s.droppedEvents.Store(true)
	}
	s.queue.add(task{kind: taskScan})
}

// worker handles the tasks of a Service.
type worker struct {
	*Service
	scanned       scanInputs // of the last successful scan; used only by scan
	isFullScanDue atomic.Bool
	// unchecked has the images that got links since their pins were last confirmed; used only by
	// linkPinnedImage.
	unchecked map[task]bool
}

// Run handles the queued tasks until ctx ends.
func (s *Service) Run(ctx context.Context) {
	w := &worker{Service: s, unchecked: map[task]bool{}}
	defer s.queue.stopTimers()
	var running sync.WaitGroup
	defer running.Wait()
	start := func(kind taskKind, failure string, handle taskHandler) {
		running.Go(func() {
			s.queue.serve(ctx, kind, cmp.Or(s.cfg.RetryDelay, defaultRetryDelay), func(ctx context.Context, t task, isRetry bool) error {
				err := handle(ctx, t, isRetry)
				if err != nil && ctx.Err() == nil && !errors.Is(err, errNotYet) && !errors.Is(err, mirror.ErrReleaseNotDue) {
					s.cfg.Log.Info(failure+"; retrying", "repository", t.repo, "tag", t.tag, "digest", t.digest, "error", err)
				}
				return err
			})
		})
	}
	start(taskScan, "could not compare the pins with the stored images", w.scan)
	start(taskResolve, "could not get a pinned image from its upstream", w.resolvePinnedTag)
	start(taskImage, "a pinned image is still incomplete", w.fetchImage)
	start(taskRelease, "could not release an image that is no longer pinned", w.releaseUnpinned)
	for range parallelBlobFetches {
		start(taskBlob, "", w.fetchRequestedBlob) // it logs its own failures
	}
	for {
		w.isFullScanDue.Store(true)
		s.queue.add(task{kind: taskScan})
		select {
		case <-time.After(scanInterval):
		case <-ctx.Done():
			return
		}
	}
}

// scanInputs holds the settings on which the result of a scan depends.
type scanInputs struct {
	own, all  []pin
	upstreams map[string]uint64                // revision by folder
	releases  map[mirror.PendingRelease]uint64 // revision by release
}

func equalPins(a, b []pin) bool {
	return slices.EqualFunc(a, b, func(a, b pin) bool { return a.Zone == b.Zone && a.pendingRelease() == b.pendingRelease() })
}

// needsFullScan reports whether the images may need work that they did not need at the scan before.
// A finished release counts, because it may have unlinked blobs of a pin that was added meanwhile.
func (now scanInputs) needsFullScan(before scanInputs) bool {
	for p := range before.releases {
		if now.releases[p] == 0 {
			return true
		}
	}
	return !equalPins(now.all, before.all) || !maps.Equal(now.upstreams, before.upstreams)
}

// scan follows every change of the settings. Most changes do not concern pins: they cause no reads
// of images, and end no back-off.
func (w *worker) scan(ctx context.Context, _ task, _ bool) error {
	set, err := w.currentPins()
	if err != nil {
		return err
	}
	now := scanInputs{own: set.own, all: set.all, upstreams: w.cfg.Mirror.UpstreamRevisions()}
	if now.releases, err = w.cfg.Mirror.PendingReleases(); err != nil {
		return err
	}
	hasDropped := w.droppedEvents.Swap(false)
	if hasDropped || !equalPins(now.own, w.scanned.own) {
		w.cfg.Blobs.Wake() // the reconciliation pass copies all pinned blobs that are linked
	}
	isFull := w.isFullScanDue.Swap(false) || hasDropped || now.needsFullScan(w.scanned)
	for p, revision := range now.releases {
		if set.isReleaseDue(p) && (isFull || revision != w.scanned.releases[p]) {
			w.queue.add(task{kind: taskRelease, repo: p.Repo, tag: p.Tag, digest: p.Digest})
		}
	}
	if isFull {
		if err := w.scanImages(ctx, set); err != nil {
			w.isFullScanDue.Store(true)
			return err
		}
	}
	w.scanned = now
	return nil
}

// scanImages enqueues the images that this zone's pins require and that are incomplete.
func (w *worker) scanImages(ctx context.Context, set *pinSet) error {
	for _, p := range set.own {
		if p.isExact() && w.cfg.Mirror.Wants(p.resolvedRepo) {
			w.queue.add(task{kind: taskResolve, repo: p.resolvedRepo, tag: p.Tag})
		}
	}
	required, err := w.requiredImages(ctx, set.own)
	if err != nil {
		return err
	}
	for _, image := range required {
		if diff, err := w.cfg.Mirror.Diff(ctx, image.repo, image.digest); err != nil || !diff.IsComplete() {
			w.queue.add(task{kind: taskImage, repo: image.repo, digest: image.digest})
		}
	}
	if w.cfg.IsLeader() { // the nodes of other zones may be down, or run an earlier version
		return w.recordAllPinReleases(ctx, set)
	}
	return w.recordPinReleases(ctx, set.own, required)
}

// isReleaseDue reports whether p is for a single image, or for a pin that no zone has any more.
func (set *pinSet) isReleaseDue(p mirror.PendingRelease) bool {
	return !slices.ContainsFunc(set.all, func(current pin) bool { return current.pendingRelease() == p })
}

// recordPinReleases stores a pending release for each pin that covers one of the images and has none.
func (w *worker) recordPinReleases(ctx context.Context, pins []pin, images []requiredImage) error {
	pending, err := w.cfg.Mirror.PendingReleases()
	if err != nil {
		return err
	}
	for _, image := range images {
		for _, i := range image.pins {
			p := pins[i].pendingRelease()
			if _, isStored := pending[p]; isStored {
				continue
			}
			if err := w.cfg.Mirror.RecordRelease(ctx, p); err != nil {
				return err
			}
			pending[p] = 0
		}
	}
	return nil
}

// recordAllPinReleases stores a pending release for each pin, of any zone, that covers mirrored
// images and has none yet. The release later unlinks those images when the pin is removed.
func (w *worker) recordAllPinReleases(ctx context.Context, set *pinSet) error {
	pending, err := w.cfg.Mirror.PendingReleases()
	if err != nil {
		return err
	}
	unrecorded := slices.DeleteFunc(slices.Clone(set.all), func(p pin) bool { return pending[p.pendingRelease()] != 0 })
	required, err := w.requiredImages(ctx, unrecorded)
	if err != nil {
		return err
	}
	return w.recordPinReleases(ctx, unrecorded, required)
}

// resolvePinnedTag stores the manifests of a tag that this zone pins exactly. Their arrival
// enqueues the image.
func (w *worker) resolvePinnedTag(ctx context.Context, t task, _ bool) error {
	set, err := w.currentPins()
	if err != nil || !slices.ContainsFunc(set.own, func(p pin) bool { return p.resolvedRepo == t.repo && p.Tag == t.tag }) {
		return err
	}
	return w.cfg.Mirror.Want(ctx, t.repo, oci.Reference{Tag: t.tag}, nil)
}

// fetchImage fetches those blobs of a pinned image whose keeper this node is. Only the links of a
// mirrored image are retried through the queue: the reconciliation pass retries linked blobs.
func (w *worker) fetchImage(ctx context.Context, t task, isRetry bool) (linkErr error) {
	if w.cfg.isMirrored(t.repo) {
		linkErr = w.linkPinnedImage(ctx, t, isRetry)
	}
	var copyErr error
	sawAll, err := w.cfg.Catalog.Parts(t.repo, t.digest, func(blobs []digest.Digest) error {
		copyErr = cmp.Or(w.cfg.Blobs.Keep(ctx, blobs), copyErr) // Keep skips blobs that are not pinned
		return ctx.Err()
	})
	if err = cmp.Or(err, copyErr); (err != nil || !sawAll) && ctx.Err() == nil {
		w.cfg.Log.Info("a pinned image is still incomplete; retrying", "repository", t.repo, "digest", t.digest, "error", err)
		w.cfg.Blobs.Wake()
	}
	return linkErr
}

// linkPinnedImage links the blobs of a mirrored manifest if a pin of this zone covers it. If the
// pin or the tag goes away during the download, its release may finish before the last links are
// made. So the pins are checked again afterwards, and the image gets a release of its own.
func (w *worker) linkPinnedImage(ctx context.Context, t task, isRetry bool) error {
	pins, image, err := w.ownPinsOf(t)
	if err != nil {
		return err
	}
	var linkErr error
	if len(image.pins) > 0 {
		if err := w.recordPinReleases(ctx, pins, []requiredImage{image}); err != nil {
			return err
		}
		linkErr = w.linkMissingBlobs(ctx, t, isRetry)
	}
	if !w.unchecked[t] {
		return linkErr
	}
	if err = w.cfg.Catalog.Sync(ctx); err == nil {
		_, image, err = w.ownPinsOf(t)
	}
	if err == nil && len(image.pins) == 0 {
		linkErr, err = nil, w.cfg.Mirror.RecordRelease(ctx, mirror.PendingRelease{Repo: t.repo, Digest: t.digest})
	}
	if err == nil {
		delete(w.unchecked, t)
	}
	return cmp.Or(err, linkErr)
}

// ownPinsOf returns this zone's pins, and which of them cover the manifest of t.
func (w *worker) ownPinsOf(t task) ([]pin, requiredImage, error) {
	image := requiredImage{repo: t.repo, digest: t.digest}
	set, err := w.currentPins()
	if err != nil {
		return nil, image, err
	}
	image.pins, err = w.pinsOfManifest(set.own, t.repo, t.digest)
	return set.own, image, err
}

// linkMissingBlobs copies this node's part of what the mesh lacks of a mirrored image. It returns
// errNotYet while other keepers have work left, so that this node takes over if one of them fails.
func (w *worker) linkMissingBlobs(ctx context.Context, t task, isRetry bool) error {
	diff, err := w.cfg.Mirror.Diff(ctx, t.repo, t.digest)
	if isNotStored(err) {
		return nil // the manifest has been deleted
	}
	if err != nil || diff.IsComplete() {
		return err
	}
	// A client that pulls an index is about to request its own platform, which may not be this
	// node's. So an index gets the default platform only after one back-off.
	if diff.LacksImages && isRetry {
		if err := w.cfg.Mirror.Want(ctx, t.repo, oci.Reference{Digest: t.digest}, nil); err != nil {
			return err
		}
	}
	w.unchecked[t] = true
	if err := w.cfg.Mirror.Keep(ctx, t.repo, t.digest); err != nil {
		return err
	}
	if diff, err = w.cfg.Mirror.Diff(ctx, t.repo, t.digest); err == nil && !diff.IsComplete() {
		return errNotYet
	}
	return err
}

// releaseUnpinned finishes a pending release. Only the leader does so, because two releases must
// not run at once. The other nodes keep the task, in case they become the leader.
func (w *worker) releaseUnpinned(ctx context.Context, t task, _ bool) error {
	p := mirror.PendingRelease{Repo: t.repo, Tag: t.tag, Digest: t.digest}
	set, err := w.currentPins()
	if err != nil {
		return err
	}
	pending, err := w.cfg.Mirror.PendingReleases()
	if _, isStored := pending[p]; err != nil || !isStored || !set.isReleaseDue(p) {
		return err
	}
	if !w.cfg.IsLeader() {
		return errNotYet
	}
	// An image that stays because of another pin must be released with that pin.
	if err := w.recordAllPinReleases(ctx, set); err != nil {
		return err
	}
	return w.cfg.Mirror.FinishRelease(ctx, p)
}
