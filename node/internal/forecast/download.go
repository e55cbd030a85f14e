package forecast

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// minDeltaRate is the speed, in bytes of a blob per second, below which work on its delta counts as stalled.
const minDeltaRate = 128 << 10

// download is what each site of a class will download.
type download struct {
	size, bytes int64
	waiting     int64    // the part of bytes that waits for an unmetered link
	platforms   []string // nil if the sites take all of any image
	whole       []wholeLayer
}

type wholeLayer struct {
	admin.WholeLayer
	isChunked bool
}

// missingBlob is a blob that a class of sites lacks.
type missingBlob struct {
	oci.Descriptor
	repo, image string
	manifests   []bundle.Manifest // of the image
	waits       bool              // only images that wait for an unmetered link have it
}

// predictDownload returns what each site of a class will download. step names the class in the progress.
func (r *run) predictDownload(ctx context.Context, class *fleet.ReceiverClass, step string) (download, error) {
	has, err := r.listStoredBlobs(ctx, class)
	if err != nil {
		return download{}, err
	}
	missing, err := r.listMissingBlobs(ctx, class, has)
	if err != nil {
		return download{}, err
	}
	d := download{platforms: listPlatforms(class)}
	for _, blob := range missing {
		d.size += blob.Size
	}
	receiver := mesh.DeltaReceiver{Has: has, Formats: strings.Fields(class.Formats)}
	var done int64
	for _, blob := range missing {
		r.estimator.OnProgress = beginBlob(ctx, step, blob.Size, done, d.size)
		r.estimator.OnNotKept = func() {
			r.addNote("the centre's disk has no room to keep a delta of %s, so sites will wait while it is computed again", blob.image)
		}
		receiver.MayUseBase = func(base digest.Digest) bool { return r.MayUseAsDeltaBase(ctx, blob.repo, base, class.MayPull) }
		done += blob.Size
		bytes, result, err := r.predictBlob(ctx, blob, receiver, class.ReceiverTraits)
		if err != nil {
			return download{}, fmt.Errorf("delta for %s of %s: %w", blob.Digest, blob.image, err)
		}
		d.bytes += bytes
		if blob.waits {
			d.waiting += bytes
		}
		if reason := cost.FindWholeReason(blob.Size, bytes, result); reason != "" {
			isChunked := slices.ContainsFunc(blob.manifests, func(m bundle.Manifest) bool { return cost.IsChunked(m.Body, blob.Digest) })
			layer := admin.WholeLayer{Image: blob.image, Digest: blob.Digest, Size: blob.Size, Bytes: bytes, Reason: reason}
			d.whole = append(d.whole, wholeLayer{layer, isChunked})
		}
	}
	return d, nil
}

// beginBlob tells the client that a blob of the given size is next, after done of total bytes. It returns the function that
// reports the progress of its delta.
func beginBlob(ctx context.Context, class string, size, done, total int64) func(isQueued bool, percent int) {
	limit := progress.MaxWait + time.Duration(size/minDeltaRate)*time.Second
	report := func(isQueued bool, percent int) {
		step := "computing the deltas for " + class
		if isQueued {
			step = "queued behind other deltas, for " + class
		}
		progress.BeginWait(ctx, step, limit)
		progress.Set(ctx, done+size*int64(percent)/100, total)
	}
	report(false, 0)
	return report
}

// listMissingBlobs returns each blob once that the sites of a class want, and that is not in has.
func (r *run) listMissingBlobs(ctx context.Context, class *fleet.ReceiverClass, has map[digest.Digest]bool) (missing []missingBlob, _ error) {
	isListed := map[digest.Digest]bool{}
	isImmediate := map[digest.Digest]bool{}
	for i, entries := range class.Wanted {
		for _, entry := range entries {
			content, err := r.collectWanted(ctx, r.images[i].Name, entry)
			if err != nil {
				return nil, err
			}
			supplied := slices.DeleteFunc(slices.Clone(content.Optional), func(b oci.Descriptor) bool { return !r.isAtCentre(ctx, b.Digest) })
			for _, blob := range slices.Concat(content.Blobs, supplied) {
				isImmediate[blob.Digest] = isImmediate[blob.Digest] || !class.Waits[i]
				if !has[blob.Digest] && !isListed[blob.Digest] {
					isListed[blob.Digest] = true
					missing = append(missing, missingBlob{Descriptor: blob, repo: entry.Repo, image: r.images[i].Name, manifests: content.Manifests})
				}
			}
		}
	}

	for i := range missing {
		missing[i].waits = !isImmediate[missing[i].Digest]
	}
	return missing, nil
}

// predictBlob returns the bytes that will cross for a blob, and the result of its delta.
func (r *run) predictBlob(ctx context.Context, blob missingBlob, receiver mesh.DeltaReceiver, site fleet.ReceiverTraits) (int64, string, error) {
	switch {
	case site.TakesWhole(blob.Size):
		// A site that knows its link to be fast reports 1.
		if site.MinWholeSize > 1 {
			r.addNote("full downloads are assumed for sites on a local network of unknown speed; below 200 Mbit/s, they download deltas instead")
		}
		return blob.Size, admin.WholeFastLink, nil
	case !r.isAtCentre(ctx, blob.Digest):
		return blob.Size, admin.WholeNotFetched, context.Cause(ctx)
	}
	return r.estimator.Estimate(ctx, blob.repo, blob.Descriptor, receiver)
}

func (r *run) isAtCentre(ctx context.Context, d digest.Digest) bool {
	isHeld, isKnown := r.isHeld[d]
	if !isKnown {
		isHeld = r.Blobs.HasProvenCopy(ctx, d)
		r.isHeld[d] = isHeld
	}
	return isHeld
}

// listPlatforms returns the platforms that the sites of a class take, or nil if they take all of any image.
func listPlatforms(class *fleet.ReceiverClass) (platforms []string) {
	for _, entry := range slices.Concat(class.Wanted...) {
		if oci.SubjectOfTag(entry.Tag, entry.Digest) != "" {
			continue
		}
		if len(entry.Platforms) == 0 {
			return nil
		}
		platforms = append(platforms, entry.Platforms...)
	}
	slices.Sort(platforms)
	return slices.Compact(platforms)
}
