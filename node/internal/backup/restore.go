package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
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
	// This check only spares a useless upload. The leader repeats it, so an outdated replica does no harm.
	_ = a.cfg.Catalog.Sync(ctx)
	if err := a.cfg.Catalog.CheckRestorable(); err != nil {
		return nil, err
	}
	var restored admin.Restored
	if oci.IsDryRun(ctx) { // reading the archive would store its blobs
		return restored, nil
	}
	pending := pendingBlobs{usedSince: a.cfg.Catalog.LogTime()}
	load := a.cfg.Catalog.Restore
	isTakeOver := false
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		switch {
		case err == io.EOF:
			return nil, oci.ErrUnsupported.Because("the archive has no metadata: it is not a backup, or it is incomplete")
		case err != nil:
			return nil, errNotArchive.Wrap(err)
		case header.Name == admin.BackupIncompleteEntry && !isBestEffort:
			return nil, oci.ErrUnsupported.Because("the backup is incomplete, because some blobs could not be read when it was made: restore the rest with --allow-incomplete")
		case header.Name == admin.BackupMetadataEntry, header.Name == admin.BackupIncompleteEntry:
			if err := a.renewPendingBlobsIfDue(ctx, &pending); err != nil {
				return nil, err
			}
			if restored.Blobs == 0 && !isBestEffort && !isTakeOver {
				load = a.requireHeldBlobs(load, header.Size)
			}
			progress.BeginWait(ctx, "loading the metadata", progress.MaxWait)
			entry := &lastEntryReader{archive: archive, source: r, remaining: header.Size}
			if err := a.restoreMetadata(ctx, load, entry, pending.usedSince, &restored); err != nil {
				return nil, err
			}
			return restored, nil
		case header.Name == admin.BackupTakeOverEntry:
			isTakeOver = true
			if load, err = a.readTakeOver(archive); err != nil {
				return nil, err
			}
		case strings.HasPrefix(header.Name, admin.BackupBlobsPrefix):
			d, err := oci.ParseDigest(path.Base(path.Dir(header.Name)) + ":" + path.Base(header.Name))
			if err != nil {
				return nil, err
			}
			switch err := a.cfg.Blobs.Put(ctx, d, header.Size, archive); {
			case errors.Is(err, oci.ErrDigestInvalid) && isBestEffort:
				a.cfg.Log.Warn("a blob of the backup is damaged, and is not restored", "digest", d)
				restored.Damaged++
				continue
			case errors.Is(err, oci.ErrDigestInvalid):
				return nil, oci.ErrDigestInvalid.Because("the blob %s of the backup is damaged: restore the rest with --allow-incomplete", d).Wrap(err)
			case err != nil:
				return nil, fmt.Errorf("restore %s: %w", d, err)
			}
			pending.digests = append(pending.digests, d)
			if err := a.renewPendingBlobsIfDue(ctx, &pending); err != nil {
				return nil, err
			}
			restored.Blobs++
			restored.Bytes += header.Size
		}
	}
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

// pendingBlobs lists the blobs that a restore has stored and no metadata references yet.
type pendingBlobs struct {
	digests   []digest.Digest
	usedSince time.Time // log time, which garbage collection uses; every blob was marked as used after it
}

// renewPendingBlobsIfDue marks the pending blobs as used again, so that garbage collection keeps them however
// long the restore takes.
func (a *Archiver) renewPendingBlobsIfDue(ctx context.Context, pending *pendingBlobs) error {
	now := a.cfg.Catalog.LogTime()
	if now.Sub(pending.usedSince) < a.cfg.UnusedTTL/4 {
		return nil
	}
	for _, d := range pending.digests {
		if err := a.cfg.Blobs.Renew(ctx, d); err != nil {
			return fmt.Errorf("renew %s: %w", d, err)
		}
	}
	pending.usedSince = now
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
