package apitest

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Fleet has no sites.
type Fleet struct{}

// Enrol implements api.Fleet.
func (Fleet) Enrol(context.Context, sitelist.EnrolRequest) (sitelist.EnrolResponse, error) {
	return sitelist.EnrolResponse{}, oci.ErrUnsupported
}

// AwaitListOrDirectives implements api.Fleet.
func (Fleet) AwaitListOrDirectives(context.Context, string, string, string, string, time.Duration) ([]byte, error) {
	return nil, oci.ErrUnsupported
}

// RecordReport implements api.Fleet.
func (Fleet) RecordReport(string, sitelist.Report) error { return oci.ErrUnsupported }

// WatchSite implements api.Fleet.
func (Fleet) WatchSite(string) <-chan struct{} { return nil }

// WantsUse implements api.Fleet.
func (Fleet) WantsUse(sitelist.Use) bool { return false }

// WantsCost implements api.Fleet.
func (Fleet) WantsCost(string) bool { return false }

// WantsRuns implements api.Fleet.
func (Fleet) WantsRuns(string) bool { return false }

// AddSite implements api.Fleet.
func (Fleet) AddSite(context.Context, string, admin.NewSite) (admin.EnrolmentToken, error) {
	return admin.EnrolmentToken{}, oci.ErrUnsupported
}

// EditSites implements api.Fleet.
func (Fleet) EditSites(context.Context, string, admin.SiteSelector, admin.SiteEdit) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// ResumeSites implements api.Fleet.
func (Fleet) ResumeSites(context.Context, string, admin.SiteSelector) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// RemoveSite implements api.Fleet.
func (Fleet) RemoveSite(context.Context, string, string) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// CountSites implements api.Fleet.
func (Fleet) CountSites() int { return 0 }

// ListSites implements api.Fleet.
func (Fleet) ListSites(context.Context, admin.SiteQuery) (admin.SiteList, error) {
	return admin.SiteList{}, oci.ErrUnsupported
}

// DescribeSite implements api.Fleet.
func (Fleet) DescribeSite(context.Context, string) (admin.SiteDetails, error) {
	return admin.SiteDetails{}, oci.ErrUnsupported
}

// LocateImage implements api.Fleet.
func (Fleet) LocateImage(context.Context, string, oci.Reference, admin.SiteSelector) (admin.ImageAtSites, error) {
	return admin.ImageAtSites{}, oci.ErrUnsupported
}

// AddToken implements api.Fleet.
func (Fleet) AddToken(context.Context, string, admin.NewSiteToken) (admin.EnrolmentToken, error) {
	return admin.EnrolmentToken{}, oci.ErrUnsupported
}

// ListTokens implements api.Fleet.
func (Fleet) ListTokens(context.Context) (admin.SiteTokenList, error) {
	return admin.SiteTokenList{}, oci.ErrUnsupported
}

// RemoveToken implements api.Fleet.
func (Fleet) RemoveToken(context.Context, string, string) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// AddPin implements api.Fleet.
func (Fleet) AddPin(context.Context, string, admin.SitePin, admin.SitePinEdit) (admin.PinChange, error) {
	return admin.PinChange{}, oci.ErrUnsupported
}

// ListPins implements api.Fleet.
func (Fleet) ListPins(context.Context) (admin.SitePinList, error) { return admin.SitePinList{}, nil }

// RemovePin implements api.Fleet.
func (Fleet) RemovePin(context.Context, string, admin.SitePin) (admin.PinChange, error) {
	return admin.PinChange{}, oci.ErrUnsupported
}

// RecordInventory implements api.Fleet.
func (Fleet) RecordInventory(context.Context, string, string, admin.Inventory) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// PreviewLosses implements api.Fleet.
func (Fleet) PreviewLosses(context.Context, admin.SiteProposal, []admin.DeletionResult) (admin.SiteLosses, error) {
	return admin.SiteLosses{}, oci.ErrUnsupported
}

// DescribeTrust implements api.Fleet.
func (Fleet) DescribeTrust(context.Context, admin.SiteSelector) (admin.SiteTrust, error) {
	return admin.SiteTrust{}, oci.ErrUnsupported
}

// EditTrust implements api.Fleet.
func (Fleet) EditTrust(context.Context, string, admin.SiteTrustEdit) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// PauseSites implements api.Fleet.
func (Fleet) PauseSites(context.Context, string, admin.SiteSelector, bool) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported
}

// EdgeSite follows no centre.
type EdgeSite struct{}

// EdgeStatus implements api.EdgeSite.
func (EdgeSite) EdgeStatus(context.Context) (admin.EdgeStatus, error) {
	return admin.EdgeStatus{}, oci.ErrUnsupported
}

