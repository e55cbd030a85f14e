package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// SavingMesh is the mesh whose bucket a save fills. client.Client implements it.
type SavingMesh interface {
	BeginBucketSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error)
	ContinueBucketSave(ctx context.Context, step admin.BucketSaveStep) error
	BucketBlobs(ctx context.Context) ([]admin.BucketBlob, error)
}

// SaveOptions describe one save.
type SaveOptions struct {
	Mesh   SavingMesh
	Status admin.BucketStatus
	Fetch  Fetcher

	Interval       time.Duration // until the next save
	KeepFor        time.Duration // how long pruning spares a snapshot
	Verify         bool          // read all objects, and not only the new ones
	AdoptSnapshots bool          // see admin.BucketSaveStart
	RewriteMarker  bool          // accept a directory that has lost its marker

	OnVerified func(bytes, total int64) // the progress of reading objects
	Warn       func(text string)
}

// Saved is the result of Save.
type Saved struct {
	Added
	Pruned      Pruned `json:"pruned,omitzero"`
	PruningHeld string `json:"pruningHeld,omitempty"`
}

const (
	maxPruneInterval = 24 * time.Hour
	// markBatchSize is how many bytes are read back before their marks are set, so that full disks need not wait for all.
	markBatchSize = 1 << 30
	// maxUnreadableObjects is how many unreadable objects a save skips before it assumes an outage and stops reading.
	maxUnreadableObjects = 20
	// endTimeout limits the report of a save that was interrupted.
	endTimeout = 10 * time.Second
)

// errDamagedObjects ends a save whose snapshot lacks blobs that the next one can supply.
var errDamagedObjects = errors.New("objects did not match their digests when they were read back: check the bucket's server")

// saver is one save, under the lock of the directory.
type saver struct {
	SaveOptions
	writer  snapshotWriter
	save    admin.BucketSave
	isSaved map[digest.Digest]bool // the mesh's marks
}

// Save adds a snapshot to the mesh's bucket, has its blobs marked as saved, and prunes if that is due. The result has a
// snapshot's name if one was committed, also with an error. The order of its steps is safe to interrupt anywhere:
//
//  1. The mesh records the snapshot's name, so that it can tell its own snapshots from those of a clone.
//  2. Blobs whose objects are gone lose their marks, so that no mark vouches for their new objects.
//  3. The blobs and the snapshot are written, as for a backup.
//  4. Each object without a mark is read back, and then marked.
//  5. Old snapshots go, and the objects that no other needs.
func Save(ctx context.Context, store Store, o SaveOptions) (Saved, error) {
	dir, err := lockDirectory(ctx, store, directoryClaim{
		marker:          directoryMarker{Format: bucketFormat, Mesh: o.Status.Mesh},
		mustExist:       o.Status.SavedBlobs > 0,
		acceptsUnmarked: o.RewriteMarker,
	})
	if err != nil {
		return Saved{}, err
	}
	defer func() {
		if err := dir.Unlock(ctx); err != nil {
			o.Warn("the lock was not released, so the next save may have to wait for it: " + err.Error())
		}
	}()
	if dir.HadLostMarker {
		o.Warn(fmt.Sprintf("%s had lost its file %s, which was written again: stop the lifecycle rule or job that deletes files there", store, markerFile))
	}
	saved, err := dir.saveOnce(ctx, o)
	if errors.Is(err, errDamagedObjects) {
		o.Verify = false
		return dir.saveOnce(ctx, o)
	}
	return saved, err
}

func (d *Directory) saveOnce(ctx context.Context, o SaveOptions) (saved Saved, err error) {
	s := &saver{SaveOptions: o, writer: snapshotWriter{Directory: d}}
	if err := s.begin(ctx); err != nil {
		return saved, err
	}
	var end admin.BucketSaveEnd
	saved.Added, err = s.addSnapshot(ctx)
	saved.PruningHeld = s.save.PruningHeld
	if err == nil {
		end.SavedAt = s.save.BeganAt
	}
	if err == nil && s.isPruningDue() {
		saved.Pruned, err = s.prune(ctx)
		end.IsPruned = err == nil
	}
	if err != nil {
		end.Failure = err.Error()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
	defer cancel()
	return saved, cmp.Or(err, s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, End: &end}))
}

func (s *saver) begin(ctx context.Context) (err error) {
	start := admin.BucketSaveStart{URL: s.Status.URL, AdoptSnapshots: s.AdoptSnapshots, IntervalSeconds: int64(s.Interval.Seconds())}
	if start.Snapshots, err = listSnapshots(ctx, s.writer.store); err != nil {
		return err
	}
	if start.Snapshot, err = s.writer.chooseName(ctx, time.Now()); err != nil {
		return err
	}
	s.writer.added.Snapshot = start.Snapshot
	s.save, err = s.Mesh.BeginBucketSave(ctx, start)
	return err
}

func (s *saver) addSnapshot(ctx context.Context) (_ Added, err error) {
	w := &s.writer
	if w.known, err = listBlobs(ctx, w.store); err != nil {
		return Added{}, err
	}
	var verifyErr error // an object that cannot be read must not keep new blobs from being saved
	if s.Verify {
		all := slices.Sorted(maps.Keys(w.known))
		check := &verification{totalBytes: w.known.sum(all)}
		_, err := s.verifyObjects(ctx, all, check)
		verifyErr = cmp.Or(err, check.firstFailure)
	}
	if err := s.reportSuspects(ctx); err != nil {
		return Added{}, err
	}
	received, err := w.receiveWithRetry(ctx, s.Fetch)
	if err != nil {
		return Added{}, err
	}
	if received.Stale { // it could lack marked blobs, which pruning would then delete
		return Added{}, errors.New("no leader confirms the metadata, so no snapshot was made: check flotilla status")
	}
	// The metadata may be from after a restore, or of a new mesh at the same address. Neither knows this save.
	if err := s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID}); err != nil {
		return Added{}, err
	}
	if err := w.commit(ctx, received); err != nil {
		return Added{}, err
	}
	if err := s.markNewBlobs(ctx); err != nil {
		return w.added, err
	}
	if !w.added.IsComplete() {
		return w.added, fmt.Errorf("the snapshot lacks %s: check flotilla status", admin.Pluralize(w.added.MissingTotal, "blob", "blobs"))
	}
	return w.added, verifyErr
}

