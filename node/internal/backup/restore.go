package backup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

var (
	errNotArchive    = oci.ErrUnsupported.Because("this is not a tar archive, or it ends early")
	errSourceStalled = oci.ErrUnsupported.Because("the backup stopped arriving: check the bucket, disk or pipe that it comes from, and repeat the restore")
)

// Restore reads a backup into a mesh without repositories of its own, and returns an admin.Restored. It
// stores the blobs on their owners as a push does, and then restores the metadata in one step. If
// the archive ends early, garbage collection deletes the blobs.
func (a *Archiver) Restore(ctx context.Context, r io.Reader) (any, error) {
	return a.restore(ctx, r, false)
}

// RestoreBestEffort is like Restore, but accepts an archive that lacks blobs, and skips damaged ones.
func (a *Archiver) RestoreBestEffort(ctx context.Context, r io.Reader) (any, error) {
	return a.restore(ctx, r, true)
}

func (a *Archiver) restore(ctx context.Context, r io.Reader, isBestEffort bool) (any, error) {
	source := &sourceReader{from: r}
	restored, err := a.restoreArchive(ctx, source, isBestEffort)
	if err != nil && source.hasTimedOut.Load() {
		return nil, errSourceStalled.Wrap(err)
	}
	return restored, err
}

// sourceReader tells a client that stopped sending from an archive that is damaged.
type sourceReader struct {
	from        io.Reader
	hasTimedOut atomic.Bool // atomic, because other goroutines read the entries to forward them
}

// Read implements io.Reader.
func (s *sourceReader) Read(p []byte) (int, error) {
	n, err := s.from.Read(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.hasTimedOut.Store(true)
	}
	return n, err
}

func (a *Archiver) restoreArchive(ctx context.Context, r io.Reader, isBestEffort bool) (any, error) {
	if err := a.cfg.Disk.Full(); err != nil { // also for a backup without blobs
		return nil, err
	}
	if oci.IsDryRun(ctx) || a.cfg.Catalog.CheckRestorable() != nil {
		if err := a.checkRestorable(ctx); err != nil {
			return nil, err
		}
	}
	var restored admin.Restored
	if oci.IsDryRun(ctx) { // reading the archive would store its blobs
		return restored, nil
	}

	// This replica sees no obstacle, so the first blobs need not wait for the round trip that confirms it.
	blobs := a.newBlobRestore(ctx, isBestEffort)
	err := blobs.storing.Start(a.checkRestorable)
	if err == nil {
		err = a.restoreEntries(ctx, r, blobs, &restored)
	}

	// A blob that has failed precedes the entry at which the reading has stopped.
	if err := cmp.Or(blobs.storing.Wait(), err); err != nil {
		return nil, err
	}
	return restored, nil
}

// checkRestorable only spares a useless upload. The leader repeats the check, so an outdated replica does no harm.
func (a *Archiver) checkRestorable(ctx context.Context) error {
	_ = a.cfg.Catalog.Sync(ctx)
	return a.cfg.Catalog.CheckRestorable()
}

