package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Origin says what has become of the source of a blob that no repository links.
type Origin int

// The values of Origin. A backup includes the blobs of the last two that some member holds.
const (
	// OriginIrrelevant means that an upstream can supply the blob, or that no mirrored image has it.
	OriginIrrelevant Origin = iota
	// OriginDeleted means that the upstream has deleted the image's tag. The mesh evicts such blobs last.
	OriginDeleted
	// OriginGone means that the upstream is offline or removed, or may no longer be asked for the
	// repository. The mesh never evicts the last copy.
	OriginGone
)

// Mirror knows the mirrored images of the mesh.
type Mirror interface {
	// Origins returns the Origin of each of ds.
	Origins(ds []digest.Digest) ([]Origin, error)
	// Locate asks the members for ds. isProven is false if a member did not answer.
	Locate(ctx context.Context, ds []digest.Digest) (holders map[digest.Digest][]string, isProven bool, err error)
}

// lastCopy is a blob of a mirrored image that no upstream can supply. The mesh may never have had it.
type lastCopy struct {
	metadata.Want
	origin Origin
}

// batchSize is how many blobs are listed or looked up at once.
const batchSize = 1000

// findLastCopies sets w.lastCopies.
func (w *archiveWriter) findLastCopies(ctx context.Context) (err error) {
	if w.cfg.Mirror == nil {
		return nil
	}
	if w.lastCopies, err = listLastCopies(ctx, w.snapshot.VisitUnlinked, w.cfg.Mirror); err != nil {
		return fmt.Errorf("list the layers of mirrored images: %w", err)
	}
	return nil
}

// listLastCopies returns the snapshot's last copies in the order of their digests.
func listLastCopies(ctx context.Context, visitUnlinked func(func(metadata.Want) error) error, mirror Mirror) (all []lastCopy, err error) {
	var batch []metadata.Want
	flush := func() error {
		origins, err := mirror.Origins(digestsOf(batch))
		for i, origin := range origins {
			if origin != OriginIrrelevant {
				all = append(all, lastCopy{batch[i], origin})
			}
		}
		batch = batch[:0]
		return cmp.Or(err, ctx.Err())
	}
	err = visitUnlinked(func(blob metadata.Want) error {
		batch = append(batch, blob)
		if len(batch) < batchSize {
			return nil
		}
		progress.SetDigest(ctx, blob.Digest)
		return flush()
	})
	if err == nil {
		err = flush()
	}
	return all, err
}

func digestsOf(blobs []metadata.Want) []digest.Digest {
	ds := make([]digest.Digest, len(blobs))
	for i, blob := range blobs {
		ds[i] = blob.Digest
	}
	return ds
}

// withLastCopies is a blobLister that adds last copies to the linked blobs.
type withLastCopies struct {
	blobLister
	lastCopies []lastCopy
}

// Wanted implements blobLister.
func (l withLastCopies) Wanted(after digest.Digest, n int) ([]metadata.Want, error) {
	page, err := l.blobLister.Wanted(after, n)
	if err != nil {
		return nil, err
	}
	first, isFound := slices.BinarySearchFunc(l.lastCopies, after, func(c lastCopy, d digest.Digest) int { return cmp.Compare(c.Digest, d) })
	if isFound {
		first++
	}
	isLastPage := len(page) == 0
	merged := slices.Clone(page)
	for _, blob := range l.lastCopies[first:min(first+n, len(l.lastCopies))] {
		if isLastPage || blob.Digest < page[len(page)-1].Digest {
			merged = append(merged, blob.Want)
		}
	}
	slices.SortFunc(merged, func(a, b metadata.Want) int { return cmp.Compare(a.Digest, b.Digest) })
	return merged[:min(n, len(merged))], nil
}

// errHolderSilent is why a last copy is missing whose absence from the mesh cannot be proved.
var errHolderSilent = oci.ErrUnavailable.Because("its upstream cannot supply it, and its last copy may be on a member that does not answer")

// findUnheldLastCopies returns the last copies that no live member holds. The value is errHolderSilent if
// the backup is incomplete without the blob, and nil if it was evicted or never pulled.
func (w *archiveWriter) findUnheldLastCopies(ctx context.Context) (map[digest.Digest]error, error) {
	unheld := map[digest.Digest]error{}
	for batch := range slices.Chunk(w.lastCopies, batchSize) {
		ds := make([]digest.Digest, len(batch))
		for i, blob := range batch {
			ds[i] = blob.Digest
		}
		progress.SetDigest(ctx, ds[0])
		holders, isProven, err := w.cfg.Mirror.Locate(ctx, ds)
		if err != nil {
			return nil, fmt.Errorf("locate the layers of mirrored images: %w", err)
		}
		for _, blob := range batch {
			switch {
			case len(holders[blob.Digest]) > 0:
			case isProven || blob.origin != OriginGone:
				unheld[blob.Digest] = nil
			default:
				unheld[blob.Digest] = errHolderSilent
			}
		}
	}
	return unheld, nil
}

// writeLastCopyList writes admin.BackupLastCopiesEntry, unless it would be empty.
func (w *archiveWriter) writeLastCopyList() error {
	if len(w.lastCopies) == 0 {
		return nil
	}
	var list bytes.Buffer
	for _, blob := range w.lastCopies {
		fmt.Fprintln(&list, blob.Digest)
	}
	return w.writeEntry(admin.BackupLastCopiesEntry, int64(list.Len()), &list)
}
