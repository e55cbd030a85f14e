package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The layout of a backup directory, in every Store. A snapshot exists while it has its infoFile, which is written
// after its blobs and its metadata, and deleted before them. So after a crash every snapshot is whole, and the
// next run keeps the blobs that had arrived.
const (
	markerFile   = "flotilla-backup.json" // a directoryMarker
	blobsDir     = "blobs"                // ALGORITHM/HASH, shared by all snapshots
	snapshotsDir = "snapshots"            // NAME/metadataFile and NAME/infoFile
	lockFile     = "lock"                 // on a disk: locked by the process that changes the directory
	tempDir      = "tmp"                  // on a disk: emptied by each run
	locksDir     = "locks"                // in a bucket: the objects of a bucketLease

	metadataFile = "catalogue" // the snapshot stream
	infoFile     = "info.json" // a snapshotInfo

	directoryFormat    = 1
	bucketFormat       = 2                  // the directory is a mesh's bucket, and no version may add backups to it or prune it as one
	snapshotNameLayout = "20060102T150405Z" // sorts by time, and is valid on all file systems

	maxJSONFileSize = 256 << 20 // in bytes; enough for an infoFile that lists three million blobs
)

// isSystemEntry reports whether a file system or another tool may have put name into a directory that is otherwise empty.
func isSystemEntry(name string) bool { return name == "lost+found" || strings.HasPrefix(name, ".") }

func blobName(d digest.Digest) string { return path.Join(blobsDir, string(d.Algorithm()), d.Encoded()) }

func snapshotFileName(snapshot, file string) string { return path.Join(snapshotsDir, snapshot, file) }

func listBlobFolders() []string {
	return []string{path.Join(blobsDir, string(digest.SHA256)), path.Join(blobsDir, string(digest.SHA512))}
}

// blobSizes has the size of each blob of a directory. One listing serves all snapshots, because a bucket would
// need a request for each blob.
type blobSizes map[digest.Digest]int64

func (s blobSizes) has(d digest.Digest) bool {
	_, exists := s[d]
	return exists
}

func (s blobSizes) sum(ds []digest.Digest) (total int64) {
	for _, d := range ds {
		total += s[d]
	}
	return total
}

// take moves those of ds that s has into its result.
func (s blobSizes) take(ds []digest.Digest) blobSizes {
	taken := blobSizes{}
	for _, d := range ds {
		if s.has(d) {
			taken[d] = s[d]
			delete(s, d)
		}
	}
	return taken
}

// deleteBatchSize is how many objects a bucket deletes within a few seconds.
const deleteBatchSize = 200

// takeBatch moves up to deleteBatchSize blobs into its result.
func (s blobSizes) takeBatch() blobSizes {
	var ds []digest.Digest
	for d := range s {
		if len(ds) == deleteBatchSize {
			break
		}
		ds = append(ds, d)
	}
	return s.take(ds)
}

func toSet(ds []digest.Digest) map[digest.Digest]bool {
	set := make(map[digest.Digest]bool, len(ds))
	for _, d := range ds {
		set[d] = true
	}
	return set
}

func listBlobs(ctx context.Context, store Store) (blobSizes, error) {
	sizes := blobSizes{}
	err := visitBlobs(ctx, store, func(d digest.Digest, size int64, _ bool) { sizes[d] = size })
	return sizes, err
}

// visitBlobs skips the files that are not named after a digest.
func visitBlobs(ctx context.Context, store Store, visit func(d digest.Digest, size int64, isArchived bool)) error {
	for _, folder := range listBlobFolders() {
		for file, err := range store.list(ctx, folder+"/") {
			if err != nil {
				return err
			}
			if blob, err := oci.ParseDigest(path.Base(folder) + ":" + strings.TrimPrefix(file.name, folder+"/")); err == nil {
				visit(blob, file.size, file.isArchived)
			}
		}
	}
	return nil
}

// listSnapshotFolders reports for each folder with the name of a snapshot whether it has its infoFile.
func listSnapshotFolders(ctx context.Context, store Store) (isCommitted map[string]bool, _ error) {
	isCommitted = map[string]bool{}
	for file, err := range store.list(ctx, snapshotsDir+"/") {
		if err != nil {
			return nil, err
		}
		name, rest, isInFolder := strings.Cut(strings.TrimPrefix(file.name, snapshotsDir+"/"), "/")
		if _, err := time.Parse(snapshotNameLayout, name); err == nil && isInFolder {
			isCommitted[name] = isCommitted[name] || rest == infoFile
		}
	}
	return isCommitted, nil
}

// listSnapshots returns the names of the snapshots, oldest first.
func listSnapshots(ctx context.Context, store Store) (names []string, _ error) {
	folders, err := listSnapshotFolders(ctx, store)
	for name, isCommitted := range folders {
		if isCommitted {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, err
}

// listContents lists the blobs after the snapshots, so that those of a snapshot that is added meanwhile are not missed.
func listContents(ctx context.Context, store Store) (snapshots []string, _ blobSizes, _ error) {
	snapshots, err := listSnapshots(ctx, store)
	if err != nil {
		return nil, nil, err
	}
	stored, err := listBlobs(ctx, store)
	return snapshots, stored, err
}

// verifyBlob reads a stored blob, and returns errDamaged unless it matches its digest.
func verifyBlob(ctx context.Context, store Store, d digest.Digest) error {
	content, _, err := store.open(ctx, blobName(d))
	if err != nil {
		return err
	}
	defer content.Close()
	return copyVerified(io.Discard, content, d)
}

// openSized is Store.open for a caller that needs the size.
func openSized(ctx context.Context, store Store, name string) (io.ReadCloser, int64, error) {
	content, size, err := store.open(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	if size < 0 {
		_ = content.Close()
		return nil, 0, newUnknownSizeError(store, name)
	}
	return content, size, nil
}

func readFile(ctx context.Context, store Store, name string) ([]byte, error) {
	content, _, err := store.open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer content.Close()
	return io.ReadAll(io.LimitReader(content, maxJSONFileSize))
}

func writeJSONFile[T directoryMarker | snapshotInfo](ctx context.Context, store Store, name string, value T) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	text = append(text, '\n')
	return store.put(ctx, name, int64(len(text)), bytes.NewReader(text))
}
