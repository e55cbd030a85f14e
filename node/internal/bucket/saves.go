package bucket

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	// maxNamesPerEntry limits the snapshots that one save adopts or forgets. The next one continues.
	maxNamesPerEntry = 10_000
	// maxRecordSize is the metadata's limit for an encoded saveRecord. The lengths below keep a record within it, even if
	// JSON escapes every byte.
	maxRecordSize     = 4 << 10
	maxFailureLength  = 500
	shortTextLength   = 150 // of the texts in a record that would be too large
	maxRuleNameLength = 64
	maxStateLength    = 16
	maxHarmlessSize   = 800 // of the encoded names
	// replaceableTTL is how long the saver's polls rely on a search for the copies of faulty objects.
	replaceableTTL = 5 * time.Minute
)

// saveRecord is what the metadata keeps of the saves.
type saveRecord struct {
	admin.BucketSaveResult
	HasMarkedUnlinked bool                  `json:"markedUnlinked,omitempty"`
	Lifecycle         admin.BucketLifecycle `json:"lifecycle,omitzero"`
	// LifecyclePlace identifies the URL and server at which a saver has found Lifecycle.
	LifecyclePlace string `json:"lifecyclePlace,omitempty"`
	// HarmlessRules is as in admin.BucketSaveStep.
	HarmlessRules []string `json:"harmlessRules,omitempty"`
	// Loss is "" once a save has looked for all objects since the last loss.
	Loss lossState `json:"loss,omitempty"`
	// MovedAfter is the last snapshot before a move, until the next save. The old place had no unknown snapshot, so
	// the older ones of a copy are those that this mesh has pruned since.
	MovedAfter string `json:"movedAfter,omitempty"`
	// ExclusiveAt is the time of the last step of an exclusive save that has not ended.
	ExclusiveAt time.Time `json:"exclusiveAt,omitzero"`
	// BeganIn is the epoch in which the last save began, and SavedIn that of the last complete one. A save that began before
	// a failover does not count after it, because the old side knows its snapshot. Version 0.10.0 stores neither.
	BeganIn metadata.Epoch `json:"beganIn,omitempty"`
	SavedIn metadata.Epoch `json:"savedIn,omitempty"`
}

// lossState says how far the mesh has followed up the loss of an object. One loss is rarely alone, as when the bucket's
// server has returned to an earlier state.
type lossState string

const (
	lossFound    lossState = "found"    // a running save may have listed the objects before the loss
	lossChecking lossState = "checking" // a save has begun since
)

func (r saveRecord) encode() ([]byte, error) {
	encoded, err := json.Marshal(r)
	if len(encoded) <= maxRecordSize {
		return encoded, err
	}

	r.Failure = admin.Truncate(r.Failure, shortTextLength)
	r.Lifecycle.Rules.Reason = admin.Truncate(r.Lifecycle.Rules.Reason, shortTextLength)
	return json.Marshal(r)
}

// checkNotExcluded returns an error while an exclusive save runs.
func (r saveRecord) checkNotExcluded() error {
	if time.Since(r.ExclusiveAt).Abs() < admin.BucketExclusionTTL {
		return oci.ErrConflict.Because("another command is freeing or moving the bucket: repeat this one in a minute")
	}
	return nil
}

// ListBlobs returns a page of the saved blobs.
func (s *Service) ListBlobs(ctx context.Context, after digest.Digest) (admin.BucketBlobList, error) {
	list := admin.BucketBlobList{Blobs: []admin.BucketBlob{}}
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return list, err
	}
	t := s.current()
	if t == nil {
		return list, nil
	}

	err := s.visitBlobs(ctx, after, func(blob metadata.BucketBlob) bool {
		if blob.MarkedAt > 0 {
			list.Blobs = append(list.Blobs, admin.BucketBlob{Digest: blob.Digest, Size: blob.Size})
		}
		list.More = len(list.Blobs) == admin.MaxBucketBlobs
		return !list.More
	})
	if err != nil {
		return list, err
	}
	return list, s.addFaults(ctx, t, list.Blobs)
}

