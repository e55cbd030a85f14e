package archive

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/durable"
	"github.com/flotilla-registry/flotilla/node/filelock"
)

// The layout of a backup directory. Everything is written in tempDir, synced, and then renamed. A
// snapshot is renamed after its blobs, and deleted before them. So after a crash every file under
// its final name is whole, and the next run keeps the blobs that had arrived.
const (
	markerFile   = "flotilla-backup.json" // a directoryMarker
	lockFile     = "lock"                 // locked by the process that changes the directory
	tempDir      = "tmp"                  // emptied by each run
	blobsDir     = "blobs"                // ALGORITHM/HASH, shared by all snapshots
	snapshotsDir = "snapshots"            // NAME/metadataFile and NAME/infoFile

	metadataFile = "catalogue" // the snapshot stream
	infoFile     = "info.json" // a snapshotInfo

	directoryFormat    = 1
	snapshotNameLayout = "20060102T150405Z" // sorts by time, and is valid on all file systems
)

// directoryMarker identifies a backup directory, so that blobs are never deleted from another kind.
type directoryMarker struct {
	Format int    `json:"format"`
	Mesh   string `json:"mesh"` // ID of the mesh whose backups the directory holds
}

// Directory is a backup directory that this process has locked for changes.
type Directory struct {
	path string
	lock *os.File
}

// LockDirectory opens the directory at path for backups of the mesh with the ID mesh, and creates
// it if necessary. It refuses the backups of another mesh: after a disaster, the scheduled backups
// of an empty replacement would displace the ones that are needed.
func LockDirectory(path, mesh string) (*Directory, error) {
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) { // a missing parent may be an unmounted disk
		return nil, err
	}
	if _, err := readMarker(path); errors.Is(err, errNoMarker) { // before the lock, to leave a wrong directory untouched
		if err := checkDirectoryIsEmpty(path); err != nil {
			return nil, err
		}
	}
	lock, err := filelock.Lock(filepath.Join(path, lockFile))
	if errors.Is(err, filelock.ErrLocked) {
		return nil, fmt.Errorf("another backup is writing to %s: wait until it has ended", path)
	}
	if err != nil {
		return nil, err
	}
	d := &Directory{path: path, lock: lock}
	if err := d.claimForMesh(mesh); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// Close releases the lock.
func (d *Directory) Close() error { return filelock.Unlock(d.lock) }

var errNoMarker = errors.New("is not a backup directory: it has no " + markerFile)

func readMarker(path string) (m directoryMarker, err error) {
	text, err := os.ReadFile(filepath.Join(path, markerFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return m, fmt.Errorf("%s %w", path, errNoMarker)
	case err != nil:
		return m, err
	case json.Unmarshal(text, &m) != nil || m.Format != directoryFormat:
		return m, fmt.Errorf("%s is damaged, or was written by a later version of flotilla", filepath.Join(path, markerFile))
	}
	return m, nil
}

// checkDirectoryIsEmpty returns an error unless the directory at path is empty, apart from hidden files,
// lost+found and the leftovers of an interrupted first backup.
func checkDirectoryIsEmpty(path string) error {
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		name := entry.Name()
		if name != "lost+found" && name != lockFile && !strings.HasPrefix(name, markerFile) && !strings.HasPrefix(name, ".") {
			return fmt.Errorf("%s is not a backup directory, and contains %q: choose an empty or new directory", path, name)
		}
	}
	return err
}

// claimForMesh marks the directory as holding the backups of mesh, and fails if it belongs to another mesh.
// It also removes the leftovers of an interrupted run and creates the subdirectories.
func (d *Directory) claimForMesh(mesh string) error {
	marker, err := readMarker(d.path)
	if errors.Is(err, errNoMarker) {
		marker = directoryMarker{Format: directoryFormat, Mesh: mesh}
		err = errors.Join(writeJSONFile(filepath.Join(d.path, markerFile), marker), durable.SyncFolder(filepath.Dir(filepath.Clean(d.path))))
	}
	if err != nil {
		return err
	}
	if marker.Mesh != mesh {
		return fmt.Errorf("%s holds backups of the mesh %s, but this is the mesh %s: choose another directory", d.path, marker.Mesh, mesh)
	}
	if err := os.RemoveAll(filepath.Join(d.path, tempDir)); err != nil {
		return err
	}
	for _, dir := range append(d.blobDirs(), filepath.Join(d.path, tempDir), filepath.Join(d.path, snapshotsDir)) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	return syncFolders(filepath.Join(d.path, blobsDir), d.path)
}

// blobDirs returns the directory of each digest algorithm, in the order of the digests.
func (d *Directory) blobDirs() []string {
	return []string{filepath.Join(d.path, blobsDir, string(digest.SHA256)), filepath.Join(d.path, blobsDir, string(digest.SHA512))}
}

func blobPath(directory string, d digest.Digest) string {
	return filepath.Join(directory, blobsDir, string(d.Algorithm()), d.Encoded())
}

