package archive

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/lock"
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
	// LastCopies lists the blobs of mirrored images that the snapshot needs, although its metadata does not link them.
	LastCopies []digest.Digest `json:"lastCopies,omitempty"`
	// IsTrimmed means that Deleted also has the blobs of images that were deleted later, to free a full bucket.
	IsTrimmed bool `json:"trimmed,omitempty"`
	// Unreadable has the known fault of each object that a save could not replace.
	Unreadable map[digest.Digest]string `json:"unreadable,omitempty"`
}

func (s *Snapshot) readInfo(ctx context.Context) (info snapshotInfo, err error) {
	text, err := readFile(ctx, s.store, snapshotFileName(s.Name, infoFile))
	if err == nil && json.Unmarshal(text, &info) != nil {
		err = fmt.Errorf("%s/%s is damaged", s.location(), infoFile)
	}
	return info, err
}

// readBlobList verifies the metadata of a snapshot, and returns the blobs that it needs.
func readBlobList(ctx context.Context, store Store, snapshot string) ([]state.BackupBlob, error) {
	f, _, err := store.open(ctx, snapshotFileName(snapshot, metadataFile))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	blobs, err := state.ReadBackupBlobs(f)
	return blobs, explainMetadataError(err)
}

func explainMetadataError(err error) error {
	if errors.Is(err, state.ErrStream) || errors.Is(err, state.ErrRecord) {
		return fmt.Errorf("%w: %w", ErrUnreadableMetadata, err)
	}
	return err
}

// Snapshot is one backup in a directory. Reading takes no lock, so it works on read-only media and
// during a backup. If the snapshot is pruned meanwhile, reads fail.
type Snapshot struct {
	Name    string
	Others  []string // names of the directory's other snapshots, oldest first
	Summary Summary  // counts the blobs that the directory has now

	store  *classRecorder
	stored blobSizes // all blobs of the directory; shared with its other snapshots
	info   snapshotInfo
	blobs  []digest.Digest        // the blobs that Summary counts
	absent map[digest.Digest]bool // the blobs that its images need and the directory lacks, for whatever reason
}

// OpenSnapshot opens the named snapshot of the backup directory in store, or the newest if name is "".
// It needs no marker: that is the oldest file, so a rule that expires files takes it first.
func OpenSnapshot(ctx context.Context, store Store, name string) (*Snapshot, error) {
	_, markerErr := readMarker(ctx, store)
	if markerErr != nil && !errors.Is(markerErr, errNoMarker) {
		return nil, markerErr
	}
	recorder := newClassRecorder(store)
	names, stored, err := listContents(ctx, recorder)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 && markerErr != nil {
		return nil, markerErr
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%s has no snapshot: no backup into it has finished", store)
	}
	at := len(names) - 1
	if name != "" {
		at = slices.Index(names, name)
		if at < 0 {
			return nil, fmt.Errorf("%s has no snapshot %q; it has %s", store, name, strings.Join(names, ", "))
		}
	}
	s := &Snapshot{Name: names[at], store: recorder, stored: stored}
	s.Others = slices.Delete(names, at, at+1)
	if err := s.scanBlobsAndSummarize(ctx); err != nil {
		if whole := s.FindOtherWhole(ctx); whole != "" {
			err = fmt.Errorf("%w; the newest snapshot that can restore every image is %s", err, whole)
		}
		return nil, fmt.Errorf("snapshot %s: %w", s.Name, err)
	}
	// A directory of metadata alone promises no blobs. In one with blobs, the newest snapshot must not pass
	// for a whole backup because of the way it was made.
	if s.info.MetadataOnly && len(s.absent) > 0 && (s.Summary.Blobs > 0 || s.hasOtherWithBlobs(ctx)) {
		for _, d := range slices.Sorted(maps.Keys(s.absent)) {
			s.Summary.addMissing(d, "the snapshot was made without blobs, and no other snapshot has this blob")
		}
	}
	return s, nil
}

// findOther returns the name of the newest other snapshot that accept accepts, or "". accept gets a snapshot
// that has not been scanned.
func (s *Snapshot) findOther(accept func(*Snapshot) bool) string {
	for _, name := range slices.Backward(s.Others) {
		if accept(&Snapshot{Name: name, store: s.store, stored: s.stored}) {
			return name
		}
	}
	return ""
}

func (s *Snapshot) hasOtherWithBlobs(ctx context.Context) bool {
	return s.findOther(func(other *Snapshot) bool {
		info, err := other.readInfo(ctx)
		return err == nil && !info.MetadataOnly
	}) != ""
}

