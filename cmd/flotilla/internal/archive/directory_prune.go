package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencontainers/go-digest"
)

// Pruned counts what Directory.Prune has deleted.
type Pruned struct {
	Snapshots int   `json:"snapshots"`
	Blobs     int   `json:"blobs"`
	Bytes     int64 `json:"bytes"`
}

// Prune deletes old snapshots, and the blobs that no kept snapshot needs. A snapshot goes once keep newer ones
// can replace it, judged by what the directory has now:
//
//   - one that is stale or incomplete replaces none, so a long outage cannot displace the last good ones;
//   - one that was made without blobs replaces only others of its kind;
//   - nothing replaces the newest one with blobs that can restore every image, which matters once the mesh has
//     lost a blob that the directory never had.
//
// Nothing is deleted if a kept snapshot cannot be read.
func (d *Directory) Prune(keep int) (pruned Pruned, err error) {
	names, err := listSnapshots(d.path)
	if err != nil {
		return pruned, err
	}
	isNeeded := map[digest.Digest]bool{}
	var replaced []string
	newer := 0
	newerWithBlobs := 0
	hasWhole := false
	for _, name := range slices.Backward(names) {
		s := &Snapshot{Name: name, directory: d.path}
		if info, err := readInfo(s.dir()); (newerWithBlobs >= keep && hasWhole) || (err == nil && info.MetadataOnly && newer >= keep) {
			replaced = append(replaced, name)
			continue
		}
		if err := s.scanBlobsAndSummarize(); err != nil {
			return pruned, fmt.Errorf("nothing was pruned, because %s cannot be read; delete it if it is damaged: %w", s.dir(), err)
		}
		hasBlobs := !s.info.MetadataOnly
		if hasBlobs && newerWithBlobs >= keep && !s.isWhole() {
			replaced = append(replaced, name)
			continue
		}
		for _, blob := range s.blobs {
			isNeeded[blob] = true
		}
		if !s.Summary.IsComplete() || s.Summary.Stale {
			continue
		}
		newer++
		if hasBlobs {
			newerWithBlobs, hasWhole = newerWithBlobs+1, hasWhole || s.isWhole()
		}
	}
	if err := d.deleteSnapshots(replaced); err != nil {
		return pruned, err
	}
	pruned.Snapshots = len(replaced)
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
		blobs++
		bytes += size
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

// DamagedSnapshot is a snapshot that has lost a part since it was made.
type DamagedSnapshot struct {
	Snapshot   string `json:"snapshot"`
	Unreadable string `json:"unreadable,omitempty"` // why its metadata cannot be read; then Summary is empty
	Summary
}

// FindDamagedSnapshots returns the snapshots whose metadata is damaged, or that lack blobs which they had, oldest
// first. removed is the result of RemoveDamaged; a backup since may have brought these blobs again.
func (d *Directory) FindDamagedSnapshots(removed []digest.Digest) (damaged []DamagedSnapshot, _ error) {
	names, err := listSnapshots(d.path)
	for _, name := range names {
		s := &Snapshot{Name: name, directory: d.path}
		if err := s.scanBlobsAndSummarize(); err != nil {
			damaged = append(damaged, DamagedSnapshot{Snapshot: name, Unreadable: err.Error()})
			continue
		}
		if s.Summary.Blobs >= s.info.Blobs && !slices.ContainsFunc(removed, func(blob digest.Digest) bool { return s.absent[blob] }) {
			continue
		}
		if s.Summary.IsComplete() { // the summary excuses lost blobs, and all of a snapshot that was made without blobs
			for _, blob := range slices.Sorted(maps.Keys(s.absent)) {
				s.Summary.addMissing(blob, reasonAbsent)
			}
		}
		if err := s.FindGaps(); err != nil {
			return nil, fmt.Errorf("snapshot %s: %w", name, err)
		}
		damaged = append(damaged, DamagedSnapshot{Snapshot: name, Summary: s.Summary})
	}
	return damaged, err
}
