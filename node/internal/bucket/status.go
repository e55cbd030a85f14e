package bucket

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

const (
	defaultSaveInterval = time.Hour
	// maxMissedSaves is the number of intervals without a complete save after which status warns.
	maxMissedSaves = 3
	// usageTTLFactor is the TTL of a usage as a multiple of its scan's duration, so that a large mesh scans rarely.
	usageTTLFactor = 30
	// cheapScanTime is the duration up to which a scan is repeated after each change.
	cheapScanTime = 50 * time.Millisecond
)

// Status describes the bucket from this node's metadata and the members' last checks. It needs no leader.
func (s *Service) Status(ctx context.Context) (admin.BucketStatus, error) {
	status, err := s.describeLocally(ctx)
	if err != nil || status.URL == "" {
		return status, err
	}
	answers, silent := s.askMembers(ctx, memberRequest{})
	status.IsSaveDue = s.isSaveDue(status, answers) || status.HasUncheckedLoss
	status.Silent = silent
	if status.Failure == "" && hasSaver(answers, admin.BucketSaverFailing) && !hasSaver(answers, admin.BucketSaverReady) {
		status.Failure = "it could not begin; see the output of flotilla bucket save --watch"
	}
	status.Faults = listFaults(answers, status.SavedBlobs > 0)
	status.PruningHeld = s.explainHeldPruning(status.BucketSaveResult, answers)
	status.Problems = append(DescribeFaults(status), DescribeSaveProblems(status, time.Now())...)
	if status.LostBlobs > 0 {
		status.Problems = append(status.Problems, admin.Pluralize(status.LostBlobs, "blob is", "blobs are")+
			" lost: run flotilla bucket save, which recovers objects that were only missing for a time; then see flotilla broken")
	}
	return status, nil
}

func hasSaver(answers []memberAnswer, state admin.BucketSaverState) bool {
	return slices.ContainsFunc(answers, func(a memberAnswer) bool { return a.Value.Saver == state })
}

// describeLocally returns the part of the status that needs no other member.
func (s *Service) describeLocally(ctx context.Context) (admin.BucketStatus, error) {
	status := admin.BucketStatus{Bucket: admin.Bucket{Zones: []string{}}, Mesh: s.cfg.Catalog.Cluster().ID}
	status.FeatureLevel = s.cfg.FeatureLevel()
	t := s.current()
	if t == nil {
		return status, nil
	}
	status.Bucket = t.Bucket
	var err error
	if status.BucketUsage, err = s.measureUsage(ctx, t); err != nil {
		return status, err
	}
	status.ReplaceableBlobs = s.countReplaceable(ctx, t)

	found := s.currentFindings(t)
	status.Rules = found.rules
	status.HasUncheckedLoss = found.hasUncheckedLoss
	status.HasUncheckedExpiry = found.hasUncheckedExpiry
	status.IsUnsavedSinceFailover = found.isUnsavedSinceFailover

	_, record, err := s.readSaves()
	status.BucketSaveResult = record.BucketSaveResult
	return status, err
}

func (s *Service) measureUsage(ctx context.Context, t *target) (admin.BucketUsage, error) {
	index := s.cfg.Catalog.Applied()
	isFresh := func(e cached.Entry[admin.BucketUsage]) bool { return e.Index >= index || time.Now().Before(e.Expiry) }
	return t.usage.GetIf(ctx, isFresh, func() (cached.Entry[admin.BucketUsage], error) {
		s.currentFindings(t) // they decide which blobs have homes
		began := time.Now()
		usage, err := s.scanUsage(ctx)
		ttl := usageTTLFactor * (time.Since(began) - cheapScanTime)
		return cached.Entry[admin.BucketUsage]{Value: usage, Index: index, Expiry: time.Now().Add(ttl)}, err
	})
}

func (s *Service) scanUsage(ctx context.Context) (usage admin.BucketUsage, err error) {
	r := s.cfg.Ring()
	err = s.visitBlobs(ctx, "", func(blob metadata.BucketBlob) bool {
		blob.Size = max(0, blob.Size)
		switch {
		case blob.MarkedAt > 0:
			usage.SavedBlobs++
			usage.SavedBytes += blob.Size
			if len(r.PlaceWithBucket(blob.Digest, s.RelievedZones(blob.Digest), nil).Homes) == 0 {
				usage.OnlyBytes += blob.Size
			}
		case blob.Lost:
			usage.LostBlobs++
		case !blob.IsUnlinked:
			usage.UnsavedBlobs++
			usage.UnsavedBytes += blob.Size
		}
		return true
	})
	return usage, err
}

// listFaults groups the members by their faults. A marker is needed only once something is saved.
func listFaults(answers []memberAnswer, needsMarker bool) (faults []admin.BucketFault) {
	for _, a := range answers {
		reason := cmp.Or(a.Value.Marker.Reason, a.Value.ObjectFault)
		if reason == "" || (a.Value.Marker.State == markerAbsent && !needsMarker) {
			continue
		}
		at := slices.IndexFunc(faults, func(f admin.BucketFault) bool { return f.Reason == reason })
		if at < 0 {
			at = len(faults)
			faults = append(faults, admin.BucketFault{Reason: reason})
		}
		faults[at].Members = append(faults[at].Members, a.Member.Name)
	}
	return faults
}

// DescribeFaults returns a sentence for each reason why members cannot rely on the bucket.
func DescribeFaults(status admin.BucketStatus) (lines []string) {
	for _, fault := range status.Faults {
		lines = append(lines, fmt.Sprintf("the bucket fails at %s: %s", health.AbbreviateNames(fault.Members), fault.Reason))
	}
	return lines
}

// DescribeSaveProblems returns a sentence for saves that fail or have stopped, for a failover, and for held pruning.
func DescribeSaveProblems(status admin.BucketStatus, now time.Time) (lines []string) {
	interval := cmp.Or(time.Duration(status.IntervalSeconds)*time.Second, defaultSaveInterval)
	switch {
	case status.URL == "":
	case status.Failure == hiddenCause:
		lines = append(lines, "the last save into the bucket has failed: "+hiddenCause)
	case status.Failure != "":
		lines = append(lines, fmt.Sprintf("the last save into the bucket has failed: %q", status.Failure))
	case status.SavedAt.IsZero():
		lines = append(lines, "no save into the bucket has finished yet: keep flotilla bucket save --watch running")
	case now.Sub(status.SavedAt).Abs() > maxMissedSaves*interval: // a wrong clock must not hide that
		lines = append(lines, fmt.Sprintf("nothing has been saved into the bucket since %s: keep flotilla bucket save --watch running",
			status.SavedAt.UTC().Format(time.RFC3339)))
	}
	if status.IsUnsavedSinceFailover {
		lines = append(lines, "the bucket counts as no copy until the first save after the failover: "+
			"start flotilla bucket save --watch in a surviving zone, and stop the old saver")
	}
	if status.PruningHeld != "" {
		lines = append(lines, "nothing is deleted from the bucket, because "+status.PruningHeld)
	}
	return lines
}
