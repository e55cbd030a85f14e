package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

const maxPruneInterval = 24 * time.Hour

// errUpkeepPaused means that pruning or rewriting goes on after another snapshot.
var errUpkeepPaused = errors.New("a save is due")

func (s *saver) isPruningDue() bool {
	sinceLast := s.save.BeganAt.Sub(s.save.PrunedAt).Abs()
	return s.save.PruningHeld == "" && sinceLast >= min(s.KeepFor, maxPruneInterval)
}

// countOldSnapshots returns how many of the sorted names are older than KeepFor.
func (s *saver) countOldSnapshots(names []string) int {
	now, _ := time.Parse(snapshotNameLayout, s.writer.added.Snapshot) // chooseName has formatted it
	old, _ := slices.BinarySearch(names, now.Add(-s.KeepFor).Format(snapshotNameLayout))
	return old
}

// prune keeps the new snapshot, which has all marked blobs, and the young ones.
func (s *saver) prune(ctx context.Context) error {
	began := time.Now()
	names, err := listSnapshots(ctx, s.writer.store)
	if err != nil {
		return err
	}
	if len(names) == 0 || names[len(names)-1] != s.writer.added.Snapshot {
		return errors.New("nothing was pruned, because the server does not list the new snapshot as the last one")
	}
	unused, err := s.writer.pruneSnapshots(ctx, len(names)-s.countOldSnapshots(names), &s.pruned)
	if err != nil {
		return err
	}

	// Each pause repeats the search above, so at least as much time goes into deletions.
	firstPause := time.Now().Add(time.Since(began))
	for len(unused) > 0 {
		if err := s.writer.deleteBlobs(ctx, unused.takeBatch(), &s.pruned); err != nil {
			return err
		}
		mayPause := len(unused) > 0 && !time.Now().Before(firstPause)
		if mayPause && s.isSaveDue(ctx, time.Since(began)) {
			return errUpkeepPaused
		}
	}
	return nil
}

func (s *saver) isSaveDue(ctx context.Context, sinceLast time.Duration) bool {
	status, err := s.Mesh.BucketStatus(ctx)
	if err != nil { // no save could begin either
		return false
	}
	interval := cmp.Or(time.Duration(status.IntervalSeconds)*time.Second, s.Interval)
	return status.IsSaveDue || sinceLast >= interval
}

// freeSpace prunes a bucket that has refused a write with cause, if that is due, and reports whether anything went. A
// server above its quota refuses even the lock, so the mesh keeps other saves out instead.
func (r *saveRun) freeSpace(ctx context.Context, cause error) (hasFreed bool) {
	if r.mayBeLocked(ctx) { // a saver whose key may not write must not end the saves of another
		return false
	}

	s := &saver{saveRun: r, writer: snapshotWriter{Directory: &Directory{store: newClassRecorder(r.store)}}}
	if err := s.begin(ctx, admin.BucketSaveStart{IsExclusive: true}); err != nil {
		r.Warn("no space was freed in the bucket: " + err.Error())
		return false
	}

	before := r.pruned
	end := admin.BucketSaveEnd{Failure: cause.Error()}
	var err error
	switch {
	case s.save.PruningHeld != "":
		err = errors.New(s.save.PruningHeld)
	case s.isPruningDue():
		err = s.pruneWithoutSnapshot(ctx)
		end.IsPruned = err == nil
	}
	if err := cmp.Or(err, s.reportEnd(ctx, end)); err != nil {
		r.Warn("no space was freed in the bucket: " + err.Error())
	}

	if r.pruned == before {
		if end.IsPruned {
			r.Warn("nothing was left to prune; if space was freed just before, wait until the server has counted it, which may take minutes")
		}
		return false
	}
	r.Warn(fmt.Sprintf("the bucket has refused a write, so %s and %s (%s) were deleted first; its server may take minutes to count that",
		admin.Pluralize(r.pruned.Snapshots, "snapshot", "snapshots"), admin.Pluralize(r.pruned.Blobs, "blob", "blobs"), admin.FormatSize(r.pruned.Bytes)))
	return true
}

// saveAfterFreeing waits for a server that refuses even the lock, because it has not counted the deletions yet.
func (r *saveRun) saveAfterFreeing(ctx context.Context) (Saved, error) {
	deadline := time.Now().Add(r.QuotaTimeout)
	for {
		saved, err := r.lockAndSave(ctx)
		isOverQuota := mayBeFull(err) && !r.hasLocked
		if !isOverQuota || !time.Now().Before(deadline) || !backoff.Sleep(ctx, leasePollInterval) {
			return saved, err
		}
	}
}

// mayBeLocked reports whether another command seems to hold the lock, or the server does not say.
func (r *saveRun) mayBeLocked(ctx context.Context) bool {
	for file, err := range r.store.list(ctx, locksDir+"/") {
		if err != nil {
			return true
		}
		if time.Since(file.modified) < leaseTTL {
			return true
		}
	}
	return false
}

