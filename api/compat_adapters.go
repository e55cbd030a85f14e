package api

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The adapters in this file add the methods of dependencies.go to an implementation of an exported interface.

// basicBlobs has only one way to open a blob.
type basicBlobs struct {
	Blobs
	copyChecker
}

// adaptBlobs keeps the checks of copies that blobs has, because the durability of a push rests on them.
func adaptBlobs(blobs Blobs) basicBlobs {
	if copies, ok := blobs.(copyChecker); ok {
		return basicBlobs{blobs, copies}
	}
	return basicBlobs{blobs, singleStore{}}
}

func (basicBlobs) OpenSized(ctx context.Context, d digest.Digest, _ int64, open openBlobFunc) (io.ReadSeekCloser, int64, error) {
	return open(ctx, d)
}

func (b basicBlobs) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return b.Open(ctx, d)
}

// singleStore has every linked blob, and no zones.
type singleStore struct{}

func (singleStore) HasLiveCopy(context.Context, digest.Digest) bool { return true }

func (singleStore) ConfirmInTwoZones(context.Context, func() ([]digest.Digest, error)) error {
	return nil
}

// basicUploads leaves each session where it began.
type basicUploads struct{ Uploads }

func (basicUploads) AdoptUpload(_ context.Context, u oci.Upload) oci.Upload { return u }

// basicMirror stores all that it resolves, and has no syncs, take-overs or centre.
type basicMirror struct{ Mirror }

func (m basicMirror) Attachment(ctx context.Context, repo, tag string) (digest.Digest, string, error) {
	return m.Manifest(ctx, repo, oci.Reference{Tag: tag})
}

func (basicMirror) UnstoredManifest(string, digest.Digest) (string, []byte, bool) {
	return "", nil, false
}
func (basicMirror) NoteRuntimePull(context.Context, string, digest.Digest)   {}
func (basicMirror) FindUncached(context.Context, []ImageID) map[ImageID]bool { return nil }
func (basicMirror) OnLoss(context.Context, []string) error                   { return nil }
func (basicMirror) ClassifyPattern(string) (isMirrored, isSynced bool)       { return true, false }
func (basicMirror) Registries() ([]admin.Registry, error)                    { return nil, nil }
func (basicMirror) TakenOverName(_, _ string) (string, bool)                 { return "", false }
func (basicMirror) CentreNames() []string                                    { return nil }
func (basicMirror) HasCentre() (has, isOffline bool)                         { return false, false }

// basicFleet gives sites only their lists.
type basicFleet struct{ Fleet }

var errNoSiteTrust = oci.ErrUnsupported.Because("this node cannot give sites their names, the centre's URL or its CAs")

func (f basicFleet) AwaitListOrDirectives(ctx context.Context, site, have, _ string, wait time.Duration) ([]byte, error) {
	return f.AwaitList(ctx, site, have, wait)
}

func (basicFleet) WantsUse(sitelist.Use) bool { return false }

func (basicFleet) WantsRuns(string) bool { return false }

func (basicFleet) WantsCost(string) bool { return false }

func (basicFleet) RecordInventory(context.Context, string, string, admin.Inventory) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported.Because("this node cannot record inventories")
}

func (basicFleet) PreviewLosses(context.Context, admin.SiteProposal, []admin.DeletionResult) (admin.SiteLosses, error) {
	return admin.SiteLosses{}, oci.ErrNotFound.Because("this node cannot tell what sites lose")
}

func (basicFleet) DescribeTrust(context.Context, admin.SiteSelector) (admin.SiteTrust, error) {
	return admin.SiteTrust{}, errNoSiteTrust
}

func (basicFleet) EditTrust(context.Context, string, admin.SiteTrustEdit) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, errNoSiteTrust
}

func (basicFleet) PauseSites(context.Context, string, admin.SiteSelector, bool) (admin.SitesChanged, error) {
	return admin.SitesChanged{}, oci.ErrUnsupported.Because("this node cannot pause sites")
}

// basicSites asks no upstream for the parts of an image.
type basicSites struct{ Sites }

func (s basicSites) WhereInZone(ctx context.Context, repo string, ref oci.Reference, p *v1.Platform, _ string) (admin.Whereabouts, error) {
	return s.WhereFor(ctx, repo, ref, p)
}

// basicArchive backs up and restores everything or nothing, and waits for no confirmation.
type basicArchive struct{ Archive }

func (a basicArchive) BackupBestEffort(ctx context.Context, w io.Writer, blobs, _ bool, _ io.Reader) error {
	return a.Backup(ctx, w, blobs)
}

func (a basicArchive) BackupUnconfirmed(ctx context.Context, w io.Writer, blobs, _ bool, _ io.Reader) error {
	return a.Backup(ctx, w, blobs)
}

func (basicArchive) RecordBackup(bool) {}

func (a basicArchive) RestoreBestEffort(ctx context.Context, r io.Reader) (any, error) {
	return a.Restore(ctx, r)
}

// basicBrokenImages keeps no record of deletions, and moves each tag alone.
type basicBrokenImages struct{ BrokenImages }

func (basicBrokenImages) OnDeleted(context.Context, string, digest.Digest) error { return nil }

func (basicBrokenImages) ExpandRollback(_ context.Context, r admin.Rollback) ([]admin.Rollback, []metadata.Undeletion, error) {
	return []admin.Rollback{r}, nil, nil
}

// basicDeleter knows no site lists.
type basicDeleter struct{ Deleter }

func (d basicDeleter) DeleteAsAdmin(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error) {
	return d.Delete(ctx, request)
}

func (basicDeleter) CheckUnlisted(context.Context, string, oci.Reference, bool) error { return nil }

// basicQuotas checks each request without regard to concurrent ones.
type basicQuotas struct{ Quotas }

func (basicQuotas) Reserve(_ context.Context, _ string, _ []oci.Manifest, _, commit func() error) error {
	return commit()
}
