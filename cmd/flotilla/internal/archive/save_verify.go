package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

const (
	// markBatchSize is how many bytes are read back before their marks are set, so that full disks need not wait for all.
	markBatchSize = 1 << 30
	// maxUnreadableObjects is how many unreadable objects a save skips before it assumes an outage and stops reading.
	maxUnreadableObjects = 20
	// verifyStallTimeout is how long verifyAll waits for the next byte. Servers report damage with errors that are
	// otherwise retried for minutes.
	verifyStallTimeout = 20 * time.Second
)

// errDamagedObjects ends a save whose snapshot lacks blobs that the next one can supply.
var errDamagedObjects = errors.New("objects did not match their digests when they were read back: check the bucket's server")

// verifyAll reads all objects without the lock, so that other saves go on. The mesh hears of each fault at once.
func (r *saveRun) verifyAll(ctx context.Context) error {
	stored, err := listBlobs(ctx, r.store)
	if err != nil {
		return err
	}
	all := slices.Sorted(maps.Keys(stored))
	total := stored.sum(all)

	var mu lock.Mutex // guards done, the findings in r, and the calls of OnVerified
	var done int64
	return bulk.Each(ctx, r.store.transfers(), all, nil, func(ctx context.Context, d digest.Digest) error {
		fault, err := r.findFault(ctx, d)
		if err != nil {
			return err
		}
		if fault != nil {
			mu.Lock()
			r.reportFault(ctx, d, fault)
			mu.Unlock()
			fault = r.confirmFault(ctx, d, fault)
		}

		mu.Lock()
		defer mu.Unlock()
		done += stored[d]
		r.OnVerified(done, total)
		if fault == nil {
			return nil
		}
		r.noteUnreadable(d, fault)
		return ctx.Err()
	})
}

// noteUnreadable has the next snapshot replace the object of d. Wrong bytes are no reason to delete it: a proxy may have
// sent them for the only sound copy.
func (r *saveRun) noteUnreadable(d digest.Digest, fault error) {
	if errors.Is(fault, errDamaged) && r.unreadable[d] == nil {
		r.Warn(fmt.Sprintf("the object of %s is damaged, or a proxy changes it; it is replaced if a disk has the blob", d))
	}
	r.unreadable[d] = fault
}

// findFault returns why d has failed twice while the server answered for the marker. err means an outage.
// It gives up as early as a node, because the good copies can be evicted until the mesh knows.
func (r *saveRun) findFault(ctx context.Context, d digest.Digest) (fault, err error) {
	store := r.store
	if bucket, isBucket := store.(*bucketStore); isBucket {
		store = bucket.withTimeouts(nodeRetryTimeout, verifyStallTimeout)
	}

	for range 2 {
		fault = verifyUnlessStalled(ctx, store, d)
		if isSoundOrGone(fault) {
			return nil, nil
		}

		_, err := readMarker(ctx, r.store) // it waits for the end of an outage
		if err != nil && !errors.Is(err, errNoMarker) {
			return nil, err
		}
	}
	return fault, ctx.Err()
}

// confirmFault returns nil if d can be read with more patience, so that throttling does not fail the command.
func (r *saveRun) confirmFault(ctx context.Context, d digest.Digest, fault error) error {
	if !errors.Is(fault, errDamaged) && isSoundOrGone(verifyUnlessStalled(ctx, r.store, d)) {
		return nil
	}
	return fault
}

// isSoundOrGone accepts an absent object, because it was pruned meanwhile, or compareMarks will miss it.
func isSoundOrGone(readErr error) bool { return readErr == nil || errors.Is(readErr, fs.ErrNotExist) }

func verifyUnlessStalled(ctx context.Context, store Store, d digest.Digest) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	opening := time.AfterFunc(verifyStallTimeout, cancel)
	content, _, err := store.open(ctx, blobName(d))
	opening.Stop()
	if err != nil {
		return err
	}
	defer content.Close()

	return copyVerified(io.Discard, &outbound.IdleReader{Body: content, Timeout: verifyStallTimeout, Abort: cancel}, d)
}

