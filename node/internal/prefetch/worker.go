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

	"github.com/flotilla-registry/flotilla/internal/oci"
	upstreamqueue "github.com/flotilla-registry/flotilla/mesh/upstream/queue"
	"github.com/flotilla-registry/flotilla/node/internal/block"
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
	// maxRepoEvents is the size of the queue from which on a scan replaces the tasks of further repositories.
	maxRepoEvents = 10_000

	// parallelImages is high, because a small image only waits for round trips. Packages mirror and mesh decide
	// how many of the images' blobs are copied at once.
	parallelImages   = 64
	parallelReleases = 16
)

// errNotYet makes a task run again later without a log line: it waits for another node or event.
var errNotYet = errors.New("not yet")

// OnNamed is the catalog's callback for a manifest that was stored or tagged, or with an empty
// repo, for a change of the settings. It runs on Raft's goroutine, so it only enqueues.
func (s *Service) OnNamed(repo string, d digest.Digest) {
	if repo != "" {
		// If these pins are out of date, a full scan is due, which reads the manifests after the pins.
		set := s.pins.Last()
		if set == nil || len(pinsOfRepo(set.withSites, repo)) == 0 {
			return
		}
		s.addRepoTask(taskRelease, repo) // a tag may have left an image
		s.addFollowTasks(set, repo)
		if len(pinsOfRepo(set.forSites, repo)) > 0 {
			s.queue.addWithLimit(task{kind: taskSiteImage, repo: repo, digest: d}, maxImageEvents) // the scan finds a dropped one
			s.addRepoTask(taskScanRepo, repo)
		}
		if len(pinsOfRepo(set.own, repo)) == 0 {
			return
		}
		s.addRepoTask(taskScanRepo, repo) // a tag may have reached an image whose attachments came first
		if s.queue.addWithLimit(task{kind: taskImage, repo: repo, digest: d}, maxImageEvents) {
			return
		}
		s.droppedEvents.Store(true)
	}
	s.queue.add(task{kind: taskScan})
}

// addFollowTasks enqueues a task for each followed pin that matches repo, so that the follower checks whether
// the repository's tags have changed.
func (s *Service) addFollowTasks(set *pinSet, repo string) {
	name := oci.Components(repo)
	delay := time.Duration(s.repoTaskDelay.Load())
	for rule, p := range set.followed {
		if delay > 0 && p.repos.Match(name) {
			s.queue.addAfter(rule.task(), delay, maxRepoEvents) // if it is dropped, the next check is still due
		}
	}
}

// OnLinkChange is the catalog's callback for a change that may leave a provisional link of repo
// without a use, or with isReleased, a pinned image without a link. It runs on Raft's goroutine, so
// it only enqueues.
func (s *Service) OnLinkChange(repo string, isReleased bool) {
	if isReleased {
		s.addRepoTask(taskScanRepo, repo)
		return
	}
	s.addRepoTask(taskRelease, repo)
	if set := s.pins.Last(); set != nil {
		s.addFollowTasks(set, repo) // a tag may have been deleted
		if len(pinsOfRepo(set.forSites, repo)) > 0 {
			s.addRepoTask(taskScanRepo, repo) // an older tag may be among the newest now
		}
	}
}

// addRepoTask enqueues, after a delay, a task that reads a whole repository, so that one run covers a burst
// of events. Before Run has started it does nothing, because the first scan covers those events.
func (s *Service) addRepoTask(kind taskKind, repo string) {
	if delay := time.Duration(s.repoTaskDelay.Load()); delay > 0 && !s.queue.addAfter(task{kind: kind, repo: repo}, delay, maxRepoEvents) {
		s.droppedEvents.Store(true)
		s.queue.add(task{kind: taskScan})
	}
}

// worker handles the tasks of a Service.
type worker struct {
	*Service
	follower      *follower
	fetchTurns    upstreamqueue.Queue // of the blobs of fetch requests
	scanned       scanInputs          // of the last successful scan; used only by scan
	isFullScanDue atomic.Bool
	// hasLeftToLeader means that this node left a release, or an image for sites, to the leader. If it becomes
	// the leader, it scans, because the last one may not have finished.
	hasLeftToLeader atomic.Bool
}

