package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// Catalog is the metadata of the mesh; metadata.Catalog implements it.
type Catalog interface {
	Backup(ctx context.Context) (*metadata.Backup, error)
	LocalBackup(ctx context.Context) (b *metadata.Backup, currentAsOf time.Time, err error)
	Restore(ctx context.Context, r io.Reader, placed time.Time) error
	CheckRestorable() error
	Cluster() metadata.Cluster
	IsGoalDefault() (bool, error)
	SetReplicas(ctx context.Context, actor string, n int) error
	SetPolicy(ctx context.Context, p metadata.Policy) error
	ViewTags(fn func(*metadata.TagView) error) error
	Linking(d digest.Digest, after string, n int) ([]string, error)
	Sync(ctx context.Context) error
	LogTime() time.Time
}

// Blobs reads and stores blobs anywhere in the mesh; mesh.Blobs implements it.
type Blobs interface {
	OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Renew(ctx context.Context, d digest.Digest) error
}

// Disk is this node's blob store; disk.Store implements it.
type Disk interface {
	Full() error
	Check(ctx context.Context, d digest.Digest) error
}

// Census finds the blobs that no member holds; census.Census implements it.
type Census interface {
	Summarize(ctx context.Context) census.Summary
	Check(ctx context.Context, ds []digest.Digest) (map[digest.Digest]census.Availability, error)
}

// Config holds the dependencies of an Archiver. Mirror, Bucket, CountSites, AfterRestore and StallTimeout are optional.
type Config struct {
	Catalog Catalog
	Blobs   Blobs
	Disk    Disk
	Census  Census
	Mirror  Mirror
	Bucket  Bucket
	// TakeOverBucket replaces Catalog.Restore for an archive with admin.BackupTakeOverEntry.
	TakeOverBucket func(ctx context.Context, r io.Reader, placed time.Time, req admin.BucketTakeOver) error
	// IsOpen reports whether the mesh has no accounts.
	IsOpen func() bool
	// BeforeRestore is optional, and runs before the metadata is replaced. An error ends the restore.
	BeforeRestore func(context.Context) error
	// CountSites returns the number of sites that follow the mesh.
	CountSites func() int
	// AfterRestore is called once the mesh has the restored metadata, and returns warnings for the operator.
	AfterRestore func(context.Context) []string
	// DefaultReplicas is the number of copies of a mesh that has chosen none.
	DefaultReplicas int
	// UnusedTTL is how long garbage collection keeps a blob that nothing references.
	UnusedTTL time.Duration
	// StallTimeout is how long a backup waits for the next byte of a blob; 0 means 30 s.
	StallTimeout time.Duration
	// TimeFile is the path of the file that keeps the time of the last backup across restarts.
	TimeFile string
	Log      *slog.Logger
}

// Archiver makes and restores backups. It implements api.Archive.
type Archiver struct {
	cfg  Config
	last atomic.Int64 // Unix time of the last backup, or 0
}

// New returns an Archiver.
func New(cfg Config) *Archiver {
	if cfg.StallTimeout == 0 {
		cfg.StallTimeout = 30 * time.Second
	}
	a := &Archiver{cfg: cfg}
	a.loadLastTime()
	return a
}

// snapshotStep is the first step of a backup. It reads all metadata, to learn its size.
const snapshotStep = "taking a snapshot of the metadata"

// archiveWriter is one running backup.
type archiveWriter struct {
	cfg          Config
	tar          *tar.Writer
	snapshot     *metadata.Backup
	isBestEffort bool       // what cannot be read goes into report, instead of failing the backup
	isKnown      []bool     // by position in the snapshot's list of blobs: the client has the blob already
	lastCopies   []lastCopy // sorted by digest
	report       admin.BackupReport

	needsConfirmation bool // sending the archive does not count as a backup
}

