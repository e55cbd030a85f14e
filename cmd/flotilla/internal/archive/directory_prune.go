package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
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
func (d *Directory) Prune(ctx context.Context, keep int) (pruned Pruned, err error) {
	unused, err := d.pruneSnapshots(ctx, keep, &pruned)
	if err != nil {
		return pruned, err
	}
	err = d.deleteBlobs(ctx, unused, &pruned)
	return pruned, err
}

// pruneSnapshots is the first half of Prune. It adds to pruned, and returns the blobs that may go.
func (d *Directory) pruneSnapshots(ctx context.Context, keep int, pruned *Pruned) (unused blobSizes, _ error) {
	names, stored, err := listContents(ctx, d.store)
	if err != nil {
		return nil, err
	}
	isNeeded := map[digest.Digest]bool{}
	var replaced []string
	newer := 0
	newerWithBlobs := 0
	hasWhole := false
	for _, name := range slices.Backward(names) {
		s := &Snapshot{Name: name, store: d.store, stored: stored}
		if info, err := s.readInfo(ctx); (newerWithBlobs >= keep && hasWhole) || (err == nil && info.MetadataOnly && newer >= keep) {
			replaced = append(replaced, name)
			continue
		}
		if err := s.scanBlobsAndSummarize(ctx); err != nil {
			return nil, fmt.Errorf("nothing was pruned, because %s cannot be read; delete it if it is damaged: %w", s.location(), err)
		}
		hasBlobs := !s.info.MetadataOnly
		if hasBlobs && newerWithBlobs >= keep && !s.isWhole() {
			replaced = append(replaced, name)
			continue
		}
		for _, blob := range s.listNeeded() {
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
	if err := d.deleteSnapshots(ctx, replaced); err != nil {
		return nil, err
	}
	pruned.Snapshots += len(replaced)

	maps.DeleteFunc(stored, func(blob digest.Digest, _ int64) bool { return isNeeded[blob] })
	return stored, nil
}

// deleteBlobs deletes several at once, and adds them to pruned.
func (d *Directory) deleteBlobs(ctx context.Context, blobs blobSizes, pruned *Pruned) error {
	var mu sync.Mutex // guards pruned
	budget := budgetForDeletions(d.store.transfers())
	return bulk.Each(ctx, budget, slices.Collect(maps.Keys(blobs)), nil, func(ctx context.Context, blob digest.Digest) error {
		if err := d.store.delete(ctx, blobName(blob)); err != nil {
			return err
		}

		mu.Lock()
		defer mu.Unlock()
		pruned.Blobs++
		pruned.Bytes += blobs[blob]
		return nil
	})
}

// deleteSnapshots removes each snapshot atomically. The removals are durable when it returns, so a crash
// cannot bring a snapshot back.
func (d *Directory) deleteSnapshots(ctx context.Context, names []string) error {
	for _, name := range names {
		if err := d.store.delete(ctx, snapshotFileName(name, infoFile)); err != nil {
			return err
		}
	}
	if err := d.lock.sync(ctx); err != nil {
		return err
	}
	return d.deleteUncommittedSnapshots(ctx)
}

// deleteUncommittedSnapshots removes what is left of the snapshots that have no infoFile.
func (d *Directory) deleteUncommittedSnapshots(ctx context.Context) error {
	folders, err := listSnapshotFolders(ctx, d.store)
	if err != nil {
		return err
	}
	for name, isCommitted := range folders {
		if isCommitted {
			continue
		}
		// A listing that lags may lack the file that has committed the snapshot.
		if _, err := readFile(ctx, d.store, snapshotFileName(name, infoFile)); err == nil {
			continue
		}

		for _, file := range []string{snapshotFileName(name, metadataFile), snapshotsDir + "/" + name + "/"} {
			if err := d.store.delete(ctx, file); err != nil {
				return err
			}
		}
	}
	return nil
}

// RemoveDamaged reads all blobs, and deletes and returns those that do not match their digest. The
// next backup fetches them again, if the mesh still has them. onProgress gets what has been read so far.
func (d *Directory) RemoveDamaged(ctx context.Context, onProgress func(blobs, bytes int64)) (damaged []digest.Digest, err error) {
	stored, err := listBlobs(ctx, d.store)
	if err != nil {
		return nil, err
	}

	var blobsRead, bytesRead int64
	var found []digest.Digest
	readErr := verifyBlobs(ctx, d.store, slices.Sorted(maps.Keys(stored)), func(blob digest.Digest, readErr error) error {
		blobsRead++
		bytesRead += stored[blob]
		onProgress(blobsRead, bytesRead)
		if errors.Is(readErr, errDamaged) {
			found = append(found, blob)
			return nil
		}
		return readErr
	})

	slices.Sort(found)
	for _, blob := range found { // also after readErr, or one unreadable blob would keep all others from being repaired
		if err := d.store.delete(ctx, blobName(blob)); err != nil {
			return damaged, cmp.Or(readErr, err)
		}
		damaged = append(damaged, blob)
	}
	return damaged, readErr
}

// verifyBlobs calls onRead for one blob at a time, with the result of verifyBlob. An error of onRead ends the reading.
func verifyBlobs(ctx context.Context, store Store, blobs []digest.Digest, onRead func(digest.Digest, error) error) error {
	var mu sync.Mutex // guards the calls of onRead
	return bulk.Each(ctx, store.transfers(), blobs, nil, func(ctx context.Context, blob digest.Digest) error {
		err := verifyBlob(ctx, store, blob)
		if errors.Is(err, errDamaged) { // it may be the last copy, and damaged only in transit
			err = verifyBlob(ctx, store, blob)
		}

		mu.Lock()
		defer mu.Unlock()
		return onRead(blob, err)
	})
}

// DamagedSnapshot is a snapshot that has lost a part since it was made.
type DamagedSnapshot struct {
	Snapshot   string `json:"snapshot"`
	Unreadable string `json:"unreadable,omitempty"` // why its metadata cannot be read; then Summary is empty
	Summary
}

// FindDamagedSnapshots returns the snapshots whose metadata is damaged, or that lack blobs which they had, oldest
// first. removed is the result of RemoveDamaged; a backup since may have brought these blobs again.
func (d *Directory) FindDamagedSnapshots(ctx context.Context, removed []digest.Digest) (damaged []DamagedSnapshot, _ error) {
	names, stored, err := listContents(ctx, d.store)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		s := &Snapshot{Name: name, store: d.store, stored: stored}
		if err := s.scanBlobsAndSummarize(ctx); errors.As(err, new(requestError)) {
			return damaged, err
		} else if err != nil {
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
		if err := s.FindGaps(ctx); err != nil {
			return nil, fmt.Errorf("snapshot %s: %w", name, err)
		}
		damaged = append(damaged, DamagedSnapshot{Snapshot: name, Summary: s.Summary})
	}
	return damaged, nil
}
