package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// SavingMesh is the mesh whose bucket a save fills. client.Client implements it.
type SavingMesh interface {
	BucketStatus(ctx context.Context) (admin.BucketStatus, error)
	BeginBucketSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error)
	ContinueBucketSave(ctx context.Context, step admin.BucketSaveStep) error
	BucketBlobs(ctx context.Context) ([]admin.BucketBlob, error)
}

// SaveOptions describe one save.
type SaveOptions struct {
	Mesh          SavingMesh
	Status        admin.BucketStatus
	Fetch         Fetcher
	FetchMetadata Fetcher // requests an archive without blobs

	Interval       time.Duration // until the next save
	IsSingle       bool          // see admin.BucketSaveStart
	KeepFor        time.Duration // how long pruning spares a snapshot
	QuotaTimeout   time.Duration // how long a server may take to count freed space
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

// endTimeout limits the report of a save that was interrupted.
const endTimeout = 10 * time.Second

// saveRun is one call of Save, which may take several snapshots.
type saveRun struct {
	SaveOptions
	store Store

	unreadable map[digest.Digest]error // objects that could not be read or had wrong bytes, and have not been replaced since
	isReported map[digest.Digest]bool  // the mesh has recorded these faults
	rewritten  map[digest.Digest]bool  // objects that were written again since their lifecycle rule has gone
	pruned     Pruned
	hasLocked  bool // the last call of lockAndSave got the lock
}

// saver takes one snapshot, under the lock of the directory.
type saver struct {
	*saveRun
	writer  snapshotWriter
	save    admin.BucketSave
	isSaved map[digest.Digest]bool // the mesh's marks, except those of objects that are to be replaced

	hasFailedReadBack bool // another snapshot would replace an object
	needsRewriting    bool // the objects still have the expiry of a rule that has gone
}

// Save adds a snapshot to the mesh's bucket, has its blobs marked as saved, and prunes if that is due. The result has a
// snapshot's name if one was committed, also with an error. The order of its steps is safe to interrupt anywhere:
//
//  1. The mesh records the snapshot's name, so that it can tell its own snapshots from those of a clone.
//  2. Blobs whose objects are gone lose their marks, so that no mark vouches for their new objects.
//  3. The blobs and the snapshot are written, as for a backup. That replaces the faulty objects whose blobs a disk has.
//  4. The mesh learns of lifecycle rules. Each object without a mark is read back, and then marked.
//  5. Old snapshots go, and the objects that no other needs.
//  6. The objects are written again if they have kept the expiry of a rule that has gone.
func Save(ctx context.Context, store Store, o SaveOptions) (Saved, error) {
	r := &saveRun{SaveOptions: o, store: store, unreadable: map[digest.Digest]error{}, isReported: map[digest.Digest]bool{}}
	var verifyErr error // it must not keep new blobs from being saved
	if o.Verify {
		verifyErr = r.verifyAll(ctx)
	}

	saved, err := r.lockAndSave(ctx)
	if mayBeFull(err) && r.freeSpace(ctx, err) {
		saved, err = r.saveAfterFreeing(ctx)
	}
	saved.Pruned = r.pruned
	return saved, cmp.Or(err, verifyErr, r.explainUnreadable())
}

func (r *saveRun) ownMarker() directoryMarker {
	return directoryMarker{Format: bucketFormat, Mesh: r.Status.Mesh}
}

func (r *saveRun) lockAndSave(ctx context.Context) (Saved, error) {
	claim := directoryClaim{marker: r.ownMarker(), mustExist: r.Status.SavedBlobs > 0, acceptsUnmarked: r.RewriteMarker}
	dir, err := lockDirectory(ctx, r.store, claim)
	for r.Verify && IsLocked(err) && backoff.Sleep(ctx, leaseRenewalInterval) { // hours of reading must not be lost
		dir, err = lockDirectory(ctx, r.store, claim)
	}
	r.hasLocked = err == nil
	if err != nil {
		return Saved{}, err
	}
	defer func() {
		if err := dir.Unlock(ctx); err != nil {
			r.Warn("the lock was not released, so the next save may have to wait for it: " + err.Error())
		}
	}()
	if dir.HadLostMarker {
		r.Warn(fmt.Sprintf("%s had lost its file %s, which was written again: stop the lifecycle rule or job that deletes files there", r.store, markerFile))
	}

	mayReplace := true
	for {
		s := &saver{saveRun: r, writer: snapshotWriter{Directory: dir, isSave: true}}
		saved, err := s.saveOnce(ctx)
		switch {
		case errors.Is(err, errUpkeepPaused):
		case s.hasFailedReadBack && mayReplace && ctx.Err() == nil:
			mayReplace = false
		default:
			return saved, err
		}
	}
}

func (s *saver) saveOnce(ctx context.Context) (saved Saved, err error) {
	if err := s.begin(ctx, admin.BucketSaveStart{}); err != nil {
		return saved, err
	}

	var end admin.BucketSaveEnd
	saved.Added, err = s.addSnapshot(ctx)
	saved.PruningHeld = s.save.PruningHeld
	if err == nil {
		end.SavedAt = s.save.BeganAt
		end.HasMarkedUnlinked = true
	}

	if err == nil && s.isPruningDue() {
		err = s.reportEnd(ctx, end) // the disks need not wait for the pruning
		if err == nil {
			err = s.prune(ctx)
		}
		end.IsPruned = err == nil
	}

	if err == nil && s.needsRewriting {
		err = s.reportEnd(ctx, end)
		if err == nil {
			err = s.rewriteObjects(ctx)
		}
	}

	if err != nil && !errors.Is(err, errUpkeepPaused) {
		end.Failure = err.Error()
	}
	return saved, cmp.Or(err, s.reportEnd(ctx, end))
}

func (s *saver) begin(ctx context.Context, start admin.BucketSaveStart) (err error) {
	start.URL = s.Status.URL
	start.AdoptSnapshots = s.AdoptSnapshots
	start.IntervalSeconds = int64(s.Interval.Seconds())
	start.Endpoint = &s.Status.Endpoint
	start.IsSingle = s.IsSingle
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

// reportEnd also works after ctx has ended.
func (s *saver) reportEnd(ctx context.Context, end admin.BucketSaveEnd) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
	defer cancel()
	return s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, End: &end})
}