// SummarizeEdge implements api.EdgeSite.
func (EdgeSite) SummarizeEdge(context.Context) (admin.EdgeStatus, error) {
	return admin.EdgeStatus{}, oci.ErrUnsupported
}

// ReadLink implements api.EdgeSite.
func (EdgeSite) ReadLink(context.Context) (admin.EdgeLink, error) {
	return admin.EdgeLink{}, oci.ErrUnsupported
}

// SetLink implements api.EdgeSite.
func (EdgeSite) SetLink(context.Context, string, admin.EdgeLinkChange) (admin.EdgeLink, bool, error) {
	return admin.EdgeLink{}, false, oci.ErrUnsupported
}

// CheckCentreAccess implements api.EdgeSite.
func (EdgeSite) CheckCentreAccess(context.Context, string) *admin.CentreAccess { return nil }

// CheckStocked implements api.EdgeSite.
func (EdgeSite) CheckStocked() (bool, error) {
	return false, oci.ErrUnavailable.Because("this mesh follows no centre")
}

// Quotas limits nothing.
type Quotas struct{}

// AllQuotas implements api.Quotas.
func (Quotas) AllQuotas(context.Context) ([]admin.QuotaUsage, error) { return nil, nil }

// QuotasOf implements api.Quotas.
func (Quotas) QuotasOf(context.Context, []string) ([]admin.QuotaUsage, error) { return nil, nil }

// SetQuota implements api.Quotas.
func (Quotas) SetQuota(context.Context, string, admin.Quota) (admin.QuotaChange, error) {
	return admin.QuotaChange{}, oci.ErrUnsupported
}

// RemoveQuota implements api.Quotas.
func (Quotas) RemoveQuota(context.Context, string, []string) (admin.QuotaChange, error) {
	return admin.QuotaChange{}, oci.ErrUnsupported
}

// CheckUpload implements api.Quotas.
func (Quotas) CheckUpload(context.Context, string) error { return nil }

// CheckManifests implements api.Quotas.
func (Quotas) CheckManifests(context.Context, string, []oci.Manifest, bool) error { return nil }

// Reserve implements api.Quotas.
func (Quotas) Reserve(_ context.Context, _ string, _ []oci.Manifest, _, commit func() error) error {
	return commit()
}

// Blocks blocks nothing.
type Blocks struct{}

// CheckPull implements api.Blocks.
func (Blocks) CheckPull(string, digest.Digest) error { return nil }

// CheckImage implements api.Blocks.
func (Blocks) CheckImage(context.Context, string, digest.Digest, oci.ManifestLoader) error {
	return nil
}

// CountBlocks implements api.Blocks.
func (Blocks) CountBlocks() int { return 0 }

// ListBlocks implements api.Blocks.
func (Blocks) ListBlocks(context.Context) (admin.BlockList, error) {
	return admin.BlockList{}, oci.ErrUnsupported
}

// AddBlock implements api.Blocks.
func (Blocks) AddBlock(context.Context, string, admin.NewBlock) (admin.BlockChange, error) {
	return admin.BlockChange{}, oci.ErrUnsupported
}

// RemoveBlock implements api.Blocks.
func (Blocks) RemoveBlock(context.Context, string, digest.Digest) (admin.BlockChange, error) {
	return admin.BlockChange{}, oci.ErrUnsupported
}

// Verifier demands no signatures.
type Verifier struct{}

// CheckTags implements api.Verifier.
func (Verifier) CheckTags(context.Context, []metadata.TagTarget, []oci.Manifest, oci.ManifestLoader) error {
	return nil
}

// HasSigners implements api.Verifier.
func (Verifier) HasSigners() bool { return false }

// VerifyImage implements api.Verifier.
func (Verifier) VerifyImage(context.Context, string, digest.Digest) (*admin.Verification, string) {
	return nil, ""
}

// VerifyAllTags implements api.Verifier.
func (Verifier) VerifyAllTags(context.Context) (admin.RequirementReport, error) {
	return admin.RequirementReport{}, oci.ErrUnsupported
}

// Deleter keeps nothing for sites.
type Deleter struct{}

// Delete implements api.Deleter.
func (Deleter) Delete(context.Context, admin.DeletionRequest) (admin.Deletion, error) {
	return admin.Deletion{}, oci.ErrUnsupported
}

// DeleteAsAdmin implements api.Deleter.
func (Deleter) DeleteAsAdmin(context.Context, admin.DeletionRequest) (admin.Deletion, error) {
	return admin.Deletion{}, oci.ErrUnsupported
}

// CheckUnlisted implements api.Deleter.
func (Deleter) CheckUnlisted(context.Context, string, oci.Reference, bool) error { return nil }

// BrokenImages moves each tag of a rollback alone.
type BrokenImages struct{}