// addFaults fills in the faults of blobs, and whether a save can replace their objects.
func (s *Service) addFaults(ctx context.Context, t *target, blobs []admin.BucketBlob) error {
	found := s.currentFindings(t)
	var faulty []digest.Digest
	for i, blob := range blobs {
		f := found.faults[blob.Digest]
		if f.isUnreadable() {
			blobs[i].Fault = f.Cause
			faulty = append(faulty, blob.Digest)
		}
	}
	if len(faulty) == 0 {
		return nil
	}

	holders, err := s.cfg.LocateBlobs(ctx, faulty)
	for i, blob := range blobs {
		blobs[i].IsReplaceable = blob.Fault != "" && len(holders[blob.Digest]) > 0
	}
	return err
}

// countReplaceable counts the objects with recorded faults that a save can replace, among one page of them.
func (s *Service) countReplaceable(ctx context.Context, t *target) int64 {
	faults := s.currentFindings(t).faults
	if len(faults) == 0 {
		return 0
	}

	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	index := s.cfg.Catalog.Applied()
	count, _ := t.replaceable.Get(ctx, index, func() (cached.Entry[int64], error) {
		var blobs []admin.BucketBlob
		for _, d := range slices.Sorted(maps.Keys(faults))[:min(len(faults), admin.MaxBucketBlobs)] {
			blobs = append(blobs, admin.BucketBlob{Digest: d})
		}
		_ = s.addFaults(ctx, t, blobs) // the next regular save finds what a silent member has
		blobs = slices.DeleteFunc(blobs, func(blob admin.BucketBlob) bool { return !blob.IsReplaceable })
		return cached.Entry[int64]{Value: int64(len(blobs)), Index: index, Expiry: time.Now().Add(replaceableTTL)}, nil
	})
	return count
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
	if start.Endpoint != nil && *start.Endpoint != t.Endpoint {
		return save, oci.ErrConflict.Because("the mesh's bucket has moved to another server: repeat the command")
	}
	if marker := s.checkMarker(ctx, t, 0); marker.State != markerOwn { // the saver may be writing to another server
		return save, oci.ErrUnavailable.Because("the node cannot read what is saved: %s", marker.Reason)
	}
	hasWatcher := start.IsSingle && cmp.Or(s.lookUpSavers(ctx)...) != ""

	known, result, err := s.readSaves()
	if err != nil {
		return save, err
	}
	if err := result.checkNotExcluded(); err != nil {
		return save, err
	}
	result.ExclusiveAt = time.Time{}
	if start.IsExclusive {
		result.ExclusiveAt = time.Now().UTC()
	}
	if !hasWatcher {
		result.IntervalSeconds = start.IntervalSeconds
	}
	if result.Loss == lossFound {
		result.Loss = lossChecking
	}
	result.BeganIn = s.cfg.Catalog.Cluster().Epoch
	result.SavedIn = cmp.Or(result.SavedIn, result.BeganIn) // a first save marks blobs before it is complete

	step := metadata.BucketSave{ID: save.ID, BeginsIn: metadata.BucketSettingPrefix + t.settingID}
	unknown := subtractNames(start.Snapshots, known)
	adopted := unknown
	if !start.AdoptSnapshots {
		adopted = slices.DeleteFunc(slices.Clone(unknown), func(name string) bool { return name >= result.MovedAfter })
	}
	result.MovedAfter = ""
	step.AddSnapshots = adopted[:min(len(adopted), maxNamesPerEntry)]
	result.UnknownSnapshots = len(unknown) - len(step.AddSnapshots)
	step.AddSnapshots = append(step.AddSnapshots, start.Snapshot)
	gone := subtractNames(known, start.Snapshots)
	step.DropSnapshots = gone[:min(len(gone), maxNamesPerEntry)]
	if step.Result, err = result.encode(); err != nil {
		return save, err
	}
	if err := s.recordStep(ctx, step); err != nil {
		return save, err
	}

	answers, _ := s.askMembers(ctx, memberRequest{HasNews: result.SavedAt.IsZero()}) // the marker may be new
	save.PrunedAt = result.PrunedAt
	save.LifecycleRule = result.Lifecycle.Rule
	save.HarmlessRules = strings.Join(result.HarmlessRules, "\n")
	save.PruningHeld = s.explainHeldPruning(result.BucketSaveResult, answers)
	return save, nil
}

