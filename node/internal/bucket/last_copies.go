package bucket

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A last copy is a blob of a mirrored image that no repository links and no upstream can supply. It has no homes, so
// repair does not look after it.

// isLastCopy is true if the metadata cannot be read, so that no error gives a blob up.
func (s *Service) isLastCopy(d digest.Digest) bool {
	if !s.lookUpBlob(d).IsUnlinked {
		return false
	}
	isLast, err := s.cfg.FindLastCopies([]digest.Digest{d})
	if err != nil {
		return true
	}
	return isLast[0]
}

// hasUnmarkedObject asks the bucket for a last copy whose mark has ended with its last link, as it did up to
// version 0.8.0. The first save after the upgrade marks them all, and ends these requests.
func (s *Service) hasUnmarkedObject(ctx context.Context, t *target, d digest.Digest) (bool, error) {
	if s.lastFindings(t).areMarksComplete {
		return false, nil
	}
	snapshots, _, err := s.readSaves()
	if len(snapshots) == 0 {
		return false, err
	}
	if marker := s.lastMarker(ctx, t); !marker.isReadable() {
		return false, errors.New(marker.Reason)
	}

	_, _, err = t.reader.ProbeBlob(ctx, d, 1)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// IsConfigured implements backup.Bucket.
func (s *Service) IsConfigured() bool { return s.current() != nil }

// FindUnlinked implements backup.Bucket.
func (s *Service) FindUnlinked(ctx context.Context, ds []digest.Digest) (mayHave, isLost []bool) {
	mayHave = make([]bool, len(ds))
	isLost = make([]bool, len(ds))
	t := s.current()
	if t == nil {
		return mayHave, isLost
	}

	found := s.currentFindings(t)
	forEachBlob(ds, func(i int, d digest.Digest) {
		isLost[i] = found.faults[d].IsGone
		mayHave[i] = s.Has(d)
		if !mayHave[i] {
			exists, err := s.hasUnmarkedObject(ctx, t, d)
			mayHave[i] = exists || err != nil
		}
	})
	return mayHave, isLost
}

// listEvictedLastCopies returns the last copies that include accepts, that the bucket may have, and that no live member has.
func (s *Service) listEvictedLastCopies(ctx context.Context, include func(digest.Digest) bool) (evicted []digest.Digest, _ error) {
	t := s.current()
	if t == nil {
		return nil, nil
	}

	var candidates []digest.Digest
	areMarksComplete := s.currentFindings(t).areMarksComplete
	err := s.visitBlobs(ctx, "", func(blob metadata.BucketBlob) bool {
		mayBeSaved := blob.MarkedAt > 0 || !areMarksComplete
		if blob.IsUnlinked && mayBeSaved && include(blob.Digest) && s.isLastCopy(blob.Digest) {
			candidates = append(candidates, blob.Digest)
		}
		return true
	})
	if err != nil {
		return nil, err
	}

	for batch := range slices.Chunk(candidates, admin.MaxBucketBlobs) {
		holders, err := s.cfg.LocateBlobs(ctx, batch)
		if err != nil {
			return nil, err
		}
		batch = slices.DeleteFunc(batch, func(d digest.Digest) bool { return len(holders[d]) > 0 })
		mayHave, _ := s.FindUnlinked(ctx, batch)
		for i, d := range batch {
			if mayHave[i] {
				evicted = append(evicted, d)
			}
		}
	}
	return evicted, nil
}

// ReturnLastCopies fetches this node's share of the evicted last copies while the bucket relieves no disk. A node calls it
// from time to time, and when ReturnDue fires.
func (s *Service) ReturnLastCopies(ctx context.Context) {
	t := s.current()
	if t == nil || s.relievesDisks(t) || !s.lastMarker(ctx, t).isReadable() {
		return
	}

	evicted, err := s.listEvictedLastCopies(ctx, func(d digest.Digest) bool { return s.ranksFirst(d) && !s.cfg.IsHeld(d) })
	for _, d := range evicted {
		err = cmp.Or(s.cfg.FetchBlob(ctx, d), err)
	}
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("layers of mirrored images have not returned from the bucket", "error", err)
	}
}

// ReturnDue fires when the homes of saved blobs may have changed.
func (s *Service) ReturnDue() <-chan struct{} { return s.returnDue }

// FindUnreadableLastCopies implements broken.Bucket.
func (s *Service) FindUnreadableLastCopies(ctx context.Context, ds []digest.Digest) (map[digest.Digest]bool, error) {
	if !s.HasFault(ctx) {
		return nil, nil
	}
	var unreadable []digest.Digest
	for _, d := range ds {
		if s.Has(d) && !s.IsReadable(ctx, d) && s.isLastCopy(d) {
			unreadable = append(unreadable, d)
		}
	}

	holders, err := s.cfg.LocateBlobs(ctx, unreadable)
	isUnreadable := map[digest.Digest]bool{}
	for _, d := range unreadable {
		isUnreadable[d] = len(holders[d]) == 0
	}
	return isUnreadable, err
}