// ListBroken implements api.BrokenImages.
func (BrokenImages) ListBroken(context.Context, metadata.Scope, func(repo string) bool, string) (admin.BrokenList, error) {
	return admin.BrokenList{}, oci.ErrUnsupported
}

// RollBack implements api.BrokenImages.
func (BrokenImages) RollBack(context.Context, admin.Rollback) error { return oci.ErrUnsupported }

// ExpandRollback implements api.BrokenImages.
func (BrokenImages) ExpandRollback(
	_ context.Context, r admin.Rollback,
) ([]admin.Rollback, []metadata.Undeletion, error) {
	return []admin.Rollback{r}, nil, nil
}

// OnDeleted implements api.BrokenImages.
func (BrokenImages) OnDeleted(context.Context, string, digest.Digest) error { return nil }

// Releases has no releases.
type Releases struct{}

// ListReleases implements api.Releases.
func (Releases) ListReleases(context.Context, api.ReleaseViewer, admin.ReleaseQuery) (admin.ReleaseList, error) {
	return admin.ReleaseList{}, oci.ErrUnsupported
}

// PlanRollback implements api.Releases.
func (Releases) PlanRollback(context.Context, api.ReleaseViewer, admin.RollbackRequest) (admin.RollbackPlan, error) {
	return admin.RollbackPlan{}, oci.ErrUnsupported
}

// FindUndoable implements api.Releases.
func (Releases) FindUndoable(api.ReleaseViewer, []metadata.NameChange) (map[uint64]bool, error) {
	return nil, nil
}

// WarnOfSplit implements api.Releases.
func (Releases) WarnOfSplit(api.ReleaseViewer, string, string) ([]string, error) { return nil, nil }

// PreviewResume implements api.Releases.
func (Releases) PreviewResume(context.Context, admin.SiteSelector) (admin.ResumePreview, error) {
	return admin.ResumePreview{}, oci.ErrUnsupported
}

// PrepareRecall implements api.Releases.
func (Releases) PrepareRecall(context.Context) func(*admin.BlockChange) {
	return func(*admin.BlockChange) {}
}

// ReadOverview implements api.Releases.
func (Releases) ReadOverview(context.Context, api.ReleaseViewer) admin.FleetOverview {
	return admin.FleetOverview{}
}

// ReadVersionTags implements api.Releases.
func (Releases) ReadVersionTags([]api.ImageID) (map[api.ImageID]string, error) { return nil, nil }

// Retention has no rules.
type Retention struct{}

// RetentionStatus implements api.Retention.
func (Retention) RetentionStatus(context.Context) (admin.RetentionStatus, error) {
	return admin.RetentionStatus{}, oci.ErrUnsupported
}

// ConfirmRetention implements api.Retention.
func (Retention) ConfirmRetention(
	context.Context, string, admin.RetentionConfirmation,
) (admin.RetentionConfirmation, error) {
	return admin.RetentionConfirmation{}, oci.ErrUnsupported
}

// ExplainTags implements api.Retention.
func (Retention) ExplainTags(string, []metadata.TagDetails) (map[string]*admin.TagRetention, error) {
	return nil, nil
}

// ImageExplainer knows no reasons.
type ImageExplainer struct{}

// ExplainImage implements api.ImageExplainer.
func (ImageExplainer) ExplainImage(context.Context, string, digest.Digest) (admin.ImageRetention, error) {
	return admin.ImageRetention{}, oci.ErrUnsupported
}

// MeasureEarlierReleases implements api.ImageExplainer.
func (ImageExplainer) MeasureEarlierReleases(context.Context, string, metadata.Space) (admin.EarlierReleases, error) {
	return admin.EarlierReleases{}, nil
}

// ExplainUntagged implements api.ImageExplainer.
func (ImageExplainer) ExplainUntagged(context.Context, string, []admin.UntaggedImage) error {
	return nil
}

// Findings has no scanning set up.
type Findings struct{}

// Scanning implements api.Findings.
func (Findings) Scanning() admin.Scanning { return admin.Scanning{} }

// ListTargets implements api.Findings.
func (Findings) ListTargets(context.Context, api.FindingsViewer, []string) (admin.ScanTargets, error) {
	return admin.ScanTargets{}, oci.ErrUnsupported
}

// Search implements api.Findings.
func (Findings) Search(context.Context, api.FindingsViewer, admin.VulnerabilityQuery) (admin.Vulnerabilities, error) {
	return admin.Vulnerabilities{}, oci.ErrUnsupported
}

// SummarizeImages implements api.Findings.
func (Findings) SummarizeImages(
	context.Context, string, []digest.Digest,
) (map[digest.Digest]admin.FindingSummary, error) {
	return nil, nil
}

// DescribeImage implements api.Findings.
func (Findings) DescribeImage(context.Context, string, digest.Digest) (*admin.ImageFindings, error) {
	return nil, nil
}