// Run handles the queued tasks until ctx ends.
func (s *Service) Run(ctx context.Context) {
	w := &worker{Service: s, follower: &follower{Service: s, schedules: map[followRule]followSchedule{}}}
	s.repoTaskDelay.Store(int64(s.retryDelay()))
	defer s.queue.stopTimers()
	defer s.repoTaskDelay.Store(0)
	var running sync.WaitGroup
	defer running.Wait()
	start := func(kind taskKind, limit int64, failure string, handle taskHandler) {
		running.Go(func() {
			s.queue.serve(ctx, kind, limit, s.retryDelay(), func(ctx context.Context, t task, isRetry bool) error {
				err := handle(ctx, t, isRetry)
				if err != nil && ctx.Err() == nil && !errors.Is(err, errNotYet) && !errors.Is(err, mirror.ErrReleaseNotDue) {
					s.cfg.Log.Info(failure+"; retrying", "repository", t.repo, "tag", t.tag, "digest", t.digest, "error", err)
				}
				return err
			})
		})
	}

	fetchImage := serializeCostly(w.hasLargeManifests, w.fetchPinnedBlobs)
	fetchSiteImage := serializeCostly(w.hasLargeManifests, w.fetchSiteImage)
	release := serializeCostly(w.hasManyTags, w.releaseUnpinnedLinks)
	start(taskScan, 1, "could not compare the pins with the stored images", w.scanPins)
	start(taskImage, parallelImages, "a pinned image is still incomplete", fetchImage)
	start(taskSiteImage, parallelImages, "an image that is pinned for sites is still incomplete", fetchSiteImage)
	start(taskRelease, parallelReleases, "could not release an image that is no longer pinned", release)
	start(taskScanRepo, 1, "could not compare the pins with the stored images", w.scanRepo)
	start(taskSummary, 1, "could not compare the pins with the stored images", s.summarizePins)
	start(taskFollow, parallelFollows, "could not compare a pin with its upstream", w.follower.checkUpstreamIfDue)
	start(taskFollowTag, parallelTagFollows, "could not compare a pin with its upstream", w.follower.checkUpstreamIfDue)
	start(taskBlob, parallelBlobFetches, "", w.fetchRequestedBlob) // it logs its own failures

	scans := time.NewTicker(scanInterval)
	leaderChecks := time.NewTicker(s.retryDelay())
	defer scans.Stop()
	defer leaderChecks.Stop()
	for isScanDue := true; ; {
		if isScanDue {
			w.isFullScanDue.Store(true)
			s.queue.add(task{kind: taskScan})
		}
		select {
		case <-scans.C:
			isScanDue = true
		case <-leaderChecks.C:
			w.follower.enqueueDue()
			isScanDue = w.hasLeftToLeader.Load() && s.cfg.IsLeader() && w.hasLeftToLeader.Swap(false)
		case <-ctx.Done():
			return
		}
	}
}

func (s *Service) retryDelay() time.Duration { return cmp.Or(s.cfg.RetryDelay, defaultRetryDelay) }

// scanInputs holds the settings on which the result of a scan depends.
type scanInputs struct {
	own, all  []pin
	upstreams map[string]uint64 // revision by folder
	blocks    block.Set         // they decide which tags are the newest for sites
}

func equalPins(a, b []pin) bool {
	return slices.EqualFunc(a, b, func(a, b pin) bool {
		return a.Pin == b.Pin && a.resolvedRepo == b.resolvedRepo && a.selection.equals(b.selection)
	})
}

// needsFullScan reports whether the images may need work that they did not need at the scan before.
func (now scanInputs) needsFullScan(before scanInputs) bool {
	return !equalPins(now.all, before.all) || !maps.Equal(now.upstreams, before.upstreams) || !now.blocks.HasSameDigests(before.blocks)
}

// scanPins runs after every change of the settings, and enqueues the work that changed pins or upstreams
// require. Most changes do not concern pins; such changes cause no reads of images, and end no back-off.
func (w *worker) scanPins(ctx context.Context, _ task, _ bool) error {
	set, err := w.currentPins()
	if err != nil {
		return err
	}
	now := scanInputs{own: set.own, all: set.withSites, upstreams: w.cfg.Mirror.UpstreamRevisions()}
	if now.blocks, err = w.loadBlocks(); err != nil {
		return err
	}
	if !maps.Equal(now.upstreams, w.scanned.upstreams) {
		w.follower.makeAllDue()
	}
	w.follower.enqueueDue()
	hasDropped := w.droppedEvents.Swap(false)
	if hasDropped || !equalPins(now.own, w.scanned.own) {
		w.cfg.Blobs.Wake() // the reconciliation pass copies all pinned blobs that are linked
	}
	if w.isFullScanDue.Swap(false) || hasDropped || now.needsFullScan(w.scanned) {
		if err := w.enqueueFetchesAndReleases(ctx, set); err != nil {
			w.isFullScanDue.Store(true)
			return err
		}
	}
	w.scanned = now
	return nil
}

// enqueueFetchesAndReleases enqueues the incomplete images that this zone's pins require. On the leader it
// also enqueues those for sites and a release task for each releasable repository, and deletes the outcomes of removed pins.
func (w *worker) enqueueFetchesAndReleases(ctx context.Context, set *pinSet) error {
	if err := w.addIncompleteImages(ctx, set.own); err != nil {
		return err
	}
	if !w.cfg.IsLeader() {
		w.hasLeftToLeader.Store(true)
		return nil
	}
	repos, err := w.cfg.Mirror.ReleasableRepos(ctx)
	for _, repo := range repos {
		w.queue.add(task{kind: taskRelease, repo: repo})
	}
	return cmp.Or(err, w.addIncompleteSiteImages(ctx, set.forSites), w.deleteUnusedOutcomes(ctx, set))
}

