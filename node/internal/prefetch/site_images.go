package prefetch

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// maxUnheldImages limits admin.PinsStatus.Unheld.
const maxUnheldImages = 100

// isBlocked reports whether no site would get the image, so that it is neither fetched nor missed. If the blocks cannot be read,
// the image counts as needed.
func (s *Service) isBlocked(repo string, d digest.Digest) (isBlocked bool) {
	blocks, _ := s.loadBlocks()
	_ = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		blocked, err := blocks.FindImages(view)
		isBlocked = blocked.Has(repo, d)
		return err
	})
	return isBlocked
}

func (s *Service) loadBlocks() (blocks block.Set, _ error) {
	if s.cfg.LoadBlocks == nil {
		return blocks, nil
	}
	return s.cfg.LoadBlocks()
}

// needsPlatformManifests reports whether the upstream must be asked for platforms of the index d that p selects. For a pin
// of single images, the follower does that.
func (s *Service) needsPlatformManifests(ctx context.Context, p pin, repo string, d digest.Digest) bool {
	if p.selection == nil || !s.cfg.Mirror.Wants(repo) {
		return false
	}
	for v := range oci.Walk(ctx, d, s.cfg.newLoader(repo), oci.WalkFilter{Platforms: p.platforms}) {
		if v.State == oci.VisitMissing {
			return true
		}
	}
	return false
}

// addIncompleteSiteImages enqueues, on the leader, the images of pins for sites of which the mesh lacks a part.
func (w *worker) addIncompleteSiteImages(ctx context.Context, pins []pin) error {
	if !w.cfg.IsLeader() {
		w.hasLeftToLeader.Store(true)
		return nil
	}
	required, err := w.requiredImages(ctx, pins)
	for _, image := range required {
		diff, err := w.cfg.Mirror.Diff(ctx, image.repo, image.digest)
		needsManifests := func(i int) bool { return w.needsPlatformManifests(ctx, pins[i], image.repo, image.digest) }
		if err != nil || len(diff.Unlinked) > 0 || slices.ContainsFunc(image.pins, needsManifests) {
			w.queue.add(task{kind: taskSiteImage, repo: image.repo, digest: image.digest})
		}
	}
	return err
}

// fetchSiteImage handles a taskSiteImage. No zone needs a copy of its own, so the leader has the blobs sent to their owners.
func (w *worker) fetchSiteImage(ctx context.Context, t task, _ bool) error {
	w.linkFailures.forget(t)
	if !w.cfg.IsLeader() {
		w.hasLeftToLeader.Store(true)
		return nil
	}
	set, err := w.currentPins()
	if err != nil || !w.cfg.isMirrored(t.repo) {
		return err
	}
	pins, err := w.pinsOfManifest(set.forSites, t.repo, t.digest)
	if err != nil || len(pins) == 0 || w.isBlocked(t.repo, t.digest) {
		return err
	}
	var failure error
	for _, i := range pins {
		if p := set.forSites[i]; failure == nil && w.needsPlatformManifests(ctx, p, t.repo, t.digest) {
			_, _, failure = newManifestFetcher(&w.cfg, t.repo).fetchTree(ctx, t.digest, p.platforms)
		}
	}
	failure = cmp.Or(w.cfg.Mirror.KeepAtOwners(ctx, t.repo, t.digest), failure)
	if failure != nil && ctx.Err() == nil {
		diff, _ := w.cfg.Mirror.Diff(ctx, t.repo, t.digest) // without it, only the log has the failure
		w.linkFailures.record(t, diff.Unlinked, failure)
	}
	return failure
}

// unheldImage is an image of a pin for sites that the mesh could not supply without its upstream.
type unheldImage struct {
	admin.UnheldImage
	unlinked []oci.Descriptor
}

// findUnheldImages compares the pins for sites with this replica's links. It omits a manifest without a tag if an image
// of the result lacks the same blobs, as an index does for its platforms.
func (s *Service) findUnheldImages(ctx context.Context, pins []pin) (unheld []unheldImage, _ error) {
	required, err := s.requiredImages(ctx, pins)
	slices.SortStableFunc(required, func(a, b requiredImage) int {
		return cmp.Or(cmp.Compare(a.repo, b.repo), cmp.Compare(len(b.tags), len(a.tags)))
	})
	countedIn := map[digest.Digest]string{} // the last repository, by blob
	for _, image := range required {
		diff, err := s.cfg.Mirror.Diff(ctx, image.repo, image.digest)
		name := admin.UnheldImage{Repository: image.repo, Digest: image.digest, Tags: image.tags}
		one := unheldImage{name, diff.Unlinked}
		hasPlatform := func(i int) bool { return !s.indexLacksPinnedPlatforms(ctx, pins[i], image.repo, image.digest) }
		isNews := func(b oci.Descriptor) bool { return len(image.tags) > 0 || countedIn[b.Digest] != image.repo }
		switch {
		case err != nil && !oci.IsManifestUnknown(err):
			one.Why = "a manifest cannot be read"
		case diff.LacksImages && slices.ContainsFunc(image.pins, hasPlatform):
			one.Why = "no image of the index has come from its upstream yet"
		case slices.ContainsFunc(diff.Unlinked, isNews):
			one.Why = "blobs are missing"
		}
		if one.Why == "" || s.isBlocked(image.repo, image.digest) {
			continue
		}
		for _, b := range diff.Unlinked {
			countedIn[b.Digest] = image.repo
			one.MissingBytes += b.Size
		}
		unheld = append(unheld, one)
	}
	return unheld, cmp.Or(err, ctx.Err())
}

// addUnheldImages adds the result of findUnheldImages to status, with the failures that the members remember.
func (s *Service) addUnheldImages(ctx context.Context, pins []pin, status *admin.PinsStatus) error {
	unheld, err := s.findUnheldImages(ctx, pins)
	if err != nil || len(unheld) == 0 {
		return err
	}
	live := slices.DeleteFunc(slices.Collect(maps.Keys(s.cfg.memberNames())), s.cfg.Members.Down)
	causes := map[digest.Digest]string{}
	for _, failures := range s.cfg.CopyFailures(ctx, live) {
		for _, f := range failures {
			causes[f.Digest] = f.Why
		}
	}
	status.UnheldCount = len(unheld)
	for _, image := range unheld[:min(len(unheld), maxUnheldImages)] {
		for _, b := range image.unlinked {
			image.Why = cmp.Or(causes[b.Digest], image.Why)
		}
		status.Unheld = append(status.Unheld, image.UnheldImage)
	}
	return nil
}
