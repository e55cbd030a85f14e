package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// directoryMarker identifies a backup directory, so that blobs are never deleted from another kind.
type directoryMarker struct {
	Format int    `json:"format"`
	Mesh   string `json:"mesh"` // ID of the mesh whose backups the directory holds
}

// Directory is a backup directory that this process has locked for changes.
type Directory struct {
	store *classRecorder
	lock  storeLock

	// HadLostMarker means that the directory had snapshots but no marker, so something else deletes its files.
	HadLostMarker bool
}

// LockDirectory opens the directory in store for backups of the mesh with the ID mesh, and creates
// it if necessary. It refuses the backups of another mesh: after a disaster, the scheduled backups
// of an empty replacement would displace the ones that are needed.
func LockDirectory(ctx context.Context, store Store, mesh string) (*Directory, error) {
	_, err := readMarker(ctx, store)
	hasLostMarker := false
	if errors.Is(err, errNoMarker) { // before the lock, to leave a wrong directory untouched
		hasLostMarker, err = checkUnmarkedDirectory(ctx, store, mesh)
	}
	if err != nil {
		return nil, err
	}
	lock, err := store.lock(ctx)
	if errors.Is(err, errLocked) {
		return nil, fmt.Errorf("%w to %s: wait until it has ended", err, store)
	}
	if err != nil {
		return nil, err
	}
	d := &Directory{store: newClassRecorder(store), lock: lock, HadLostMarker: hasLostMarker}
	if err := d.claimForMesh(ctx, mesh); err != nil {
		return nil, errors.Join(err, d.Unlock(ctx))
	}
	return d, nil
}

// Unlock releases the lock, also after ctx has ended.
func (d *Directory) Unlock(ctx context.Context) error { return d.lock.release(ctx) }

var errNoMarker = errors.New("is not a backup directory: it has no " + markerFile)

func readMarker(ctx context.Context, store Store) (m directoryMarker, err error) {
	text, err := readFile(ctx, store, markerFile)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return m, fmt.Errorf("%s %w", store, errNoMarker)
	case err != nil:
		return m, err
	case json.Unmarshal(text, &m) != nil:
		return m, fmt.Errorf("%s/%s is damaged: delete it; a restore does not need it, and the next backup writes it again", store, markerFile)
	case m.Format != directoryFormat:
		return m, fmt.Errorf("%s/%s is damaged, or was written by a later version of flotilla", store, markerFile)
	}
	return m, nil
}

// checkUnmarkedDirectory returns an error unless a directory without a marker is empty, or its snapshots show that it
// belongs to mesh.
func checkUnmarkedDirectory(ctx context.Context, store Store, mesh string) (hasSnapshots bool, _ error) {
	names, err := listSnapshots(ctx, store)
	if err != nil {
		return false, err
	}
	if len(names) == 0 {
		return false, checkDirectoryIsEmpty(ctx, store)
	}
	isOwnerKnown := false
	for _, name := range names {
		owner, err := readSnapshotMesh(ctx, store, name)
		if err != nil {
			return true, err
		}
		if owner == mesh {
			isOwnerKnown = true
		} else if owner != "" {
			return true, newOtherMeshError(store, owner, mesh)
		}
	}
	if !isOwnerKnown {
		return true, fmt.Errorf("%s has lost %s, and no snapshot tells whose backups it holds: choose an empty or new directory", store, markerFile)
	}
	return true, nil
}

// readSnapshotMesh returns the ID of the mesh that made a snapshot, or "" if its metadata is gone or damaged.
func readSnapshotMesh(ctx context.Context, store Store, snapshot string) (string, error) {
	metadata, _, err := store.open(ctx, snapshotFileName(snapshot, metadataFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer metadata.Close()
	const headSize = 4 << 10 // includes the record of the cluster
	head, err := io.ReadAll(io.LimitReader(metadata, headSize))
	if err != nil {
		return "", err
	}
	cluster, err := state.ReadBackupCluster(head)
	if err != nil {
		return "", nil
	}
	return cluster.ID, nil
}

func newOtherMeshError(store Store, owner, mesh string) error {
	return fmt.Errorf("%s holds backups of the mesh %s, but this is the mesh %s: choose another directory", store, owner, mesh)
}

// checkDirectoryIsEmpty returns an error unless the directory is empty, apart from hidden files,
// lost+found and the leftovers of an interrupted first backup.
func checkDirectoryIsEmpty(ctx context.Context, store Store) error {
	for file, err := range store.list(ctx, "") {
		if err != nil {
			return err
		}
		name, _, _ := strings.Cut(file.name, "/")
		if !isSystemEntry(name) && name != lockFile && name != locksDir && !strings.HasPrefix(name, markerFile) {
			return fmt.Errorf("%s is not a backup directory, and contains %q: choose an empty or new directory", store, name)
		}
	}
	return nil
}

// claimForMesh marks the directory as holding the backups of mesh, and fails if it belongs to another mesh.
// It also removes the leftovers of an interrupted run.
func (d *Directory) claimForMesh(ctx context.Context, mesh string) error {
	marker, err := readMarker(ctx, d.store)
	if errors.Is(err, errNoMarker) {
		marker = directoryMarker{Format: directoryFormat, Mesh: mesh}
		err = writeJSONFile(ctx, d.store, markerFile, marker)
		if err == nil {
			err = d.lock.sync(ctx)
		}
	}
	if err != nil {
		return err
	}
	if marker.Mesh != mesh {
		return newOtherMeshError(d.store, marker.Mesh, mesh)
	}
	if err := d.lock.prepare(ctx); err != nil {
		return err
	}
	return d.deleteUncommittedSnapshots(ctx)
}
