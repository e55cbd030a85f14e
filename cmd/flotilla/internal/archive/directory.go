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
	return lockDirectory(ctx, store, directoryClaim{marker: directoryMarker{Format: directoryFormat, Mesh: mesh}})
}

// directoryClaim says for whom a directory is locked.
type directoryClaim struct {
	marker          directoryMarker
	mustExist       bool // an empty directory is a mistake, because the mesh has saved blobs
	acceptsUnmarked bool // a directory without a marker is taken, whatever it holds
	replacesMarker  bool // the directory is taken from its owner
}

func lockDirectory(ctx context.Context, store Store, claim directoryClaim) (*Directory, error) {
	_, err := readMarker(ctx, store)
	hasLostMarker := false
	if errors.Is(err, errNoMarker) { // before the lock, to leave a wrong directory untouched
		hasLostMarker, err = claim.checkUnmarked(ctx, store)
	}
	if err != nil {
		return nil, err
	}
	lock, err := store.lock(ctx)
	if errors.Is(err, errLocked) {
		return nil, lockedError{store}
	}
	if err != nil {
		return nil, err
	}
	d := &Directory{store: newClassRecorder(store), lock: lock, HadLostMarker: hasLostMarker}
	if err := d.claimForMesh(ctx, claim); err != nil {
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
		return m, fmt.Errorf("%s/%s is damaged: delete it; a restore does not need it, and %s writes it again", store, markerFile, store.messageTerms().markerWriter)
	case m.Format != directoryFormat && m.Format != bucketFormat:
		return m, fmt.Errorf("%s/%s is damaged, or was written by a later version of flotilla", store, markerFile)
	}
	return m, nil
}

func (c directoryClaim) checkUnmarked(ctx context.Context, store Store) (hasLostMarker bool, err error) {
	if c.acceptsUnmarked {
		return false, nil
	}
	hasLostMarker, err = checkUnmarkedDirectory(ctx, store, c.marker.Mesh)
	isRecognized := hasLostMarker && err == nil
	if !c.mustExist || isRecognized || errors.As(err, new(requestError)) {
		return hasLostMarker, err
	}
	return false, fmt.Errorf("the mesh has saved blobs, but %s has no %s: check the endpoint; if the files are really gone, add --rewrite-marker", store, markerFile)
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
		return true, fmt.Errorf("%s has lost %s, and no snapshot tells whose %ss it holds: choose an empty or new directory", store, markerFile, store.messageTerms().operation)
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
			return fmt.Errorf("%s %s, and contains %q: choose an empty or new directory", store, store.messageTerms().foreignDirectory, name)
		}
	}
	return nil
}

// claimForMesh marks the directory as claim says, and fails if it belongs to another mesh or has another purpose.
// It also removes the leftovers of an interrupted run.
func (d *Directory) claimForMesh(ctx context.Context, claim directoryClaim) error {
	marker, err := readMarker(ctx, d.store)
	if errors.Is(err, errNoMarker) || claim.replacesMarker {
		marker = claim.marker
		err = writeJSONFile(ctx, d.store, markerFile, marker)
		if err == nil {
			err = d.lock.sync(ctx)
		}
	}
	if err != nil {
		return err
	}
	switch {
	case marker == claim.marker:
	case marker.Format == bucketFormat && claim.marker.Format == bucketFormat:
		return fmt.Errorf("%s belongs to the mesh %.64q, which may have taken it over: this mesh saves nothing there", d.store, marker.Mesh)
	case marker.Format == bucketFormat:
		return fmt.Errorf("%s is the bucket of a mesh, and cannot also hold backups: choose another directory", d.store)
	case claim.marker.Format == bucketFormat:
		return fmt.Errorf("%s holds backups, and cannot also be the mesh's bucket: choose another folder", d.store)
	default:
		return newOtherMeshError(d.store, marker.Mesh, claim.marker.Mesh)
	}
	if err := d.lock.prepare(ctx); err != nil {
		return err
	}
	return d.deleteUncommittedSnapshots(ctx)
}