// walkBlobs calls fn for each blob in the order of the digests. Other files are skipped.
func (d *Directory) walkBlobs(fn func(blob digest.Digest, size int64) error) error {
	for _, dir := range d.blobDirs() {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, entry := range entries {
			blob, err := oci.ParseDigest(filepath.Base(dir) + ":" + entry.Name())
			if err != nil {
				continue
			}
			info, err := entry.Info()
			if err == nil {
				err = fn(blob, info.Size())
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// KnownBlobs returns the blobs of the directory, as the list for client.BackupBestEffort.
func (d *Directory) KnownBlobs() (io.Reader, error) {
	var list bytes.Buffer
	err := d.walkBlobs(func(blob digest.Digest, size int64) error {
		_, err := fmt.Fprintln(&list, blob, size)
		return err
	})
	return &list, err
}

// Added is the result of Directory.Add.
type Added struct {
	Summary         // of the snapshot, including the blobs that the directory had before
	Snapshot string `json:"snapshot"`
	NewBlobs int    `json:"newBlobs"`
	NewBytes int64  `json:"newBytes"`
}

// Add stores the blobs of the archive r, and then its metadata as a snapshot that is named after
// now. The archive may omit KnownBlobs.
func (d *Directory) Add(r io.Reader, now time.Time) (Added, error) {
	return d.addSnapshot(r, now, false)
}

// AddMetadata is like Add for an archive that was made without blobs. The snapshot uses those that
// the directory has.
func (d *Directory) AddMetadata(r io.Reader, now time.Time) (Added, error) {
	return d.addSnapshot(r, now, true)
}

func (d *Directory) addSnapshot(r io.Reader, now time.Time, isMetadataOnly bool) (Added, error) {
	staged, err := os.MkdirTemp(filepath.Join(d.path, tempDir), "snapshot")
	if err != nil {
		return Added{}, err
	}
	defer os.RemoveAll(staged)
	var received Summary
	err = received.readEntries(r, func(blob digest.Digest, _ int64, content io.Reader) error {
		if blob == "" {
			return d.storeFile(filepath.Join(staged, metadataFile), func(w io.Writer) error {
				_, err := io.Copy(w, content)
				return err
			})
		}
		return d.storeFile(blobPath(d.path, blob), func(w io.Writer) error { return copyVerified(w, content, blob) })
	})
	if err != nil {
		return Added{}, err
	}
	summary, err := d.verifyAndWriteInfo(staged, received, isMetadataOnly)
	if err != nil {
		return Added{}, err
	}
	name, err := d.commitSnapshot(staged, now)
	return Added{Summary: summary, Snapshot: name, NewBlobs: received.Blobs, NewBytes: received.Bytes}, err
}

// storeFile atomically creates the named file with the output of write. The caller must sync the file's
// directory.
func (d *Directory) storeFile(name string, write func(io.Writer) error) error {
	f, err := os.CreateTemp(filepath.Join(d.path, tempDir), "file")
	if err != nil {
		return err
	}
	return durable.WriteAndRename(f, name, write)
}

// verifyAndWriteInfo verifies the staged metadata, compares it with the stored blobs, and records the result.
func (d *Directory) verifyAndWriteInfo(staged string, received Summary, isMetadataOnly bool) (Summary, error) {
	blobs, err := readBlobList(staged)
	if err != nil {
		return Summary{}, err
	}
	info := snapshotInfo{Summary: Summary{Metadata: received.Metadata, BackupReport: received.BackupReport}, MetadataOnly: isMetadataOnly}
	isMissing := map[digest.Digest]bool{}
	for _, m := range received.Missing {
		isMissing[m.Digest] = true
	}
	for _, blob := range received.lastCopies { // of the others, the mesh had no copy either
		if _, err := os.Stat(blobPath(d.path, blob)); isMissing[blob] || !errors.Is(err, fs.ErrNotExist) {
			info.LastCopies = append(info.LastCopies, blob)
			blobs = append(blobs, state.BackupBlob{Digest: blob})
		}
	}
	for _, blob := range blobs {
		switch file, err := os.Stat(blobPath(d.path, blob.Digest)); {
		case err == nil:
			info.Blobs, info.Bytes = info.Blobs+1, info.Bytes+file.Size()
		case !errors.Is(err, fs.ErrNotExist):
			return Summary{}, err
		case !isMetadataOnly && !blob.Lost && received.IsComplete():
			info.Deleted = append(info.Deleted, blob.Digest)
		}
	}
	return info.Summary, writeJSONFile(filepath.Join(staged, infoFile), info)
}

// commitSnapshot gives the staged snapshot its name, after its blobs are durable. The name sorts
// after all others even if the clock was set back, so the newest snapshot is never the one pruned.
func (d *Directory) commitSnapshot(staged string, now time.Time) (name string, err error) {
	names, err := listSnapshots(d.path)
	if err != nil {
		return "", err
	}
	name = now.UTC().Format(snapshotNameLayout)
	if len(names) > 0 && name <= names[len(names)-1] {
		newest, _ := time.Parse(snapshotNameLayout, names[len(names)-1]) // listSnapshots has checked it
		name = newest.Add(time.Second).Format(snapshotNameLayout)
	}
	if err := syncFolders(d.blobDirs()...); err != nil {
		return "", err
	}
	if err := os.Rename(staged, filepath.Join(d.path, snapshotsDir, name)); err != nil {
		return "", err
	}
	return name, syncFolders(filepath.Join(d.path, snapshotsDir))
}

// listSnapshots returns the names of the snapshots in a backup directory, oldest first.
func listSnapshots(path string) (names []string, err error) {
	entries, err := os.ReadDir(filepath.Join(path, snapshotsDir))
	for _, entry := range entries {
		if _, err := time.Parse(snapshotNameLayout, entry.Name()); err == nil {
			names = append(names, entry.Name())
		}
	}
	slices.Sort(names)
	return names, err
}

func writeJSONFile(name string, value any) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(name, append(text, '\n'))
}

func syncFolders(dirs ...string) error {
	for _, dir := range dirs {
		if err := durable.SyncFolder(dir); err != nil {
			return err
		}
	}
	return nil
}
