package findings

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// SummarizeImages implements api.Findings.
func (s *Service) SummarizeImages(ctx context.Context, repo string, images []digest.Digest) (map[digest.Digest]admin.FindingSummary, error) {
	if s.Scanning().Robot == "" {
		return nil, nil
	}
	r, err := s.awaitResult(ctx)
	if err != nil {
		return nil, err
	}
	summaries := map[digest.Digest]admin.FindingSummary{}
	for _, d := range images {
		if platforms := s.listPlatforms(ctx, r, repo, d); len(platforms) > 0 {
			summaries[d] = r.summarizePlatforms(platforms)
		}
	}
	return summaries, nil
}

// DescribeImage implements api.Findings.
func (s *Service) DescribeImage(ctx context.Context, repo string, image digest.Digest) (*admin.ImageFindings, error) {
	if s.Scanning().Robot == "" {
		return nil, nil
	}
	r, err := s.awaitResult(ctx)
	if err != nil {
		return nil, err
	}
	platforms := s.listPlatforms(ctx, r, repo, image)
	if len(platforms) == 0 {
		return nil, nil
	}
	all := &admin.ImageFindings{Scan: s.describeScan(r), Summary: r.summarizePlatforms(platforms)}
	for _, p := range platforms {
		one := r.describePlatform(repo, p)
		one.Findings = r.listFindings(r.findScan(p).Findings)
		all.Platforms = append(all.Platforms, one)
	}
	return all, nil
}

func (s *Service) listPlatforms(ctx context.Context, r *result, repo string, image digest.Digest) []platformImage {
	isStored := func(d digest.Digest) bool {
		_, err := s.cfg.Catalog.ManifestHere(repo, d)
		return err == nil
	}
	return platformLister{s, r, repo, isStored}.listPlatforms(ctx, image)
}

// findScan returns the zero value for an image that is not scanned.
func (r *result) findScan(p platformImage) scanresult.Image {
	if p.presence == absent {
		return scanresult.Image{}
	}
	return r.Images[p.digest]
}

func (r *result) findSummary(p platformImage) admin.FindingSummary {
	if summary, isScanned := r.summaries[p.digest]; isScanned && p.presence != absent {
		return summary
	}
	return admin.FindingSummary{State: admin.ScanMissing}
}

// describePlatform leaves the list of findings to its caller.
func (r *result) describePlatform(repo string, p platformImage) admin.PlatformFindings {
	scan := r.findScan(p)
	if scan.Error != "" && !slices.Equal(scan.Repositories, []string{repo}) { // the message may name a private repository
		scan.Error = "see the output of flotilla scan"
	}
	return admin.PlatformFindings{
		Digest: p.digest, Platform: cmp.Or(oci.PlatformName(p.platform), scan.Platform), OS: scan.OS, Error: scan.Error, Summary: r.findSummary(p),
	}
}

func (r *result) summarizePlatforms(platforms []platformImage) admin.FindingSummary {
	whole := r.findSummary(platforms[0])
	if len(platforms) == 1 {
		return whole
	}
	bestFirst := []admin.ScanState{admin.ScanComplete, admin.ScanEmpty, admin.ScanFailed, admin.ScanMissing}
	var indexes []uint32
	for _, p := range platforms {
		one := r.findSummary(p)
		if slices.Index(bestFirst, one.State) > slices.Index(bestFirst, whole.State) {
			whole.State = one.State
			whole.Gap = one.Gap
		}
		whole.Scanned = chooseEarlier(whole.Scanned, one.Scanned)
		whole.Database = chooseEarlier(whole.Database, one.Database)
		indexes = append(indexes, r.findScan(p).Findings...)
	}
	slices.Sort(indexes)
	whole.Counts, whole.Fixable = r.countFindings(slices.Compact(indexes))
	return whole
}

// chooseEarlier ignores a zero time.
func chooseEarlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

func (r *result) countFindings(indexes []uint32) (_ admin.SeverityCounts, fixable int) {
	var byRank [len(severities)]int
	for _, i := range indexes {
		byRank[r.grades[i].rank]++
		if r.grades[i].isFixable {
			fixable++
		}
	}
	return admin.SeverityCounts{Critical: byRank[0], High: byRank[1], Medium: byRank[2], Low: byRank[3], Unknown: byRank[4]}, fixable
}

var severities = [...]string{"critical", "high", "medium", "low", "unknown"}

// grade holds the counted fields of a finding. A table of grades fits the processor's cache, unlike one of findings.
type grade struct {
	rank      uint8 // index into severities
	isFixable bool
}

func gradeFindings(all []scanresult.Finding) []grade {
	grades := make([]grade, len(all))
	for i := range all {
		grades[i] = grade{uint8(slices.Index(severities[:], all[i].Severity)), all[i].Fixed != ""} // Decode has checked the severity
	}
	return grades
}

// listFindings returns the findings at the indexes, the most severe first.
func (r *result) listFindings(indexes []uint32) (list []admin.Finding) {
	indexes = slices.Clone(indexes)
	slices.SortStableFunc(indexes, func(a, b uint32) int { return cmp.Compare(r.grades[a].rank, r.grades[b].rank) })
	list = slices.Grow(list, len(indexes))
	for _, i := range indexes {
		f := &r.Findings[i]
		list = append(list, admin.Finding{
			ID: f.ID, Aliases: f.Aliases, Severity: f.Severity, Package: f.Package, Version: f.Installed, Source: f.Source,
			FixedIn: f.Fixed, Title: f.Title,
		})
	}
	return list
}
