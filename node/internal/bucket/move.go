package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// move takes the marks to another URL or server. It needs nothing from the old one.
type move struct {
	*Service
	from, to  *target
	hasMarker bool
	accepted  int // see settings.ApplyOptions.AcceptedMissing

	comparedAt uint64                  // the applied index before the last comparison
	expires    bool                    // the new place has announced the expiry of an object
	saved      int                     // the number of blobs that were compared
	missing    map[digest.Digest]int64 // the sizes of those that the new place lacks
}

// stageMove returns oci.ErrDenied unless the place of spec has this mesh's marker and all saved objects, apart from the
// accepted number.
func (s *Service) stageMove(ctx context.Context, p *settings.Plan, spec admin.Bucket, accepted int) error {
	from, err := s.syncTarget(ctx)
	if err != nil {
		return err
	}

	m := &move{Service: s, from: from, to: s.newTarget(spec), accepted: accepted, missing: map[digest.Digest]int64{}}
	expected := markerOwn
	if s.readMarker(ctx, m.to).State == markerAbsent {
		expected = markerAbsent
	}
	if err := s.requireMarker(ctx, spec, expected); err != nil {
		return err
	}
	m.hasMarker = expected == markerOwn

	progress.Begin(ctx, "comparing the new bucket with the saved blobs")
	if err := m.compareObjects(ctx); err != nil {
		return err
	}
	if len(m.missing) > 0 {
		p.Warnf("%s; the next save writes those that a disk has", m.describeMissing(ctx))
	}
	if m.expires {
		p.Warnf("a lifecycle rule will delete the objects of %s: exempt the folder from the rule", spec.URL)
	}

	if !p.Options().DryRun && !oci.IsDryRun(ctx) {
		p.AfterStaging(func() error { return m.stopSaves(ctx) })
		p.AfterCommit(func(ctx context.Context, _ *settings.Result) error { return m.finish(ctx) })
	}
	return nil
}

// compareObjects looks for the blobs that were marked since its last call, and refuses more missing ones than accepted.
func (m *move) compareObjects(ctx context.Context) error {
	since := m.comparedAt
	m.comparedAt = m.cfg.Catalog.Applied()
	unfound, err := m.listSavedSince(ctx, since)
	if err != nil {
		return err
	}
	m.saved += len(unfound)

	switch {
	case !m.hasMarker:
	case since == 0:
		err = m.dropListed(ctx, unfound)
	default:
		err = m.dropProbed(ctx, unfound)
	}
	if err != nil {
		return oci.ErrDenied.Because("the new bucket cannot be compared with the saved blobs: %v", err)
	}

	maps.Copy(m.missing, unfound)
	if len(m.missing) <= max(0, m.accepted) {
		return nil
	}

	remedy := "stop the saver, copy the folder again and repeat the command"
	if !m.hasMarker {
		remedy = "copy the folder there, or leave the old bucket first, beginning with zones: []"
	}
	return oci.ErrDenied.Because("%s: %s; to continue without them, use flotilla apply --accept-missing %d", m.describeMissing(ctx), remedy, len(m.missing))
}

// listSavedSince returns the sizes of the blobs that were marked after the entry at index, or -1 for an unknown size.
func (m *move) listSavedSince(ctx context.Context, index uint64) (map[digest.Digest]int64, error) {
	sizes := map[digest.Digest]int64{}
	areMarksComplete := m.currentFindings(m.from).areMarksComplete
	err := m.visitBlobs(ctx, "", func(blob metadata.BucketBlob) bool {
		isSaved := blob.MarkedAt > index
		mayLackMark := index == 0 && !areMarksComplete && blob.IsUnlinked
		if !isSaved && mayLackMark && m.isLastCopy(blob.Digest) {
			isSaved, _ = m.hasUnmarkedObject(ctx, m.from, blob.Digest) // a server that is gone has nothing to lose
		}
		if isSaved {
			sizes[blob.Digest] = blob.Size
		}
		return true
	})
	return sizes, err
}

