package backup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Names of the archive's entries.
const (
	BlobsPrefix   = "blobs/"
	MetadataEntry = "catalogue"
)

// Catalog is the metadata of the mesh; metadata.Catalog implements it.
type Catalog interface {
	Backup(ctx context.Context) (*metadata.Backup, error)
	Restore(ctx context.Context, r io.Reader, placed time.Time) error
	Repositories(ctx context.Context, p metadata.Page, include func(repo string) bool) (metadata.List[string], error)
	Referenced(ds []digest.Digest) ([]bool, error)
	Sync(ctx context.Context) error
	LogTime() time.Time
}

// Blobs reads and stores blobs anywhere in the mesh; mesh.Blobs implements it.
type Blobs interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Renew(ctx context.Context, d digest.Digest) error
}

// Disk is this node's blob store; disk.Store implements it.
type Disk interface {
	Full() error
	Check(ctx context.Context, d digest.Digest) error
}

// Config holds the dependencies of an Archiver. All fields are required.
type Config struct {
	Catalog Catalog
	Blobs   Blobs
	Disk    Disk
	// IsOpen reports whether the mesh has no accounts, so that every client may do everything.
	IsOpen func() bool
	// UnusedTTL is how long garbage collection keeps a blob that nothing references.
	UnusedTTL time.Duration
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
	a := &Archiver{cfg: cfg}
	a.loadLastTime()
	return a
}

// Backup writes the metadata as it is when the backup begins, and with withBlobs the blobs that it
// references. A blob that cannot be read fails the backup, unless it has lost its last reference since.
func (a *Archiver) Backup(ctx context.Context, w io.Writer, withBlobs bool) error {
	snapshot, err := a.cfg.Catalog.Backup(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	archive := tar.NewWriter(w)
	if withBlobs {
		if err := a.writeBlobs(ctx, archive, snapshot); err != nil {
			return fmt.Errorf("back up blobs: %w", err)
		}
	}
	if err := archive.WriteHeader(newHeader(MetadataEntry, snapshot.Size)); err != nil {
		return fmt.Errorf("back up metadata: %w", err)
	}
	if _, err := io.Copy(archive, snapshot); err != nil {
		return fmt.Errorf("back up metadata: %w", err)
	}
	if err := archive.Close(); err != nil {
		return err
	}
	a.saveLastTime(time.Now())
	return nil
}

func (a *Archiver) writeBlobs(ctx context.Context, archive *tar.Writer, snapshot *metadata.Backup) error {
	for after := digest.Digest(""); ; {
		page, err := snapshot.Wanted(after, 1000)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, blob := range page {
			if blob.Lost { // no member has it, and the metadata records that
				continue
			}
			err := a.writeBlob(ctx, archive, blob.Digest)
			if errors.Is(err, oci.ErrBlobUnknown) {
				err = a.ignoreIfUnreferenced(ctx, blob.Digest, err)
			}
			if err != nil {
				return err
			}
		}
		after = page[len(page)-1].Digest
	}
}

// ignoreIfUnreferenced returns nil if nothing references d any more, and otherwise notFound.
func (a *Archiver) ignoreIfUnreferenced(ctx context.Context, d digest.Digest, notFound error) error {
	if err := a.cfg.Catalog.Sync(ctx); err != nil {
		return errors.Join(notFound, err)
	}
	referenced, err := a.cfg.Catalog.Referenced([]digest.Digest{d})
	if err != nil || referenced[0] {
		return errors.Join(notFound, err)
	}
	a.cfg.Log.Info("a blob was deleted while the backup ran: no name refers to it any more", "digest", d)
	return nil
}

func (a *Archiver) writeBlob(ctx context.Context, archive *tar.Writer, d digest.Digest) error {
	f, size, err := a.cfg.Blobs.Open(ctx, d)
	if err != nil {
		return fmt.Errorf("%s: %w", d, err)
	}
	defer f.Close()
	if err := archive.WriteHeader(newHeader(BlobsPrefix+string(d.Algorithm())+"/"+d.Encoded(), size)); err != nil {
		return err
	}
	verifier := d.Verifier() // a restore would refuse the whole backup for one damaged blob
	if _, err := io.Copy(io.MultiWriter(archive, verifier), f); err != nil {
		return fmt.Errorf("%s: %w", d, err)
	}
	if !verifier.Verified() {
		return oci.ErrUnavailable.Because("this node's copy of %s was damaged: repeat the backup, which then takes another copy", d).Wrap(a.cfg.Disk.Check(ctx, d))
	}
	return nil
}

func newHeader(name string, size int64) *tar.Header {
	return &tar.Header{Format: tar.FormatPAX, Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: time.Now()}
}