// restoreEntries passes the blobs of an archive to blobs, and restores its metadata once they are all stored.
func (a *Archiver) restoreEntries(ctx context.Context, r io.Reader, blobs *blobRestore, restored *admin.Restored) error {
	load := a.cfg.Catalog.Restore
	isTakeOver := false
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		switch {
		case err == io.EOF:
			return oci.ErrUnsupported.Because("the archive has no metadata: it is not a backup, or it is incomplete")
		case err != nil:
			return errNotArchive.Wrap(err)
		case header.Name == admin.BackupIncompleteEntry && !blobs.isBestEffort:
			return oci.ErrUnsupported.Because("the backup is incomplete, because some blobs could not be read when it was made: restore the rest with --allow-incomplete")
		case header.Name == admin.BackupMetadataEntry, header.Name == admin.BackupIncompleteEntry:
			if *restored, err = blobs.finish(ctx); err != nil {
				return err
			}
			if restored.Blobs == 0 && !blobs.isBestEffort && !isTakeOver {
				load = a.requireHeldBlobs(load, header.Size)
			}
			progress.BeginWait(ctx, "loading the metadata", progress.MaxWait)
			entry := &lastEntryReader{archive: archive, source: r, remaining: header.Size}
			return a.restoreMetadata(ctx, load, entry, blobs.usedSince, restored)
		case header.Name == admin.BackupTakeOverEntry:
			isTakeOver = true
			if load, err = a.readTakeOver(archive); err != nil {
				return err
			}
		case strings.HasPrefix(header.Name, admin.BackupBlobsPrefix):
			d, err := oci.ParseDigest(path.Base(path.Dir(header.Name)) + ":" + path.Base(header.Name))
			if err != nil {
				return err
			}
			if err := blobs.start(ctx, d, header.Size, archive); err != nil {
				return err
			}
		}
	}
}

// blobRestore stores the blobs of one archive, many at once, and keeps them until the metadata references them.
type blobRestore struct {
	cfg          Config
	isBestEffort bool
	storing      *bulk.Group
	usedSince    time.Time // log time, which garbage collection uses; every blob was marked as used after it

	mu     sync.Mutex // guards the fields below while blobs are being stored
	stored []digest.Digest
	counts admin.Restored
}

func (a *Archiver) newBlobRestore(ctx context.Context, isBestEffort bool) *blobRestore {
	return &blobRestore{
		cfg:          a.cfg,
		isBestEffort: isBestEffort,
		storing:      bulk.NewJobBudget().NewGroup(ctx),
		usedSince:    a.cfg.Catalog.LogTime(),
	}
}

// start reads the blob d from content, and stores it in the background.
func (b *blobRestore) start(ctx context.Context, d digest.Digest, size int64, content io.Reader) error {
	err := b.storing.Store(content, size, func(ctx context.Context, content io.Reader) error {
		return b.store(ctx, d, size, content)
	})
	if err != nil {
		return errNotArchive.Wrap(err) // restoreArchive reports a failed store instead
	}
	return b.renewIfDue(ctx)
}

func (b *blobRestore) store(ctx context.Context, d digest.Digest, size int64, content io.Reader) error {
	err := b.cfg.Blobs.Put(ctx, d, size, content)

	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case errors.Is(err, oci.ErrDigestInvalid) && b.isBestEffort:
		b.cfg.Log.Warn("a blob of the backup is damaged, and is not restored", "digest", d)
		b.counts.Damaged++
		return nil
	case errors.Is(err, oci.ErrDigestInvalid):
		return oci.ErrDigestInvalid.
			Because("the blob %s of the backup is damaged: restore the rest with --allow-incomplete", d).Wrap(err)
	case err != nil:
		return fmt.Errorf("restore %s: %w", d, err)
	}

	b.stored = append(b.stored, d)
	b.counts.Blobs++
	b.counts.Bytes += size
	return nil
}

// finish returns once all blobs are durable, and counts them.
func (b *blobRestore) finish(ctx context.Context) (admin.Restored, error) {
	if err := b.storing.Flush(); err != nil {
		return admin.Restored{}, err
	}
	return b.counts, b.renewIfDue(ctx)
}

// renewIfDue marks the stored blobs as used again, so that garbage collection keeps them however long the restore takes.
func (b *blobRestore) renewIfDue(ctx context.Context) error {
	now := b.cfg.Catalog.LogTime()
	if now.Sub(b.usedSince) < b.cfg.UnusedTTL/4 {
		return nil
	}

	// A blob that still waits for its copies may have been marked before now.
	if err := b.storing.Flush(); err != nil {
		return err
	}
	err := bulk.Each(ctx, bulk.NewJobBudget(), b.stored, nil, func(ctx context.Context, d digest.Digest) error {
		if err := b.cfg.Blobs.Renew(ctx, d); err != nil {
			return fmt.Errorf("renew %s: %w", d, err)
		}
		return nil
	})
	if err != nil {
		return err
	}

	b.usedSince = now
	return nil
}