// FindOtherWhole returns the newest other snapshot that can restore every image, or "".
func (s *Snapshot) FindOtherWhole(ctx context.Context) string {
	return s.findOther(func(other *Snapshot) bool { return other.scanBlobsAndSummarize(ctx) == nil && other.isWhole() })
}

// CountUnreadable returns the number of the snapshot's objects that were known to fail when it was made.
func (s *Snapshot) CountUnreadable() int { return len(s.info.Unreadable) }

// isWhole reports whether the directory has the blobs of all of the snapshot's images.
func (s *Snapshot) isWhole() bool { return len(s.absent) == 0 && s.Summary.Lost == 0 }

// FindGaps sets s.Summary.Gaps, and the repositories of the missing blobs.
func (s *Snapshot) FindGaps(ctx context.Context) error {
	if len(s.absent) == 0 {
		return nil
	}
	metadata, err := s.OpenMetadata(ctx)
	if err != nil {
		return err
	}
	defer metadata.Close()
	s.Summary.Gaps, err = findGaps(metadata, func(d digest.Digest, _ bool) bool { return s.absent[d] }, s.Summary.Missing)
	return err
}

func (s *Snapshot) location() string { return fmt.Sprintf("%s/%s/%s", s.store, snapshotsDir, s.Name) }

// scanBlobsAndSummarize checks which of the blobs in the snapshot's metadata are stored, and sets the
// fields of s accordingly. The summary recorded at backup time may be out of date: later backups add blobs that were
// missing, and files get lost.
func (s *Snapshot) scanBlobsAndSummarize(ctx context.Context) error {
	info, infoErr := s.readInfo(ctx)
	blobs, err := readBlobList(ctx, s.store, s.Name)
	if err := errors.Join(infoErr, err); err != nil {
		return err
	}
	for _, d := range info.LastCopies {
		blobs = append(blobs, state.BackupBlob{Digest: d})
	}
	s.info = info
	s.absent = map[digest.Digest]bool{}
	sizes, err := s.statBlobs(ctx, blobs)
	if err != nil {
		return err
	}
	s.Summary = Summary{Metadata: info.Metadata, BackupReport: admin.BackupReport{Stale: info.Stale, CurrentAsOf: info.CurrentAsOf}}
	isDeleted := toSet(info.Deleted)
	omitted := 0 // absent blobs of info.Deleted, which may have been lost without a mark in the metadata
	for _, blob := range blobs {
		switch size, exists := sizes[blob.Digest]; {
		case exists:
			s.blobs = append(s.blobs, blob.Digest)
			s.Summary.Blobs, s.Summary.Bytes = s.Summary.Blobs+1, s.Summary.Bytes+size
		case blob.Lost, info.IsTrimmed && isDeleted[blob.Digest]:
			s.Summary.Lost++
			s.absent[blob.Digest] = true
		case info.MetadataOnly:
			s.absent[blob.Digest] = true
		case !isDeleted[blob.Digest]:
			s.absent[blob.Digest] = true
			s.Summary.addMissing(blob.Digest, reasonAbsent)
		default:
			omitted++
		}
	}
	s.Summary.Lost = max(s.Summary.Lost, min(info.Lost, s.Summary.Lost+omitted))
	return nil
}

// reasonAbsent is why a blob that statBlobs omits is missing.
const reasonAbsent = "it is not in the directory, or has the wrong size"

// statBlobs returns the sizes of the files of blobs. It omits a file whose size differs from that in the metadata,
// as after an interrupted copy of the directory, and one that still has the wrong bytes which a save has found.
func (s *Snapshot) statBlobs(ctx context.Context, blobs []state.BackupBlob) (map[digest.Digest]int64, error) {
	sizes := map[digest.Digest]int64{}
	total := int64(0)
	for _, blob := range blobs {
		if size, exists := s.stored[blob.Digest]; exists {
			sizes[blob.Digest] = size
			total += size
		}
	}
	maps.DeleteFunc(sizes, func(d digest.Digest, _ int64) bool { return s.isStillDamaged(ctx, d) })

	if total == s.info.Bytes && !s.info.MetadataOnly { // the backup compared the sizes, which spares a second reading of the metadata
		return sizes, nil
	}
	metadata, err := s.OpenMetadata(ctx)
	if err != nil {
		return nil, err
	}
	defer metadata.Close()
	hasOtherSize := map[digest.Digest]bool{}
	err = state.VisitBackupParts(metadata, func(_ string, r state.BackupRepository) {
		for d, size := range r.Blobs {
			if stored, exists := sizes[d]; exists && stored != size {
				hasOtherSize[d] = true
			}
		}
	})
	if err != nil {
		return nil, explainMetadataError(err)
	}
	for d := range hasOtherSize { // a listing may be wrong, so only the digest decides
		if err := verifyBlob(ctx, s.store, d); errors.Is(err, errDamaged) {
			delete(sizes, d)
		} else if err != nil {
			return nil, err
		}
	}
	return sizes, nil
}

