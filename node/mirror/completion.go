package mirror

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// A client pulls only the layers that it lacks, so another client could not start the image in an
// outage. The node that serves a blob therefore reports the image to the coordinator, which has the
// other blobs fetched in the background. They are cached like the first, and not linked.

// pullEvent is what a client has done with an image; see lookupRequest.Pulled.
type pullEvent string

const (
	pulledLayer pullEvent = "layer"
	// pulledConfig fetches no layer, because tools that only inspect an image read its config too.
	pulledConfig pullEvent = "config"
	pullFailed   pullEvent = "failed" // the mesh could not get a blob of the image
)

// imagePull is what a client has done with one image of a repository.
type imagePull struct {
	repo  string
	image digest.Digest
	event pullEvent
}

// pullMessage is one of the two messages about a pull that a node sends to the coordinator.
type pullMessage struct {
	imagePull
	isAnnouncement bool // otherwise it is the report after the download
}

// blobPull is a client's request for one blob of an image.
type blobPull struct {
	repo        string
	image, blob digest.Digest
}

// causeCompletion is the cause of a download that completes a pulled image. It yields to clients, and
// the statistics count it as CausePull.
const causeCompletion = "completion"

const (
	// maxCompletionBytes is the most that the mesh fetches for an image without being asked. A client may
	// want only one file of a large model.
	maxCompletionBytes = 16 << 30
	// maxCompletedBlobsAtOnce limits the blobs of one image that wait for the upstream's queue, or run.
	maxCompletedBlobsAtOnce = 64
	completionAttempts      = 10 // with the default delays, they take about 20 minutes
	// pullReportPauses is how long a reported image is not reported again, as a multiple of
	// Config.Pause: a minute by default.
	pullReportPauses = 12
	pullTTL          = time.Hour // longer than a pull takes
)

// reportPull tells the coordinator, in the background, that a client has requested a blob of an image.
// download is nil if this node already had the blob. Otherwise the report is sent after the download ends, so
// that the client's blob gets the bandwidth first.
func (m *Mirror) reportPull(ctx context.Context, u *upstreamConfig, req fetchRequest, download *fetchJob) {
	image := m.guessPulledImage(req.Repo, req.Digest)
	reportKey := func(event pullEvent) pullMessage { return pullMessage{imagePull: imagePull{req.Repo, image, event}} }
	isReported := func(event pullEvent) bool {
		_, ok := m.reportedPulls.Get(reportKey(event))
		return ok
	}
	if image == "" || (download == nil && isReported(pulledLayer)) {
		return
	}
	m.pullReports.TryStart(ctx, m.background, blobPull{req.Repo, image, req.Digest}, func(ctx context.Context) {
		event := m.classifyPull(ctx, req, image)
		if event == "" {
			return
		}
		if download != nil {
			if err := download.wait(ctx); errors.Is(err, oci.ErrDiskFull) || isAbandoned(err) {
				return // the client got its bytes, and the other blobs would meet the same limit
			} else if err != nil {
				event = pullFailed
			}
		}
		if isReported(event) {
			return
		}
		m.reportedPulls.Put(reportKey(event), struct{}{}, pullReportPauses*m.Pause)
		if _, err := m.askCoordinator(ctx, u, lookupRequest{Repo: req.Repo, Name: req.Name, Reference: image.String(), Pulled: event}); err != nil {
			m.reportedPulls.Remove(reportKey(event))
		}
	})
}

// classifyPull returns whether req is for the config or for a layer of image, or "" if the image is not known.
func (m *Mirror) classifyPull(ctx context.Context, req fetchRequest, image digest.Digest) pullEvent {
	if image == "" {
		return ""
	}
	switch parsed, _, err := m.readManifest(ctx, req.Repo, image); {
	case err != nil || len(parsed.Blobs) == 0:
		return ""
	case parsed.Blobs[0].Digest == req.Digest:
		return pulledConfig
	}
	return pulledLayer
}

// guessPulledImage returns the image that a client is probably pulling when it requests the blob d. If
// several images share d, it picks the image whose manifest this node served last. If this node served none
// of them, it returns "", and the request for another blob will identify the image.
func (m *Mirror) guessPulledImage(repo string, d digest.Digest) digest.Digest {
	candidates, _ := m.Catalog.NamedBy(repo, d) // an error leaves no candidate
	if len(candidates) == 1 {
		return candidates[0]
	}
	return m.RecentPulls.FindPulled(repo, func(image digest.Digest) bool { return slices.Contains(candidates, image) })
}