// confirmMetadata returns an error unless the metadata that was just received has every marked blob. It may be stale, from
// after a restore, or of a new mesh at the same address. The last two do not know this save.
func (s *saver) confirmMetadata(ctx context.Context, received Summary) error {
	if received.Stale {
		return errors.New("the mesh has no leader to confirm that the metadata is current, so no snapshot was made: check flotilla status")
	}
	return s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID})
}

func (s *saver) addSnapshot(ctx context.Context) (_ Added, err error) {
	w := &s.writer
	if w.known, err = listBlobs(ctx, w.store); err != nil {
		return Added{}, err
	}
	if err := s.compareMarks(ctx); err != nil {
		return Added{}, err
	}

	received, err := w.receiveWithRetry(ctx, s.Fetch)
	if err != nil {
		return Added{}, err
	}
	if err := s.confirmMetadata(ctx, received); err != nil {
		return Added{}, err
	}
	if err := w.commit(ctx, received); err != nil {
		return Added{}, err
	}

	if err := s.reportLifecycle(ctx); err != nil {
		return w.added, err
	}
	markErr := s.markNewBlobs(ctx)
	if err := cmp.Or(markErr, s.recordDamage(ctx)); err != nil {
		return w.added, err
	}
	if !w.added.IsComplete() {
		return w.added, fmt.Errorf("the snapshot lacks %s: check flotilla status", admin.Pluralize(w.added.MissingTotal, "blob", "blobs"))
	}
	return w.added, nil
}

// compareMarks compares the mesh's marks with the listing, sets s.isSaved, and chooses the objects to replace.
func (s *saver) compareMarks(ctx context.Context) error {
	marked, err := s.Mesh.BucketBlobs(ctx)
	if err != nil {
		return err
	}
	isExamined, err := s.reportSuspects(ctx, marked)
	if err != nil {
		return err
	}
	if len(isExamined) > 0 { // the node has removed their marks, or recorded their faults
		if marked, err = s.Mesh.BucketBlobs(ctx); err != nil {
			return err
		}
	}

	w := &s.writer
	s.isSaved = make(map[digest.Digest]bool, len(marked))
	w.unreadable = map[digest.Digest]string{}
	for _, blob := range marked {
		d := blob.Digest
		switch {
		case blob.IsReplaceable:
			w.replaceBlob(d)
		case !s.hasObject(blob):
		case blob.Fault != "":
			s.isSaved[d] = true
			w.unreadable[d] = blob.Fault
		case isExamined[d] && s.isArchived(d):
			// The node can read the object, but a thawed copy expires. A new object is in the default storage class.
			w.replaceBlob(d)
		case s.unreadable[d] == nil:
			s.isSaved[d] = true
		case s.isReported[d]: // since the report, a node has read it or another save has replaced it
			s.isSaved[d] = true
			delete(s.unreadable, d)
		}
	}
	if len(w.unreadable) > 0 {
		s.Warn(fmt.Sprintf("no disk can replace %s with a fault: if that lasts, push, restore or delete the images that flotilla broken lists",
			admin.Pluralize(len(w.unreadable), "object", "objects")))
	}

	for d := range w.known { // these could not be read back
		if !s.isSaved[d] && (s.isArchived(d) || s.unreadable[d] != nil) {
			w.replaceBlob(d)
		}
	}
	return nil
}

func (s *saver) hasObject(blob admin.BucketBlob) bool {
	size, exists := s.writer.known[blob.Digest]
	return exists && (size == blob.Size || blob.Size < 0)
}

// reportSuspects has a node examine the marked blobs whose objects the listing lacks, or shows as archived.
func (s *saver) reportSuspects(ctx context.Context, marked []admin.BucketBlob) (isExamined map[digest.Digest]bool, _ error) {
	var missing, archived, faulty []digest.Digest
	for _, blob := range marked {
		switch {
		case !s.hasObject(blob):
			missing = append(missing, blob.Digest)
		case !s.isArchived(blob.Digest):
		case blob.Fault == "":
			archived = append(archived, blob.Digest)
		default:
			faulty = append(faulty, blob.Digest)
		}
	}
	if len(missing) > 0 {
		s.Warn(fmt.Sprintf("the bucket has lost %s, such as %s; those that a disk still has are saved again",
			admin.Pluralize(len(missing), "blob", "blobs"), missing[0]))
	}

	// Objects with a known fault may have been thawed since. They come last, because the nodes also retry them by themselves.
	archived = append(archived, faulty...)
	suspects := append(missing, archived[:min(len(archived), admin.MaxBucketBlobs)]...)
	for batch := range slices.Chunk(suspects, admin.MaxBucketBlobs) {
		if err := s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, Suspects: batch}); err != nil {
			return nil, err
		}
	}
	return toSet(suspects), nil
}

func (s *saver) isArchived(d digest.Digest) bool {
	_, isArchived := s.writer.store.archived[blobName(d)]
	return isArchived
}