// ContinueSave records a step. It returns ErrConflict if another save has begun since.
func (s *Service) ContinueSave(ctx context.Context, report admin.BucketSaveStep) error {
	if len(report.Suspects)+len(report.Verified)+len(report.Unreadable) > admin.MaxBucketBlobs {
		return oci.ErrUnsupported.Because("a step may name at most %d blobs", admin.MaxBucketBlobs)
	}
	t, err := s.syncTarget(ctx)
	if err != nil {
		return err
	}

	if len(report.Unreadable) > 0 {
		return s.recordUnreadable(ctx, t, report.Unreadable)
	}
	if len(report.Suspects) > 0 {
		progress.BeginWait(ctx, "examining objects", progress.MaxWait)
		if err := s.examineObjects(ctx, t, report.Suspects, nil); err != nil {
			return err
		}
	}

	step := metadata.BucketSave{ID: report.ID, Blobs: report.Verified}
	if step.Result, err = s.encodeResult(t, report); err != nil {
		return err
	}
	if err := s.recordStep(ctx, step); err != nil {
		return err
	}
	if report.End != nil {
		s.askMembers(ctx, memberRequest{HasNews: true})
	}
	return nil
}

// recordUnreadable takes a saver's word for the faults at once. This node then examines them, and ends any false one.
func (s *Service) recordUnreadable(ctx context.Context, t *target, causes map[digest.Digest]string) error {
	faults := map[digest.Digest]fault{}
	recorded := s.currentFindings(t).faults
	for d, cause := range causes {
		if s.Has(d) && recorded[d].Check < checkContent {
			faults[d] = fault{Cause: fmt.Sprintf("%s %q", saverCausePrefix, cause), Check: checkContent}
		}
	}

	defer backoff.Wake(s.checkDue)
	return s.shareFaults(ctx, t, faults, s.cfg.Catalog.Applied())
}

// encodeResult returns the saveRecord after a step, or nil if it stays the same.
func (s *Service) encodeResult(t *target, step admin.BucketSaveStep) ([]byte, error) {
	_, record, err := s.readSaves()
	if err != nil {
		return nil, err
	}
	stored, err := record.encode()
	if err != nil {
		return nil, err
	}

	if !record.ExclusiveAt.IsZero() {
		record.ExclusiveAt = time.Now().UTC()
	}
	if step.Lifecycle != nil {
		record.noteLifecycle(*step.Lifecycle, hashText(t.URL+" "+t.Endpoint))
		record.HarmlessRules = limitRuleNames(step.HarmlessRules)
	}
	if step.End != nil {
		record.noteEnd(*step.End)
	}

	// A saver reports both of these only after it has compared the marks with a listing.
	hasCompared := step.Lifecycle != nil || (step.End != nil && !step.End.SavedAt.IsZero())
	if hasCompared && record.Loss == lossChecking {
		record.Loss = ""
	}

	encoded, err := record.encode()
	if bytes.Equal(encoded, stored) {
		return nil, err
	}
	return encoded, err
}

// limitRuleNames returns the first names that fit into a record. An expiry that another one announces counts.
func limitRuleNames(names []string) []string {
	size := 0
	for i, name := range names {
		encoded, _ := json.Marshal(name) // every string can be encoded
		size += len(encoded) + len(",")
		if size > maxHarmlessSize {
			return names[:i]
		}
	}
	return names
}