// pruneWithoutSnapshot deletes what the next snapshot would replace, except for the newest complete one and its successors.
// Those that are older than KeepFor lose the blobs of deleted images, and still restore all others.
func (s *saver) pruneWithoutSnapshot(ctx context.Context) error {
	isReferenced, err := s.fetchReferences(ctx)
	if err != nil {
		return err
	}
	names, stored, err := listContents(ctx, s.writer.store)
	if err != nil {
		return err
	}

	unused := maps.Clone(stored)
	maps.DeleteFunc(unused, func(d digest.Digest, _ int64) bool { return isReferenced[d] })
	old := s.countOldSnapshots(names)
	var trimmed []*Snapshot
	for hasComplete := false; len(names) > 0 && (len(names) > old || !hasComplete); names = names[:len(names)-1] {
		kept := &Snapshot{Name: names[len(names)-1], store: s.writer.store, stored: stored}
		if err := kept.scanBlobsAndSummarize(ctx); err != nil {
			return fmt.Errorf("%s cannot be read; delete it if it is damaged: %w", kept.location(), err)
		}
		hasComplete = hasComplete || kept.Summary.IsComplete()

		if len(names) > old {
			unused.take(kept.listNeeded())
		} else if kept.excuseBlobs(unused) {
			trimmed = append(trimmed, kept)
		}
	}

	for _, name := range names {
		if err := s.deleteSnapshotUnlocked(ctx, name); err != nil {
			return err
		}
	}
	return s.trimSnapshots(ctx, trimmed, unused)
}

// fetchReferences returns the digests that the mesh's metadata references now.
func (s *saver) fetchReferences(ctx context.Context) (isReferenced map[digest.Digest]bool, _ error) {
	body, err := s.FetchMetadata(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer body.Close()

	var received Summary
	err = received.readEntries(body, func(d digest.Digest, _ int64, content io.Reader) (err error) {
		if d == "" {
			isReferenced, err = state.ReadBackupReferences(content)
		}
		return explainMetadataError(err)
	})
	if err != nil {
		return nil, err
	}
	return isReferenced, s.confirmMetadata(ctx, received)
}

// excuseBlobs makes s.info count the snapshot's blobs among gone as lost, and reports whether there are any.
func (s *Snapshot) excuseBlobs(gone blobSizes) (hasAny bool) {
	isExcused := toSet(s.info.Deleted)
	for _, d := range s.blobs {
		hasAny = hasAny || gone.has(d)
		if gone.has(d) && !isExcused[d] {
			s.info.Deleted = append(s.info.Deleted, d)
			s.info.Lost++
			s.info.IsTrimmed = true
		}
	}
	return hasAny
}

// trimSnapshots deletes unused. The blobs of the trimmed snapshots go last, and if the server allows it, after the records
// that excuse them.
func (s *saver) trimSnapshots(ctx context.Context, trimmed []*Snapshot, unused blobSizes) error {
	excused := blobSizes{}
	for _, snapshot := range trimmed {
		maps.Copy(excused, unused.take(snapshot.blobs))
	}

	for _, blobs := range []blobSizes{unused, excused} {
		for len(blobs) > 0 {
			batch := blobs.takeBatch()
			err := s.changeUnlocked(ctx, func(ctx context.Context) error { return s.writer.deleteBlobs(ctx, batch, &s.pruned) })
			if err != nil {
				return err
			}
		}

		var unwritten []*Snapshot
		for _, snapshot := range trimmed {
			write := func(ctx context.Context) error {
				return writeJSONFile(ctx, s.store, snapshotFileName(snapshot.Name, infoFile), snapshot.info)
			}
			if err := s.changeUnlocked(ctx, write); mayBeFull(err) {
				unwritten = append(unwritten, snapshot)
			} else if err != nil {
				return err
			}
		}
		trimmed = unwritten
	}

	for _, snapshot := range trimmed {
		s.Warn(fmt.Sprintf("the snapshot %s now lacks the images that the mesh has deleted: until the next save, a restore needs --allow-incomplete", snapshot.Name))
	}
	return nil
}

func (s *saver) deleteSnapshotUnlocked(ctx context.Context, name string) error {
	return s.changeUnlocked(ctx, func(ctx context.Context) error {
		if err := s.store.delete(ctx, snapshotFileName(name, infoFile)); err != nil {
			return err
		}
		s.pruned.Snapshots++
		return s.store.delete(ctx, snapshotFileName(name, metadataFile))
	})
}

// changeUnlocked renews the exclusive save, and ends change well before another save could begin.
func (s *saver) changeUnlocked(ctx context.Context, change func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, admin.BucketExclusionTTL/2)
	defer cancel()

	if err := s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID}); err != nil {
		return err
	}
	marker, err := readMarker(ctx, s.store)
	if err != nil {
		return err
	}
	if marker != s.ownMarker() {
		return fmt.Errorf("the mesh %.64q has taken %s over", marker.Mesh, s.store)
	}

	return s.store.runUnlocked(func() error { return change(ctx) })
}