// metadataLoader is Catalog.Restore, or stands in for it.
type metadataLoader func(ctx context.Context, r io.Reader, placed time.Time) error

// maxTakeOverSize has room for the digests of 400,000 missing blobs.
const maxTakeOverSize = 32 << 20

func (a *Archiver) readTakeOver(entry io.Reader) (metadataLoader, error) {
	var req admin.BucketTakeOver
	if err := json.NewDecoder(io.LimitReader(entry, maxTakeOverSize)).Decode(&req); err != nil {
		return nil, oci.ErrUnsupported.Because("the entry %s is malformed or too large", admin.BackupTakeOverEntry).Wrap(err)
	}
	return func(ctx context.Context, r io.Reader, placed time.Time) error {
		return a.cfg.TakeOverBucket(ctx, r, placed, req)
	}, nil
}

// headSize is how many bytes of the metadata metadata.ReadBackupCluster needs.
const headSize = 4 << 10

// restoreMetadata restores the catalog from entry, and adds to restored what the operator must know about it.
func (a *Archiver) restoreMetadata(ctx context.Context, load metadataLoader, entry *lastEntryReader, blobsUsedSince time.Time, restored *admin.Restored) error {
	if a.cfg.BeforeRestore != nil {
		if err := a.cfg.BeforeRestore(ctx); err != nil {
			return err
		}
	}

	wasOpen := a.cfg.IsOpen()
	head, err := io.ReadAll(io.LimitReader(entry, headSize))
	if err == nil {
		err = load(ctx, io.MultiReader(bytes.NewReader(head), entry), blobsUsedSince)
	}
	if err != nil {
		if entry.hasFailed.Load() { // err is only a consequence of the damaged archive
			err = errNotArchive.Wrap(err)
		}
		return err
	}
	restored.Opened = !wasOpen && a.cfg.IsOpen()
	if restored.Opened {
		a.cfg.Log.Warn("the restored backup held no accounts, so the mesh has none now")
	}
	if a.cfg.CountSites != nil {
		restored.Sites = a.cfg.CountSites()
	}
	var warnings []string
	if original, err := metadata.ReadBackupCluster(head); err == nil {
		if err := a.adoptSettings(ctx, original); err != nil { // the warnings name the settings
			a.cfg.Log.Warn("a setting of the backup is not restored", "error", err)
		}
		warnings = a.compareSettings(original)
	}
	if a.cfg.AfterRestore != nil {
		warnings = append(warnings, a.cfg.AfterRestore(ctx)...)
	}
	restored.Warning = strings.Join(warnings, "\n")
	return nil
}

// maxPadding is how many bytes behind the end of an archive are read. tar programs pad to 10 KiB.
const maxPadding = 1 << 20

// lastEntryReader reads the entry that must end the archive. It withholds the entry's final bytes
// if anything follows, so that the catalog, which verifies the whole entry first, rejects it.
type lastEntryReader struct {
	archive   *tar.Reader
	source    io.Reader // what archive reads
	remaining int64
	hasFailed atomic.Bool // atomic, because another goroutine reads the entry to forward it to the leader
}

// Read implements io.Reader.
func (l *lastEntryReader) Read(p []byte) (int, error) {
	n, err := l.archive.Read(p)
	l.remaining -= int64(n)
	if n > 0 && l.remaining == 0 {
		if _, end := l.archive.Next(); end != io.EOF {
			n, err = 0, oci.ErrUnsupported.Because("the metadata is not the last entry of the archive, or the archive ends early").Wrap(end)
		} else {
			// Reports of progress begin once the request has been read to its end. tar stops before that.
			_, _ = io.CopyN(io.Discard, l.source, maxPadding)
		}
	}
	if err != nil && err != io.EOF {
		l.hasFailed.Store(true)
	}
	return n, err
}