// noteLifecycle keeps a known rule of the same place until a saver has read the rules again.
func (r *saveRecord) noteLifecycle(found admin.BucketLifecycle, place string) {
	if found.AreRulesKnown || place != r.LifecyclePlace {
		r.Lifecycle.Rule = admin.Truncate(found.Rule, maxRuleNameLength)
	}
	r.Lifecycle.IsAnnounced = found.IsAnnounced
	r.Lifecycle.Rules = admin.BucketRules{
		State:  admin.BucketRulesState(admin.Truncate(string(found.Rules.State), maxStateLength)),
		Reason: admin.Truncate(found.Rules.Reason, maxFailureLength),
	}
	r.LifecyclePlace = place
}

func (r *saveRecord) noteEnd(end admin.BucketSaveEnd) {
	if !end.SavedAt.IsZero() {
		r.SavedAt = end.SavedAt
		r.SavedIn = r.BeganIn
	}
	if end.IsPruned {
		r.PrunedAt = time.Now().UTC()
	}
	r.Failure = admin.Truncate(end.Failure, maxFailureLength)
	r.HasMarkedUnlinked = r.HasMarkedUnlinked || end.HasMarkedUnlinked
	r.ExclusiveAt = time.Time{}
}

// interruptSave ends any running save, and lets change edit the record.
func (s *Service) interruptSave(ctx context.Context, t *target, change func(*saveRecord)) error {
	_, record, err := s.readSaves()
	if err != nil {
		return err
	}
	change(&record)

	step := metadata.BucketSave{ID: rand.Text(), BeginsIn: metadata.BucketSettingPrefix + t.settingID}
	if step.Result, err = record.encode(); err != nil {
		return err
	}
	return s.recordStep(ctx, step)
}

// noteLoss asks for a save that looks for all objects. It lets a running save go on, because losses may never stop.
func (s *Service) noteLoss(ctx context.Context, t *target) error {
	if err := s.cfg.Catalog.Sync(ctx); err != nil { // an outdated record would undo the steps of a save
		return err
	}
	id, err := s.cfg.Catalog.BucketSaveID()
	if err != nil {
		return err
	}
	if id == "" {
		return s.interruptSave(ctx, t, func(r *saveRecord) { r.Loss = lossFound })
	}

	_, record, err := s.readSaves()
	if err != nil {
		return err
	}
	if record.Loss == lossFound {
		return nil
	}
	record.Loss = lossFound

	step := metadata.BucketSave{ID: id}
	if step.Result, err = record.encode(); err != nil {
		return err
	}
	err = s.cfg.Catalog.RecordBucketSave(ctx, step)
	if errors.Is(err, oci.ErrConflict) { // a save has just begun, and has yet to list the objects
		return nil
	}
	return err
}

func (s *Service) recordStep(ctx context.Context, step metadata.BucketSave) error {
	err := s.cfg.Catalog.RecordBucketSave(ctx, step)
	if errors.Is(err, oci.ErrConflict) {
		return oci.ErrConflict.Because("another save has begun, or the mesh has left or moved its bucket: repeat the command")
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

func (s *Service) readSaves() (snapshots []string, result saveRecord, _ error) {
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
func (s *Service) explainHeldPruning(result admin.BucketSaveResult, answers []memberAnswer) string {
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

	var silentZones []string
	for _, m := range s.cfg.Catalog.Members() {
		if !slices.ContainsFunc(answers, func(a memberAnswer) bool { return a.Member.Zone == m.Zone }) {
			silentZones = append(silentZones, m.Zone)
		}
	}
	if len(silentZones) > 0 {
		return "zone " + slices.Min(silentZones) + " does not answer, and may have taken over with the same bucket"
	}
	return ""
}