// scanRepo enqueues the incomplete images that this zone's pins and those for sites require in one repository.
func (w *worker) scanRepo(ctx context.Context, t task, _ bool) error {
	set, err := w.currentPins()
	if err != nil || !w.cfg.isMirrored(t.repo) {
		return err
	}
	only, err := oci.ParsePattern(t.repo)
	if err != nil {
		return nil // no pin can match such a name
	}
	narrow := func(pins []pin) (narrowed []pin) {
		for _, i := range pinsOfRepo(pins, t.repo) {
			p := pins[i]
			p.repos = only
			narrowed = append(narrowed, p)
		}
		return narrowed
	}
	return cmp.Or(w.addIncompleteImages(ctx, narrow(set.own)), w.addIncompleteSiteImages(ctx, narrow(set.forSites)))
}

func (w *worker) addIncompleteImages(ctx context.Context, pins []pin) error {
	required, err := w.requiredImages(ctx, pins)
	if err != nil {
		return err
	}
	for _, image := range required {
		if diff, err := w.cfg.Mirror.Diff(ctx, image.repo, image.digest); err != nil || !diff.IsComplete() {
			w.queue.add(task{kind: taskImage, repo: image.repo, digest: image.digest})
		}
	}
	return nil
}

// fetchPinnedBlobs fetches the blobs of a pinned image for which this node is a keeper. It returns only a
// failure to link the blobs of a mirrored image, which the queue retries. The reconciliation pass retries
// blobs that are already linked.
func (w *worker) fetchPinnedBlobs(ctx context.Context, t task, isRetry bool) (linkErr error) {
	w.linkFailures.forget(t)
	if w.cfg.isMirrored(t.repo) {
		linkErr = w.linkPinnedImage(ctx, t, isRetry)
	}
	var copyErr error
	sawAll, err := w.cfg.Catalog.Parts(t.repo, t.digest, func(blobs []digest.Digest) error {
		copyErr = cmp.Or(w.cfg.Blobs.Keep(ctx, t.repo, blobs), copyErr) // Keep skips blobs that are not pinned
		return ctx.Err()
	})
	if err = cmp.Or(err, copyErr); (err != nil || !sawAll) && ctx.Err() == nil {
		w.cfg.Log.Info("a pinned image is still incomplete; retrying", "repository", t.repo, "digest", t.digest, "error", err)
		w.cfg.Blobs.Wake()
	}
	return linkErr
}

// linkPinnedImage copies this node's share of the missing blobs of a mirrored manifest, if a pin of this zone
// covers the manifest. It returns errNotYet while other keepers have work left, so that this node takes over
// if one of them fails.
func (w *worker) linkPinnedImage(ctx context.Context, t task, isRetry bool) error {
	set, err := w.currentPins()
	if err != nil {
		return err
	}
	pins, err := w.pinsOfManifest(set.own, t.repo, t.digest)
	if err != nil || len(pins) == 0 {
		return err
	}
	diff, err := w.cfg.Mirror.Diff(ctx, t.repo, t.digest)
	if oci.IsManifestUnknown(err) {
		return nil // the manifest has been deleted
	}
	if err != nil || diff.IsComplete() {
		return err
	}
	if diff.LacksImages {
		pins = slices.DeleteFunc(pins, func(i int) bool { return w.indexLacksPinnedPlatforms(ctx, set.own[i], t.repo, t.digest) })
		if len(pins) == 0 {
			return nil
		}
		// The follower, or the client that pulls the index, is about to request its images. So they
		// are requested here only after one back-off.
		if isRetry {
			if err := w.fetchPlatformsOfIndex(ctx, set.own[pins[0]], t); err != nil {
				return err
			}
		}
	}
	keepErr := w.cfg.Mirror.Keep(ctx, t.repo, t.digest)
	if diff, err = w.cfg.Mirror.Diff(ctx, t.repo, t.digest); err == nil && keepErr != nil && ctx.Err() == nil {
		w.linkFailures.record(t, diff.Unlinked, keepErr)
	}
	if err == nil && !diff.IsComplete() {
		err = errNotYet
	}
	return cmp.Or(keepErr, err)
}

// fetchPlatformsOfIndex fetches the child images of an index that is stored without them: for the pin's
// platforms, or for this node's platform if the pin names none.
func (w *worker) fetchPlatformsOfIndex(ctx context.Context, p pin, index task) (err error) {
	ref := oci.Reference{Digest: index.digest}
	if len(p.platforms) == 0 {
		return w.cfg.Mirror.Want(ctx, index.repo, ref, nil)
	}
	for _, platform := range p.platforms {
		err = cmp.Or(err, w.cfg.Mirror.Want(ctx, index.repo, ref, &platform))
	}
	return err
}

// releaseUnpinnedLinks removes the links of a repository that no pin requires any more. Only the
// leader does so, to spare the upstream the same requests from every node.
func (w *worker) releaseUnpinnedLinks(ctx context.Context, t task, _ bool) error {
	if !w.cfg.IsLeader() {
		w.hasLeftToLeader.Store(true)
		return nil
	}
	return w.cfg.Mirror.ReleaseUnrequired(ctx, t.repo)
}
