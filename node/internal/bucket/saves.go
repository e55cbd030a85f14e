package bucket

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxNamesPerEntry limits the snapshots that one save adopts or forgets. The next one continues.
	maxNamesPerEntry = 10_000
	// maxFailureLength keeps a result within its limit, even if JSON escapes every byte.
	maxFailureLength = 500
)

// ListBlobs returns a page of the saved blobs.
func (s *Service) ListBlobs(ctx context.Context, after digest.Digest) (admin.BucketBlobList, error) {
	list := admin.BucketBlobList{Blobs: []admin.BucketBlob{}}
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return list, err
	}
	if s.current() == nil {
		return list, nil
	}
	err := s.visitWanted(ctx, after, func(blob metadata.Want, isSaved bool) bool {
		if isSaved {
			list.Blobs = append(list.Blobs, admin.BucketBlob{Digest: blob.Digest, Size: blob.Size})
		}
		list.More = len(list.Blobs) == admin.MaxBucketBlobs
		return !list.More
	})
	return list, err
}

// BeginSave records the name of the new snapshot, and says whether the saver may prune. Earlier saves can mark no more blobs.
func (s *Service) BeginSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error) {
	save := admin.BucketSave{ID: rand.Text(), BeganAt: time.Now().UTC()}
	t, err := s.syncTarget(ctx)
	if err != nil {
		return save, err
	}
	if start.URL != t.URL {
		return save, oci.ErrConflict.Because("the mesh's bucket is now %s: repeat the command", t.URL)
	}
	if marker := s.checkMarker(ctx, t, 0); marker.State != markerOwn { // the saver may be writing to another server
		return save, oci.ErrUnavailable.Because("the node cannot read what is saved: %s", marker.Reason)
	}
	known, result, err := s.readSaves()
	if err != nil {
		return save, err
	}
	step := metadata.BucketSave{ID: save.ID, BeginsIn: metadata.BucketSettingPrefix + deriveSettingID(t.Bucket)}
	unknown := subtractNames(start.Snapshots, known)
	if start.AdoptSnapshots {
		step.AddSnapshots = unknown[:min(len(unknown), maxNamesPerEntry)]
	}
	result.UnknownSnapshots = len(unknown) - len(step.AddSnapshots)
	result.IntervalSeconds = start.IntervalSeconds
	step.AddSnapshots = append(step.AddSnapshots, start.Snapshot)
	gone := subtractNames(known, start.Snapshots)
	step.DropSnapshots = gone[:min(len(gone), maxNamesPerEntry)]
	if step.Result, err = json.Marshal(result); err != nil {
		return save, err
	}
	if err := s.recordStep(ctx, step); err != nil {
		return save, err
	}
	answers, _ := s.askMembers(ctx, memberRequest{HasNews: result.SavedAt.IsZero()}) // the marker may be new
	save.PrunedAt = result.PrunedAt
	save.PruningHeld = explainHeldPruning(result, answers)
	return save, nil
}

// ContinueSave records a step. It returns ErrConflict if another save has begun since.
func (s *Service) ContinueSave(ctx context.Context, report admin.BucketSaveStep) error {
	if len(report.Suspects)+len(report.Verified) > admin.MaxBucketBlobs {
		return oci.ErrUnsupported.Because("a step may name at most %d blobs", admin.MaxBucketBlobs)
	}
	t, err := s.syncTarget(ctx)
	if err != nil {
		return err
	}
	if len(report.Suspects) > 0 {
		progress.BeginWait(ctx, "examining objects", progress.MaxWait)
		if err := s.examineObjects(ctx, t, report.Suspects); err != nil {
			return err
		}
	}
	step := metadata.BucketSave{ID: report.ID, Blobs: report.Verified}
	if report.End == nil {
		return s.recordStep(ctx, step)
	}
	if step.Result, err = s.encodeResult(*report.End); err != nil {
		return err
	}
	if err := s.recordStep(ctx, step); err != nil {
		return err
	}
	s.askMembers(ctx, memberRequest{HasNews: true})
	return nil
}

func (s *Service) encodeResult(end admin.BucketSaveEnd) ([]byte, error) {
	_, result, err := s.readSaves()
	if err != nil {
		return nil, err
	}
	if !end.SavedAt.IsZero() {
		result.SavedAt = end.SavedAt
	}
	if end.IsPruned {
		result.PrunedAt = time.Now().UTC()
	}
	result.Failure = admin.Truncate(end.Failure, maxFailureLength)
	return json.Marshal(result)
}

func (s *Service) recordStep(ctx context.Context, step metadata.BucketSave) error {
	err := s.cfg.Catalog.RecordBucketSave(ctx, step)
	if errors.Is(err, oci.ErrConflict) {
		return oci.ErrConflict.Because("another save has begun, or the mesh has left the bucket: repeat the command")
	}
	return err
}

// syncTarget returns the bucket according to current metadata.
func (s *Service) syncTarget(ctx context.Context) (*target, error) {
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	t := s.current()
	if t == nil {
		return nil, errNoBucket
	}
	return t, nil
}

func (s *Service) readSaves() (snapshots []string, result admin.BucketSaveResult, _ error) {
	snapshots, encoded, err := s.cfg.Catalog.BucketSaves()
	if len(encoded) > 0 {
		err = json.Unmarshal(encoded, &result)
	}
	return snapshots, result, err
}

func subtractNames(names, others []string) []string {
	sorted := slices.Sorted(slices.Values(others))
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, isFound := slices.BinarySearch(sorted, name)
		return isFound
	})
}

// explainHeldPruning says why the bucket may have images that the metadata lacks, or returns "".
func explainHeldPruning(result admin.BucketSaveResult, answers []memberAnswer) string {
	if result.UnknownSnapshots > 0 {
		return fmt.Sprintf("it has %s that this mesh has not made, as after a clone, a recovery or the take-over of a backup: "+
			"stop any other copy of the mesh, restore what you need with flotilla restore --repo NAME URL, and then run flotilla bucket save --adopt-snapshots",
			admin.Pluralize(result.UnknownSnapshots, "snapshot", "snapshots"))
	}
	for _, a := range answers {
		if a.Value.MayLackReferences {
			return a.Member.Name + " has lost metadata, and the tags of saved blobs may still return"
		}
	}
	return ""
}
