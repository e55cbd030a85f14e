package bucket

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// CheckTakeOver returns spec with its defaults, or an error unless every member can read its directory, whoever owns that.
func (s *Service) CheckTakeOver(ctx context.Context, spec admin.Bucket) (admin.Bucket, error) {
	return s.checkCandidate(ctx, spec, markerOwn, markerForeign, markerBackup, markerAbsent)
}

func (s *Service) checkCandidate(ctx context.Context, spec admin.Bucket, accepted ...markerState) (admin.Bucket, error) {
	if spec.URL == "" {
		return spec, oci.ErrUnsupported.Because("url is required")
	}
	if err := Check(spec); err != nil {
		return spec, err
	}
	spec, err := s.normalize(spec, nil)
	if err != nil {
		return spec, err
	}
	return spec, s.requireMarker(ctx, spec, accepted...)
}

// TakeOver restores the metadata in backup, with the bucket and the marks of all its blobs, in one step. placed is as for
// metadata.Catalog.Restore.
func (s *Service) TakeOver(ctx context.Context, backup io.Reader, placed time.Time, req admin.BucketTakeOver) error {
	spec, err := s.checkCandidate(ctx, req.Bucket, markerOwn)
	if err != nil {
		return err
	}
	records := metadata.BucketTakeOver{SettingKey: metadata.BucketSettingPrefix + deriveSettingID(spec)}
	if records.Setting, err = json.Marshal(spec); err != nil {
		return err
	}
	// The older snapshots stay for a while, in case this one was the wrong choice.
	result := saveRecord{SavedIn: s.cfg.Catalog.Cluster().Epoch}
	result.SavedAt = req.SavedAt
	result.PrunedAt = time.Now().UTC()
	if records.Result, err = result.encode(); err != nil {
		return err
	}
	progress.BeginWait(ctx, "loading the metadata", progress.MaxWait)
	if err := s.cfg.Catalog.TakeOverBucket(ctx, backup, placed, records); err != nil {
		return err
	}
	s.askMembers(ctx, memberRequest{HasNews: true})
	if err := s.recordLoss(ctx, req.Missing, s.cfg.Catalog.Applied()); err != nil {
		s.cfg.Log.Error("blobs that the bucket lacks count as saved until the next save", "blobs", len(req.Missing), "error", err)
	}
	if err := s.adoptFindings(ctx, req); err != nil {
		s.cfg.Log.Error("the take-over has not recorded all objects: run flotilla bucket save --verify", "error", err)
	}
	return nil
}

// adoptFindings marks the objects that only manifests reference, and records the faults that the old mesh knew.
func (s *Service) adoptFindings(ctx context.Context, req admin.BucketTakeOver) error {
	t, err := s.syncTarget(ctx)
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(req.Unlinked, admin.MaxBucketBlobs) {
		step := metadata.BucketSave{ID: rand.Text(), BeginsIn: metadata.BucketSettingPrefix + t.settingID, Blobs: batch}
		if err := s.recordStep(ctx, step); err != nil {
			return err
		}
	}
	return s.recordUnreadable(ctx, t, req.Unreadable)
}