// reportSuspects compares the mesh's marks with the listing, and sets s.isSaved.
func (s *saver) reportSuspects(ctx context.Context) error {
	marked, err := s.Mesh.BucketBlobs(ctx)
	if err != nil {
		return err
	}
	s.isSaved = make(map[digest.Digest]bool, len(marked))
	var suspects, archived []digest.Digest
	for _, blob := range marked {
		size, exists := s.writer.known[blob.Digest]
		if !exists || size != blob.Size {
			suspects = append(suspects, blob.Digest)
			continue
		}
		s.isSaved[blob.Digest] = true
		if s.isArchived(blob.Digest) && len(archived) < admin.MaxBucketBlobs {
			archived = append(archived, blob.Digest)
		}
	}
	if len(suspects) > 0 {
		s.Warn(fmt.Sprintf("the bucket has lost %s, such as %s; those that a disk still has are saved again",
			admin.Pluralize(len(suspects), "blob", "blobs"), suspects[0]))
	}
	for batch := range slices.Chunk(append(suspects, archived...), admin.MaxBucketBlobs) {
		if err := s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, Suspects: batch}); err != nil {
			return err
		}
	}
	// An old object without a mark could not be read back. The node sends its blob again if the snapshot needs that.
	maps.DeleteFunc(s.writer.known, func(d digest.Digest, _ int64) bool { return !s.isSaved[d] && s.isArchived(d) })
	return nil
}

func (s *saver) isArchived(d digest.Digest) bool {
	_, isArchived := s.writer.store.archived[blobName(d)]
	return isArchived
}

// markNewBlobs reads back the snapshot's objects that have no mark, because servers have confirmed damaged ones.
func (s *saver) markNewBlobs(ctx context.Context) error {
	w := &s.writer
	blobs, err := readBlobList(ctx, w.store, w.added.Snapshot)
	if err != nil {
		return err
	}
	var unmarked []digest.Digest
	for _, blob := range blobs {
		if w.known.has(blob.Digest) && !s.isSaved[blob.Digest] {
			unmarked = append(unmarked, blob.Digest)
		}
	}
	check := &verification{totalBytes: w.known.sum(unmarked)}
	for len(unmarked) > 0 {
		count := 0
		size := int64(0)
		for count < min(len(unmarked), admin.MaxBucketBlobs) && size < markBatchSize {
			size += w.known[unmarked[count]]
			count++
		}
		verified, verifyErr := s.verifyObjects(ctx, unmarked[:count], check)
		markErr := s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, Verified: verified})
		if err := cmp.Or(verifyErr, markErr); err != nil {
			return err
		}
		unmarked = unmarked[count:]
	}
	if check.hasDamage {
		return errDamagedObjects
	}
	return check.firstFailure
}

// verification tracks the reading of a list of objects, across its batches.
type verification struct {
	doneBytes, totalBytes int64
	hasDamage             bool
	unreadable            int   // objects that could not be read
	firstFailure          error // of the first unreadable object
}

// verifyObjects deletes the damaged objects among blobs, and records the unreadable ones in check. It returns those that
// match their digests, also with an error.
func (s *saver) verifyObjects(ctx context.Context, blobs []digest.Digest, check *verification) (verified []digest.Digest, _ error) {
	known := s.writer.known
	damaged, err := s.writer.removeDamagedAmong(ctx, blobs, func(d digest.Digest, readErr error) error {
		check.doneBytes += known[d]
		s.OnVerified(check.doneBytes, check.totalBytes)
		switch {
		case readErr == nil:
			verified = append(verified, d)
		case errors.Is(readErr, errDamaged):
			check.hasDamage = true
		default:
			check.unreadable++
			check.firstFailure = cmp.Or(check.firstFailure, readErr)
		}
		if check.unreadable > maxUnreadableObjects {
			return check.firstFailure
		}
		return nil
	})
	for _, d := range damaged {
		s.Warn(fmt.Sprintf("the object of %s was damaged, and was deleted", d))
		delete(known, d)
	}
	slices.Sort(verified)
	return verified, err
}

func (s *saver) isPruningDue() bool {
	sinceLast := s.save.BeganAt.Sub(s.save.PrunedAt).Abs()
	return s.save.PruningHeld == "" && sinceLast >= min(s.KeepFor, maxPruneInterval)
}

// prune keeps the new snapshot, which has all marked blobs, and the young ones.
func (s *saver) prune(ctx context.Context) (Pruned, error) {
	names, err := listSnapshots(ctx, s.writer.store)
	if err != nil {
		return Pruned{}, err
	}
	if len(names) == 0 || names[len(names)-1] != s.writer.added.Snapshot {
		return Pruned{}, errors.New("nothing was pruned, because the server does not list the new snapshot as the last one")
	}
	newest, _ := time.Parse(snapshotNameLayout, s.writer.added.Snapshot) // listSnapshots has checked it
	old, _ := slices.BinarySearch(names, newest.Add(-s.KeepFor).Format(snapshotNameLayout))
	return s.writer.Prune(ctx, len(names)-old)
}
