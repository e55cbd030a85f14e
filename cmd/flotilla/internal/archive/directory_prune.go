package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/opencontainers/go-digest"
)

// Pruned counts what Directory.Prune has deleted.
type Pruned struct {
	Snapshots int   `json:"snapshots"`
	Blobs     int   `json:"blobs"`
	Bytes     int64 `json:"bytes"`
}

// Prune keeps the newest keep snapshots, and deletes the older ones and the blobs that no kept
// snapshot needs. A stale or incomplete snapshot does not count towards keep, so a long outage
// cannot displace the last good ones. Nothing is deleted if a kept snapshot cannot be read.
func (d *Directory) Prune(keep int) (pruned Pruned, err error) {
	names, err := listSnapshots(d.path)
	if err != nil {
		return pruned, err
	}
	isNeeded := map[digest.Digest]bool{}
	for keep > 0 && len(names) > 0 {
		dir := filepath.Join(d.path, snapshotsDir, names[len(names)-1])
		names = names[:len(names)-1]
		info, infoErr := readInfo(dir)
		blobs, err := readBlobList(dir)
		if err := errors.Join(infoErr, err); err != nil {
			return pruned, fmt.Errorf("nothing was pruned, because %s cannot be read; delete it if it is damaged: %w", dir, err)
		}
		for _, blob := range blobs {
			isNeeded[blob.Digest] = true
		}
		if info.IsComplete() && !info.Stale {
			keep--
		}
	}
	if err := d.deleteSnapshots(names); err != nil {
		return pruned, err
	}
	pruned.Snapshots = len(names)
	err = d.walkBlobs(func(blob digest.Digest, size int64) error {
		if isNeeded[blob] {
			return nil
		}
		pruned.Blobs, pruned.Bytes = pruned.Blobs+1, pruned.Bytes+size
		return os.Remove(blobPath(d.path, blob))
	})
	return pruned, err
}

// deleteSnapshots removes each snapshot atomically. The removals are durable when it returns, so a crash
// cannot bring a snapshot back.
func (d *Directory) deleteSnapshots(names []string) error {
	for _, name := range names {
		discarded := filepath.Join(d.path, tempDir, name)
		if err := os.Rename(filepath.Join(d.path, snapshotsDir, name), discarded); err != nil {
			return err
		}
		if err := syncFolders(filepath.Join(d.path, snapshotsDir)); err != nil {
			return err
		}
		if err := os.RemoveAll(discarded); err != nil {
			return err
		}
	}
	return nil
}

// RemoveDamaged reads all blobs, and deletes and returns those that do not match their digest. The
// next backup fetches them again, if the mesh still has them. onProgress gets what has been read so far.
func (d *Directory) RemoveDamaged(ctx context.Context, onProgress func(blobs, bytes int64)) (damaged []digest.Digest, err error) {
	var blobs, bytes int64
	err = d.walkBlobs(func(blob digest.Digest, size int64) error {
		onProgress(blobs, bytes)
		blobs, bytes = blobs+1, bytes+size
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		f, err := os.Open(blobPath(d.path, blob))
		if err != nil {
			return err
		}
		if err = errors.Join(copyVerified(io.Discard, f, blob), f.Close()); !errors.Is(err, errDamaged) {
			return err
		}
		damaged = append(damaged, blob)
		return os.Remove(f.Name())
	})
	return damaged, err
}