// isStillDamaged reads an object in which the snapshot's save has found wrong bytes, because a later one may have replaced
// it. The result also holds for the snapshots that are scanned afterwards.
func (s *Snapshot) isStillDamaged(ctx context.Context, d digest.Digest) bool {
	isDamaged, isChecked := s.store.isDamaged[d]
	if !isChecked && s.info.Unreadable[d] == errDamaged.Error() {
		isDamaged = verifyBlob(ctx, s.store, d) != nil
		s.store.isDamaged[d] = isDamaged
	}
	return isDamaged
}

// listNeeded returns the blobs that pruning must spare for the snapshot. That includes those that seem to be damaged,
// because the fault may lie with a proxy.
func (s *Snapshot) listNeeded() []digest.Digest {
	return slices.AppendSeq(slices.Clone(s.blobs), maps.Keys(s.absent))
}

// OpenMetadata implements Source.
func (s *Snapshot) OpenMetadata(ctx context.Context) (io.ReadCloser, error) {
	content, _, err := s.store.open(ctx, snapshotFileName(s.Name, metadataFile))
	return content, err
}

// OpenBlob implements Source.
func (s *Snapshot) OpenBlob(ctx context.Context, d digest.Digest) (io.ReadCloser, error) {
	content, _, err := s.store.open(ctx, blobName(d))
	return content, err
}

// StatBlob implements Source.
func (s *Snapshot) StatBlob(d digest.Digest) (size int64, exists bool) {
	size, exists = s.stored[d]
	return size, exists
}

func (s *Snapshot) transfers() bulk.Budget { return s.store.transfers() }

// WriteArchive writes the snapshot as an archive that every release restores. The caller decides
// whether an incomplete snapshot may be used. Small blobs are read several at once, and written as they arrive.
func (s *Snapshot) WriteArchive(ctx context.Context, w io.Writer) error {
	return s.writeEntries(ctx, &entryWriter{tar: tar.NewWriter(w)}, s.blobs)
}

// writeEntries adds blobs and then the metadata, and ends the archive.
func (s *Snapshot) writeEntries(ctx context.Context, entries *entryWriter, blobs []digest.Digest) error {
	var small, large []digest.Digest
	for _, d := range blobs {
		if s.stored[d] > maxBufferedSize {
			large = append(large, d)
		} else {
			small = append(small, d)
		}
	}
	err := bulk.Each(ctx, s.transfers(), small, s.stored.sizeOf, func(ctx context.Context, d digest.Digest) error {
		return s.addBufferedBlob(ctx, entries, d)
	})
	if err != nil {
		return err
	}
	for _, d := range large {
		if err := s.addFile(ctx, entries, blobEntryName(d), blobName(d)); err != nil {
			return err
		}
	}
	if err := s.addFile(ctx, entries, admin.BackupMetadataEntry, snapshotFileName(s.Name, metadataFile)); err != nil {
		return err
	}
	return entries.tar.Close()
}

func blobEntryName(d digest.Digest) string {
	return admin.BackupBlobsPrefix + string(d.Algorithm()) + "/" + d.Encoded()
}

// addBufferedBlob reads all of d before it takes its turn, so that a slow download holds up no other.
func (s *Snapshot) addBufferedBlob(ctx context.Context, entries *entryWriter, d digest.Digest) error {
	f, size, err := openSized(ctx, s.store, blobName(d))
	if err != nil {
		return err
	}
	defer f.Close()
	if size > s.stored[d] { // it has changed since the listing, and exceeds its share of the budget
		return entries.write(blobEntryName(d), size, f)
	}
	body, err := readBody(f, size)
	if err != nil {
		return err
	}
	return entries.write(blobEntryName(d), size, bytes.NewReader(body))
}

func (s *Snapshot) addFile(ctx context.Context, entries *entryWriter, name, storedName string) error {
	f, size, err := openSized(ctx, s.store, storedName)
	if err != nil {
		return err
	}
	defer f.Close()
	return entries.write(name, size, f)
}

// entryWriter lets several goroutines add entries to an archive.
type entryWriter struct {
	mu  lock.Mutex
	tar *tar.Writer
}

func (w *entryWriter) write(name string, size int64, content io.Reader) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.tar.WriteHeader(&tar.Header{Format: tar.FormatPAX, Name: name, Size: size, Mode: 0o600}); err != nil {
		return err
	}
	_, err := io.Copy(w.tar, content)
	return err
}