// reportFault only warns of a failure, because the save that follows replaces the object all the same.
func (r *saveRun) reportFault(ctx context.Context, d digest.Digest, fault error) {
	err := r.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{Unreadable: map[digest.Digest]string{d: fault.Error()}})
	if err != nil {
		r.Warn(fmt.Sprintf("the mesh has not recorded the fault of %s: %v", d, err))
		return
	}
	r.isReported[d] = true
}

// explainUnreadable returns an error if an object could be neither read nor replaced.
func (r *saveRun) explainUnreadable() error {
	if len(r.unreadable) == 0 {
		return nil
	}
	first := slices.Min(slices.Collect(maps.Keys(r.unreadable)))
	return fmt.Errorf("%s could be neither read nor replaced, such as %s (flotilla broken lists the affected images): %w",
		admin.Pluralize(len(r.unreadable), "object", "objects"), first, r.unreadable[first])
}

// recordDamage adds the objects with wrong bytes to the committed snapshot, so that it does not count them as whole.
func (s *saver) recordDamage(ctx context.Context) error {
	w := &s.writer
	hasDamage := false
	for _, d := range slices.Concat(w.linked, w.unlinked) {
		if errors.Is(s.unreadable[d], errDamaged) {
			w.unreadable[d] = errDamaged.Error()
			hasDamage = true
		}
	}
	if !hasDamage {
		return nil
	}

	w.info.Unreadable = w.unreadable
	return writeJSONFile(ctx, w.store, snapshotFileName(w.added.Snapshot, infoFile), w.info)
}

// markNewBlobs reads back the snapshot's objects that have no mark, because servers have confirmed damaged ones.
func (s *saver) markNewBlobs(ctx context.Context) error {
	w := &s.writer
	unmarked := slices.Concat(w.linked, w.unlinked)
	unmarked = slices.DeleteFunc(unmarked, func(d digest.Digest) bool { return !w.known.has(d) || s.isSaved[d] })

	check := &verification{totalBytes: w.known.sum(unmarked)}
	for len(unmarked) > 0 {
		count := 0
		size := int64(0)
		for count < min(len(unmarked), admin.MaxBucketBlobs) && size < markBatchSize {
			size += w.known[unmarked[count]]
			count++
		}
		verified, verifyErr := s.verifyObjects(ctx, unmarked[:count], check)
		s.hasFailedReadBack = check.hasDamage || check.unreadable > 0
		markErr := s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, Verified: verified})
		if err := cmp.Or(verifyErr, markErr); err != nil {
			return err
		}
		unmarked = unmarked[count:]
	}

	if check.hasDamage {
		return errDamagedObjects
	}
	// The node may not have sent an object again. If that has wrong bytes, the snapshot counts its blob as lost or missing.
	for _, d := range w.linked {
		if !s.isSaved[d] && s.unreadable[d] != nil && !errors.Is(s.unreadable[d], errDamaged) {
			return s.unreadable[d]
		}
	}
	return nil
}

// verification tracks the reading of a list of objects, across its batches.
type verification struct {
	doneBytes, totalBytes int64
	hasDamage             bool
	unreadable            int   // objects that could not be read
	firstFailure          error // of the first unreadable object
}

// verifyObjects records the faulty objects among blobs in check. It returns those that match their digests, also with an error.
func (s *saver) verifyObjects(ctx context.Context, blobs []digest.Digest, check *verification) (verified []digest.Digest, _ error) {
	err := verifyBlobs(ctx, s.writer.store, blobs, func(d digest.Digest, readErr error) error {
		check.doneBytes += s.writer.known[d]
		s.OnVerified(check.doneBytes, check.totalBytes)
		if readErr == nil {
			verified = append(verified, d)
			delete(s.unreadable, d)
			return nil
		}

		s.noteUnreadable(d, readErr)
		if errors.Is(readErr, errDamaged) {
			check.hasDamage = true
			return nil
		}

		check.unreadable++
		check.firstFailure = cmp.Or(check.firstFailure, readErr)
		if check.unreadable > maxUnreadableObjects {
			return check.firstFailure
		}
		return nil
	})
	slices.Sort(verified)
	return verified, err
}
