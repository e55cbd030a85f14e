package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Origin says what has become of the source of a blob that no repository links.
type Origin int

// The values of Origin. A backup includes the blobs of the last two that some member or the bucket holds.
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

// Bucket is the mesh's bucket; bucket.Service implements it.
type Bucket interface {
	IsConfigured() bool
	// Has reports whether d is marked as saved.
	Has(d digest.Digest) bool
	// FindUnlinked reports for each unlinked blob whether the bucket may have it, and whether it has lost it.
	FindUnlinked(ctx context.Context, ds []digest.Digest) (mayHave, isLost []bool)
}

// lastCopy is a blob of a mirrored image that no upstream can supply. The mesh may never have had it.
//
// A mesh with a bucket lists the other unlinked blobs too. Pruning then keeps their objects, which become last copies as
// soon as their upstream goes offline.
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
	if w.lastCopies, err = listLastCopies(ctx, w.snapshot.VisitUnlinked, w.cfg.Mirror, w.hasBucket()); err != nil {
		return fmt.Errorf("list the layers of mirrored images: %w", err)
	}
	return nil
}

func (w *archiveWriter) hasBucket() bool { return w.cfg.Bucket != nil && w.cfg.Bucket.IsConfigured() }

// listLastCopies returns the snapshot's last copies in the order of their digests.
func listLastCopies(ctx context.Context, visitUnlinked func(func(metadata.Want) error) error, mirror Mirror, hasBucket bool) (all []lastCopy, err error) {
	var batch []metadata.Want
	flush := func() error {
		origins, err := mirror.Origins(digestsOf(batch))
		for i, origin := range origins {
			if hasBucket || origin != OriginIrrelevant {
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

var errLostInBucket = errors.New("the bucket has lost the last copy")

// findUnheldLastCopies returns the last copies that the archive does not get. The value is errHolderSilent if the backup is
// incomplete without the blob, errLostInBucket for a known loss, and nil if it was evicted, was never pulled or is not needed.
func (w *archiveWriter) findUnheldLastCopies(ctx context.Context) (map[digest.Digest]error, error) {
	unheld := map[digest.Digest]error{}
	var needed []lastCopy
	for _, blob := range w.lastCopies {
		// A saver asks for a marked blob in order to replace its object.
		if blob.origin != OriginIrrelevant || w.cfg.Bucket.Has(blob.Digest) {
			needed = append(needed, blob)
		} else {
			unheld[blob.Digest] = nil
		}
	}

	for batch := range slices.Chunk(needed, batchSize) {
		if err := w.addUnheld(ctx, unheld, batch); err != nil {
			return nil, fmt.Errorf("locate the layers of mirrored images: %w", err)
		}
	}
	return unheld, nil
}

// addUnheld is findUnheldLastCopies for one batch.
func (w *archiveWriter) addUnheld(ctx context.Context, unheld map[digest.Digest]error, batch []lastCopy) error {
	ds := make([]digest.Digest, len(batch))
	for i, blob := range batch {
		ds[i] = blob.Digest
	}
	progress.SetDigest(ctx, ds[0])
	holders, isProven, err := w.cfg.Mirror.Locate(ctx, ds)
	if err != nil {
		return err
	}

	var mayBeSaved []digest.Digest
	for _, blob := range batch {
		switch {
		case len(holders[blob.Digest]) > 0:
			continue
		case isProven || blob.origin != OriginGone:
			unheld[blob.Digest] = nil
		default:
			unheld[blob.Digest] = errHolderSilent
		}
		if w.isReadFromBucket(blob) {
			mayBeSaved = append(mayBeSaved, blob.Digest)
		}
	}
	if len(mayBeSaved) == 0 {
		return nil
	}

	mayHave, isLost := w.cfg.Bucket.FindUnlinked(ctx, mayBeSaved)
	for i, d := range mayBeSaved {
		if isLost[i] {
			unheld[d] = errLostInBucket
		} else if mayHave[i] {
			delete(unheld, d)
		}
	}
	return nil
}

// isReadFromBucket reports whether the archive gets a blob that no member holds, provided that it has an object.
func (w *archiveWriter) isReadFromBucket(blob lastCopy) bool {
	if !w.hasBucket() {
		return false
	}
	return blob.origin == OriginGone || (blob.origin == OriginDeleted && w.cfg.Bucket.Has(blob.Digest))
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