// completePulledImageAsync handles a pull report at the coordinator, and returns at once. In the background
// it fetches the rest of the image and then updates the tags that lag behind it. A report of a failed pull
// only marks the image as failing.
func (o *upstreamClient) completePulledImageAsync(ctx context.Context, q lookupRequest, image digest.Digest) {
	if q.Pulled == pullFailed {
		o.setImageFailing(q.Repo, image, true)
		return
	}
	key := imagePull{q.Repo, image, q.Pulled}
	if _, isDone := o.completedImages.Get(key); isDone {
		return
	}
	o.m.recordStartedPull(q.Repo, image, q.Pulled) // nothing was announced if the reporter had the blob
	o.completions.TryStart(ctx, o.m.background, key, func(ctx context.Context) {
		err := o.retryCompletion(ctx, func() error {
			err := o.completeImage(ctx, q, image)
			if err != nil || q.Pulled == pulledLayer {
				o.setImageFailing(q.Repo, image, err != nil && !errors.Is(err, oci.ErrDiskFull) && !isAbandoned(err))
			}
			return err
		})
		if err != nil {
			o.logIncomplete(ctx, q.Repo, image, err)
			return
		}
		o.completedImages.Put(key, struct{}{}, pullReportPauses*o.m.Pause)
		for _, root := range o.m.listManifestAndAncestors(q.Repo, image) {
			tags, _ := o.laggingTags.Get(reference{q.Repo, root.String()})
			for _, tag := range tags {
				o.catchUpTag(ctx, pendingMove{reference{q.Repo, tag}, root}, q.Name)
			}
		}
	})
}

// retryCompletion retries op while the upstream is unavailable or rate-limited. It stops if the upstream's
// settings change.
func (o *upstreamClient) retryCompletion(ctx context.Context, op func() error) error {
	mayPass := func(err error) bool { return isUnavailable(err) || isRateLimited(err) }
	return retryPolicy{attempts: completionAttempts, firstDelay: o.m.Pause, isRetryable: mayPass}.do(ctx, func() error {
		if u := o.m.upstreams.Current().ByFolder(o.u.Folder); u == nil || u.Revision != o.u.Revision {
			return upstreams.ErrChanged
		}
		return op()
	})
}

func (o *upstreamClient) logIncomplete(ctx context.Context, repo string, image digest.Digest, err error) {
	if ctx.Err() == nil {
		o.m.Log.Info("a pulled image stays incomplete in the cache until it is pulled again", "repository", repo, "digest", image, "error", err)
	}
}

// completeImage fetches what the mesh lacks of an image that a client is pulling.
func (o *upstreamClient) completeImage(ctx context.Context, q lookupRequest, d digest.Digest) error {
	view, err := o.m.inspectCache(ctx, q.Repo, d, oci.WalkFilter{})
	if err != nil || len(view.images) != 1 {
		return err
	}
	image := view.images[0]
	if q.Pulled == pulledConfig && len(image.missing) > 0 {
		return nil
	}
	return o.fetchMissingBlobs(ctx, q.Repo, q.Name, image)
}

// fetchMissingBlobs caches the missing blobs of an image, unless they exceed
// maxCompletionBytes in total. For blobs that the mesh has from other repositories, it obtains the proof of
// access now, because that would be impossible during an upstream outage.
func (o *upstreamClient) fetchMissingBlobs(ctx context.Context, repo, name string, image cachedImage) error {
	left := int64(maxCompletionBytes)
	for _, b := range image.missing {
		left -= b.Size
		if left < 0 {
			return nil
		}
	}

	// One download goes first, so that an upstream that fails gets no burst of requests.
	isMissing := digestSet{}
	for _, b := range image.missing {
		isMissing[b.Digest] = true
	}
	rest := image.Blobs
	if len(image.missing) > 0 {
		first := image.missing[0]
		if err := o.completeBlob(ctx, repo, name, first, true); err != nil {
			return err
		}
		rest = slices.DeleteFunc(slices.Clone(rest), func(b oci.Descriptor) bool { return b.Digest == first.Digest })
	}

	// A failure cancels the blobs that wait. Downloads that have begun go on at their fetchers.
	blobs, blobCtx := errgroup.WithContext(ctx)
	blobs.SetLimit(maxCompletedBlobsAtOnce)
	for _, b := range rest {
		blobs.Go(func() error { return o.completeBlob(blobCtx, repo, name, b, isMissing[b.Digest]) })
	}
	if err := blobs.Wait(); err != nil {
		return err
	}

	o.addCacheCopies(ctx, repo, image.Blobs)
	return nil
}