// dropListed removes from sizes what a listing of the new place has. It reads one object, because a key that may list need
// not be able to read.
func (m *move) dropListed(ctx context.Context, sizes map[digest.Digest]int64) error {
	sample := map[digest.Digest]int64{}
	faults := m.lastFindings(m.from).faults
	err := m.to.reader.ListBlobs(ctx, func(d digest.Digest, size int64, isArchived bool) {
		progress.SetDigest(ctx, d)
		wanted, isSaved := sizes[d]
		hasSize := wanted == size || wanted < 0
		isFaulty := faults[d].isUnreadable() // such an object is no better at the old place, which may be the same server
		if !isSaved || !hasSize || (isArchived && !isFaulty) {
			return
		}

		delete(sizes, d)
		if len(sample) == 0 && !isFaulty {
			sample[d] = size
		}
	})
	if err != nil {
		return err
	}

	err = m.dropProbed(ctx, sample)
	maps.Copy(sizes, sample)
	return err
}

// dropProbed removes from sizes the objects whose last byte the new place sends.
func (m *move) dropProbed(ctx context.Context, sizes map[digest.Digest]int64) error {
	faults := m.lastFindings(m.from).faults
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(sizes)), maxParallelProbes) {
		progress.SetDigest(ctx, batch[0])
		failures := make([]error, len(batch))
		forEachBlob(batch, func(i int, d digest.Digest) { failures[i] = m.readLastByte(ctx, m.to, d) })

		m.expires = m.expires || slices.Contains(failures, errExpires)
		for i, err := range failures {
			switch {
			case errors.Is(err, fs.ErrNotExist), err == errDamaged, err == errUnclaimedSize:
			case err == nil, err == errExpires, faults[batch[i]].isUnreadable():
				delete(sizes, batch[i])
			default:
				return err
			}
		}
	}
	return nil
}

func (m *move) describeMissing(ctx context.Context) string {
	var bytes int64
	unheld := 0
	for batch := range slices.Chunk(slices.Collect(maps.Keys(m.missing)), admin.MaxBucketBlobs) {
		holders, _ := m.cfg.LocateBlobs(ctx, batch) // a copy that cannot be found does not count
		for _, d := range batch {
			bytes += max(0, m.missing[d])
			if len(holders[d]) == 0 {
				unheld++
			}
		}
	}

	subject := "the " + describeServer(m.to.Bucket)
	if !m.hasMarker {
		subject += " has no file flotilla-backup.json, and so"
	}
	return fmt.Sprintf("%s lacks %d of the mesh's %d saved blobs (%s), of which %s on no disk",
		subject, len(m.missing), m.saved, admin.FormatSize(bytes), admin.Pluralize(unheld, "is", "are"))
}

// stopSaves keeps a saver from marking blobs at the old place until the commit, and compares those that it has marked
// during the first comparison.
func (m *move) stopSaves(ctx context.Context) error {
	err := m.interruptSave(ctx, m.from, func(r *saveRecord) { r.ExclusiveAt = time.Now().UTC() })
	if err != nil {
		return err
	}
	if err := m.compareObjects(ctx); err != nil {
		return cmp.Or(err, m.allowSaves(ctx))
	}
	return nil
}

func (m *move) allowSaves(ctx context.Context) error {
	return m.interruptSave(ctx, m.from, func(r *saveRecord) { r.ExclusiveAt = time.Time{} })
}

// finish removes the marks of the missing objects. If the node stops before that, the next save does.
func (m *move) finish(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	if err := m.recordLoss(ctx, slices.Collect(maps.Keys(m.missing)), m.cfg.Catalog.Applied()); err != nil {
		return err
	}

	snapshots, record, err := m.readSaves()
	if err != nil {
		return err
	}
	lastSnapshot := slices.Max(append(snapshots, ""))
	savedAt := m.findLastSave(ctx, lastSnapshot, record.SavedAt)

	return m.interruptSave(ctx, m.from, func(r *saveRecord) {
		r.ExclusiveAt = time.Time{}
		r.SavedAt = savedAt
		r.Lifecycle.IsAnnounced = r.Lifecycle.IsAnnounced || m.expires
		r.Lifecycle.Rules = admin.BucketRules{State: admin.BucketRulesUnknown, Reason: "no save has run since the bucket was moved"}
		r.HarmlessRules = nil
		if r.UnknownSnapshots == 0 {
			r.MovedAfter = lastSnapshot
		}
	})
}

// findLastSave returns the time of the last complete save that the new place has, given that of the old one.
func (m *move) findLastSave(ctx context.Context, lastSnapshot string, savedAt time.Time) time.Time {
	if len(m.missing) > 0 || !m.hasMarker {
		return time.Time{}
	}

	name, madeAt, _ := m.to.reader.FindNewestSnapshot(ctx) // a snapshot that cannot be found does not count
	if name == lastSnapshot || madeAt.After(savedAt) {
		return savedAt
	}
	return madeAt
}
