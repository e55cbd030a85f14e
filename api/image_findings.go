package api

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	// findingsTimeout is how long a list of tags or the details of an image wait for the result of the scan.
	findingsTimeout = time.Second
	// maxFindingsInDetails is shared by the platforms of an image. Their summaries count all findings.
	maxFindingsInDetails = 20_000
)

func isScanningSetUp(findings Findings) bool {
	return findings.Scanning().Robot != ""
}

// addTagFindings fills in the findings of tags whose kinds are set. The right to list the tags does not suffice for that.
func addTagFindings(ctx context.Context, findings Findings, viewer FindingsViewer, repo string, tags []admin.TagInfo) {
	if !isScanningSetUp(findings) || !viewer.MayRead(repo) {
		return
	}
	images := make([]digest.Digest, len(tags))
	for i, tag := range tags {
		images[i] = tag.Digest
	}
	ctx, cancel := context.WithTimeout(ctx, findingsTimeout)
	defer cancel()
	summaries, err := findings.SummarizeImages(ctx, repo, images)
	for i, tag := range tags {
		summary, isImage := summaries[tag.Digest]
		switch {
		case err == nil && isImage:
			tags[i].Findings = &summary
		case err != nil && mayBeImage(tag.Kind):
			tags[i].Findings = &admin.FindingSummary{State: admin.ScanUnavailable}
		}
	}
}

// describeFindings returns the findings of an image that the client may pull or audit, or nil if the mesh does not scan such a manifest.
func describeFindings(ctx context.Context, findings Findings, image admin.ImageDetails) *admin.ImageFindings {
	if !isScanningSetUp(findings) || !mayBeImage(image.Kind) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, findingsTimeout)
	defer cancel()
	found, err := findings.DescribeImage(ctx, image.Repository, image.Digest)
	if err != nil {
		return &admin.ImageFindings{
			Scan:      admin.ScanInfo{Problem: explainUnavailableFindings(err)},
			Summary:   admin.FindingSummary{State: admin.ScanUnavailable},
			Platforms: []admin.PlatformFindings{},
		}
	}
	if found == nil {
		return nil
	}
	for i, p := range found.Platforms {
		if p.Digest == image.Selected { // without an index, only the config names the platform
			found.Platforms[i].Platform = cmp.Or(p.Platform, image.SelectedPlatform())
		}
		found.Platforms[i].Findings = p.Findings[:min(len(p.Findings), maxFindingsInDetails/len(found.Platforms))]
	}
	return found
}

// mayBeImage reports whether a manifest of this kind is an image, or could not be read.
func mayBeImage(kind string) bool { return kind == admin.KindImage || kind == "" }

func explainUnavailableFindings(err error) string {
	if errors.Is(err, context.DeadlineExceeded) {
		return "the result of the scan is still loading; try again"
	}
	return toClientError(err).Message
}