// completeBlob is fetchMissingBlobs for one blob.
func (o *upstreamClient) completeBlob(ctx context.Context, repo, name string, b oci.Descriptor, isMissing bool) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	req := fetchRequest{Repo: repo, Name: name, Digest: b.Digest, Size: b.Size, Cause: causeCompletion, isAdmitted: true}
	state := newProgress()
	if isMissing {
		release, err := o.limits.admitBackgroundBlob(ctx, b.Size, state.hasStarted.Load)
		if err != nil {
			return err
		}
		// Not requestFetch: a client that joined that job would not raise its priority at the fetcher.
		_, err = o.m.fetchOnAnyNode(ctx, o.u, req, state)
		release()
		if err != nil {
			return err
		}
	}
	if state.hasStarted.Load() {
		return nil // the fetcher has recorded the download
	}

	if err := o.m.authorizeBlob(ctx, o.u, req, true); err != nil {
		return err
	}
	o.m.provenance.RecordIfAuthorized(ctx, repo, b.Digest, false)
	return nil
}

// listManifestAndAncestors returns the manifest d, the indexes that list d, and the indexes that list those
// indexes.
func (m *Mirror) listManifestAndAncestors(repo string, d digest.Digest) []digest.Digest {
	parents, _ := m.Catalog.NamedBy(repo, d) // includes d; after an error, the tag's next check catches up
	roots := slices.Clone(parents)
	for _, parent := range parents {
		grandparents, _ := m.Catalog.NamedBy(repo, parent)
		roots = append(roots, grandparents...)
	}
	slices.Sort(roots)
	return slices.Compact(roots)
}

// cachedImage is the image of one platform, and what the mesh lacks of it.
type cachedImage struct {
	oci.Part
	missing []oci.Descriptor // blobs that are neither linked nor known to be on a node that is up
}

// cacheView is what the mesh has of an index or a single image.
type cacheView struct {
	images           []cachedImage   // those whose manifests the mesh has
	missingManifests []digest.Digest // the other selected entries of the index
	isUncertain      bool            // a member did not answer, and may have missing blobs
}

// locateTimeout limits the wait for the members' answers in locateBlobs.
const locateTimeout = 5 * time.Second

// locateBlobs calls Config.Locate, which must be set, for at most locateTimeout.
func (m *Mirror) locateBlobs(ctx context.Context, ds []digest.Digest) (holders map[digest.Digest][]string, isCertain bool) {
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	return m.Locate(ctx, ds)
}

// inspectCache reports which manifests and blobs the mesh lacks for the images under root that filter
// selects. It asks other members only about blobs that this node does not have.
func (m *Mirror) inspectCache(ctx context.Context, repo string, root digest.Digest, filter oci.WalkFilter) (view cacheView, err error) {
	parts, err := oci.Check(oci.Walk(ctx, root, m.localLoader(repo), filter), func(b oci.Descriptor) error {
		return absentUnless(m.Held(b.Digest) || m.isLinked(repo, b, false))
	})
	if err != nil {
		return view, err
	}
	for _, child := range parts.Missing(oci.PartManifest) {
		view.missingManifests = append(view.missingManifests, child.Digest)
	}
	for _, image := range parts.Images() {
		view.images = append(view.images, cachedImage{image, parts.MissingBlobsOf(image)})
	}
	var elsewhere []digest.Digest
	for _, b := range parts.MissingBlobs() {
		elsewhere = append(elsewhere, b.Digest)
	}
	if len(elsewhere) == 0 || m.Locate == nil {
		return view, nil
	}
	holders, isCertain := m.locateBlobs(ctx, elsewhere)
	for i := range view.images {
		image := &view.images[i]
		image.missing = slices.DeleteFunc(image.missing, func(b oci.Descriptor) bool { return len(holders[b.Digest]) > 0 })
	}
	view.isUncertain = !isCertain
	return view, nil
}
