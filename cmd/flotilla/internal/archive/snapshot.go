package archive

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// snapshotInfo records how a snapshot's backup went.
type snapshotInfo struct {
	Summary
	// Deleted lists the blobs that were deleted during the backup, or lost without a mark. The snapshot is
	// complete without them.
	Deleted []digest.Digest `json:"deleted,omitempty"`
	// MetadataOnly means that no blobs were requested. The snapshot uses those that the directory has.
	MetadataOnly bool `json:"metadataOnly,omitempty"`
}

func readInfo(snapshotDir string) (info snapshotInfo, err error) {
	text, err := os.ReadFile(filepath.Join(snapshotDir, infoFile))
	if err == nil && json.Unmarshal(text, &info) != nil {
		err = fmt.Errorf("%s is damaged", filepath.Join(snapshotDir, infoFile))
	}
	return info, err
}

// readBlobList verifies the metadata of a snapshot, and returns the blobs that it needs.
func readBlobList(snapshotDir string) ([]state.BackupBlob, error) {
	f, err := os.Open(filepath.Join(snapshotDir, metadataFile))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	blobs, err := state.ReadBackupBlobs(f)
	return blobs, explainMetadataError(err)
}

func explainMetadataError(err error) error {
	if errors.Is(err, state.ErrStream) || errors.Is(err, state.ErrRecord) {
		return fmt.Errorf("the metadata is damaged, or was written by a later version of flotilla: %w", err)
	}
	return err
}

// Snapshot is one backup in a directory. Reading takes no lock, so it works on read-only media and
// during a backup. If the snapshot is pruned meanwhile, reads fail.
type Snapshot struct {
	Name    string
	Others  []string // names of the directory's other snapshots, oldest first
	Summary Summary  // counts the blobs that the directory has now

	directory string
	blobs     []digest.Digest // the blobs that Summary counts
}

// OpenSnapshot opens the named snapshot of the backup directory at path, or the newest if name is "".
func OpenSnapshot(path, name string) (*Snapshot, error) {
	if _, err := readMarker(path); err != nil {
		return nil, err
	}
	names, err := listSnapshots(path)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%s has no snapshot: no backup into it has finished", path)
	}
	at := len(names) - 1
	if name != "" {
		if at = slices.Index(names, name); at < 0 {
			return nil, fmt.Errorf("%s has no snapshot %q; it has %s", path, name, strings.Join(names, ", "))
		}
	}
	s := &Snapshot{Name: names[at], directory: path}
	s.Others = slices.Delete(names, at, at+1)
	if err := s.scanBlobsAndSummarize(); err != nil {
		return nil, fmt.Errorf("snapshot %s: %w", s.Name, err)
	}
	return s, nil
}

func (s *Snapshot) dir() string { return filepath.Join(s.directory, snapshotsDir, s.Name) }

// scanBlobsAndSummarize checks which of the blobs in the snapshot's metadata are on disk, and sets s.blobs
// and s.Summary. The summary recorded at backup time may be out of date: later backups add blobs that were
// missing, and files get lost.
func (s *Snapshot) scanBlobsAndSummarize() error {
	info, infoErr := readInfo(s.dir())
	blobs, err := readBlobList(s.dir())
	if err := errors.Join(infoErr, err); err != nil {
		return err
	}
	s.Summary = Summary{Metadata: info.Metadata, BackupReport: admin.BackupReport{Stale: info.Stale, CurrentAsOf: info.CurrentAsOf}}
	omitted := 0 // absent blobs of info.Deleted, which may have been lost without a mark in the metadata
	for _, blob := range blobs {
		switch file, err := os.Stat(blobPath(s.directory, blob.Digest)); {
		case err == nil:
			s.blobs = append(s.blobs, blob.Digest)
			s.Summary.Blobs, s.Summary.Bytes = s.Summary.Blobs+1, s.Summary.Bytes+file.Size()
		case !errors.Is(err, fs.ErrNotExist):
			return err
		case blob.Lost:
			s.Summary.Lost++
		case info.MetadataOnly:
		case !slices.Contains(info.Deleted, blob.Digest):
			s.Summary.addMissing(blob.Digest, "it is not in the directory")
		default:
			omitted++
		}
	}
	s.Summary.Lost = max(s.Summary.Lost, min(info.Lost, s.Summary.Lost+omitted))
	return nil
}

// OpenMetadata implements Source.
func (s *Snapshot) OpenMetadata() (io.ReadCloser, error) {
	return os.Open(filepath.Join(s.dir(), metadataFile))
}

// OpenBlob implements Source.
func (s *Snapshot) OpenBlob(d digest.Digest) (io.ReadCloser, error) {
	return os.Open(blobPath(s.directory, d))
}

// HasBlob implements Source.
func (s *Snapshot) HasBlob(d digest.Digest) bool {
	_, err := os.Stat(blobPath(s.directory, d))
	return err == nil
}

// WriteArchive writes the snapshot as an archive that every release restores. The caller decides
// whether an incomplete snapshot may be used.
func (s *Snapshot) WriteArchive(w io.Writer) error {
	entries := tar.NewWriter(w)
	for _, d := range s.blobs {
		if err := addFile(entries, admin.BackupBlobsPrefix+string(d.Algorithm())+"/"+d.Encoded(), blobPath(s.directory, d)); err != nil {
			return err
		}
	}
	if err := addFile(entries, admin.BackupMetadataEntry, filepath.Join(s.dir(), metadataFile)); err != nil {
		return err
	}
	return entries.Close()
}

func addFile(entries *tar.Writer, name, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if err := entries.WriteHeader(&tar.Header{Format: tar.FormatPAX, Name: name, Size: info.Size(), Mode: 0o600}); err != nil {
		return err
	}
	_, err = io.Copy(entries, f)
	return err
}