// Backup writes the metadata as it is when the backup begins, and with withBlobs the blobs that it
// links and its last copies. A blob that cannot be read fails the backup, unless it has lost its last reference since.
func (a *Archiver) Backup(ctx context.Context, w io.Writer, withBlobs bool) error {
	progress.BeginWait(ctx, snapshotStep, progress.MaxWait)
	snapshot, err := a.cfg.Catalog.Backup(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	aw := &archiveWriter{cfg: a.cfg, tar: tar.NewWriter(w), snapshot: snapshot}
	if err := aw.findLastCopies(ctx); err != nil {
		return err
	}
	return a.writeArchive(ctx, aw, withBlobs)
}

// BackupBestEffort is like Backup, but continues after a blob that cannot be read, and with
// allowsStale falls back to this node's own metadata if no leader confirms it. The archive reports
// both. known has a line "DIGEST SIZE" for each blob to omit, in the order of the digests.
func (a *Archiver) BackupBestEffort(ctx context.Context, w io.Writer, withBlobs, allowsStale bool, known io.Reader) error {
	aw := &archiveWriter{cfg: a.cfg, tar: tar.NewWriter(w), isBestEffort: true}
	return a.writeBestEffort(ctx, aw, withBlobs, allowsStale, known)
}

// BackupUnconfirmed is like BackupBestEffort, for a client that has RecordBackup called once it has stored the archive.
func (a *Archiver) BackupUnconfirmed(ctx context.Context, w io.Writer, withBlobs, allowsStale bool, known io.Reader) error {
	aw := &archiveWriter{cfg: a.cfg, tar: tar.NewWriter(w), isBestEffort: true, needsConfirmation: true}
	return a.writeBestEffort(ctx, aw, withBlobs, allowsStale, known)
}

func (a *Archiver) writeBestEffort(ctx context.Context, aw *archiveWriter, withBlobs, allowsStale bool, known io.Reader) (err error) {
	progress.BeginWait(ctx, snapshotStep, progress.MaxWait)
	if aw.snapshot, err = a.cfg.Catalog.Backup(ctx); err != nil && ctx.Err() == nil {
		if !allowsStale {
			return oci.ErrUnavailable.Because("no leader confirmed the metadata, so this node's accounts may be out of date: a backup without a leader needs the mesh's secret, not an account").Wrap(err)
		}
		a.cfg.Log.Warn("no leader confirmed the metadata; backing up this node's own, which may be behind", "reason", err)
		aw.report.Stale = true
		aw.snapshot, aw.report.CurrentAsOf, err = a.cfg.Catalog.LocalBackup(ctx)
	}
	if err != nil {
		return err
	}
	defer aw.snapshot.Close()
	if err := aw.findLastCopies(ctx); err != nil {
		return err
	}
	// HTTP/1 cannot read a request after its response has begun, so known is consumed first.
	if aw.isKnown, err = matchKnownBlobs(withLastCopies{aw.snapshot, aw.lastCopies}, known); err != nil {
		return err
	}
	return a.writeArchive(ctx, aw, withBlobs)
}

// writeArchive writes the blobs, if requested, and then the report and the metadata. It records the time of
// the last backup only if this backup is current and complete, so that the alert for old backups fires while
// none succeeds.
func (a *Archiver) writeArchive(ctx context.Context, w *archiveWriter, withBlobs bool) error {
	if withBlobs {
		progress.Begin(ctx, "reading the blobs")
		if err := w.writeBlobs(ctx); err != nil {
			return fmt.Errorf("back up blobs: %w", err)
		}
	}
	progress.Begin(ctx, "reading the metadata")
	if err := w.writeReportAndMetadata(); err != nil {
		return fmt.Errorf("back up metadata: %w", err)
	}
	if !w.report.Stale && w.report.MissingTotal == 0 && !w.needsConfirmation {
		a.RecordBackup(withBlobs)
	}
	return nil
}

// WriteStale writes an archive without blobs of a snapshot that no leader has confirmed. It needs no running node.
func WriteStale(w io.Writer, snapshot *metadata.Backup, currentAsOf time.Time) error {
	report := admin.BackupReport{Stale: true, CurrentAsOf: currentAsOf}
	aw := &archiveWriter{tar: tar.NewWriter(w), snapshot: snapshot, isBestEffort: true, report: report}
	return aw.writeReportAndMetadata()
}

func (w *archiveWriter) writeReportAndMetadata() error {
	if err := w.snapshot.OmitSetting(admin.TokenKeysSetting); err != nil {
		return err
	}
	if err := w.writeLastCopyList(); err != nil {
		return err
	}
	if w.isBestEffort {
		report, err := json.Marshal(w.report)
		if err != nil {
			return err
		}
		if err := w.writeEntry(admin.BackupReportEntry, int64(len(report)), bytes.NewReader(report)); err != nil {
			return err
		}
	}
	name := admin.BackupMetadataEntry
	if w.report.MissingTotal > 0 {
		name = admin.BackupIncompleteEntry
	}
	if err := w.writeEntry(name, w.snapshot.Size, w.snapshot); err != nil {
		return err
	}
	return w.tar.Close()
}

func (w *archiveWriter) writeEntry(name string, size int64, content io.Reader) error {
	if err := w.tar.WriteHeader(newHeader(name, size)); err != nil {
		return err
	}
	_, err := io.Copy(w.tar, content)
	return err
}

func newHeader(name string, size int64) *tar.Header {
	return &tar.Header{Format: tar.FormatPAX, Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: time.Now()}
}
