package archive

import (
	"archive/tar"
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxReportSize bounds the report of an archive, in bytes. It has room for admin.MaxMissingBlobs.
const maxReportSize = 16 << 20

// errDamaged means that the content of a blob does not match its digest.
var errDamaged = errors.New("its content does not match its digest")

// Summary describes the contents of a backup.
type Summary struct {
	Blobs    int   `json:"blobs"`
	Bytes    int64 `json:"bytes"` // total size of the blobs
	Metadata int64 `json:"metadataBytes"`
	// BackupReport is the node's report, plus the damaged blobs that a check has found.
	admin.BackupReport
	// Gaps is set only by Inspect and Snapshot.FindGaps.
	Gaps

	lastCopies []digest.Digest // from admin.BackupLastCopiesEntry
}

// IsComplete reports whether the backup has every blob that it was meant to have.
func (s Summary) IsComplete() bool { return s.MissingTotal == 0 }

func (s *Summary) addMissing(d digest.Digest, reason string) {
	s.MissingTotal++
	if len(s.Missing) < admin.MaxMissingBlobs {
		s.Missing = append(s.Missing, admin.MissingBlob{Digest: d, Reason: reason})
	}
}

// Check reads an archive to its end and verifies the digests of its blobs. It returns an error for
// a truncated archive; missing and damaged blobs are in the summary. onBlob is called for each blob.
func Check(r io.Reader, onBlob func()) (s Summary, err error) {
	err = s.readEntries(r, func(d digest.Digest, _ int64, content io.Reader) error {
		if d == "" {
			_, err := io.Copy(io.Discard, content)
			return err
		}
		onBlob()
		return copyVerified(io.Discard, content, d)
	})
	return s, err
}

// ErrUnreadableMetadata means that the metadata of a backup fails its checksum, or has an unknown form.
var ErrUnreadableMetadata = errors.New("the metadata is damaged, or was written by a later version of flotilla")

// Inspect is like Check, but also verifies the metadata, and names the images that lack blobs. With
// ErrUnreadableMetadata the rest of the summary is valid, and a node of a later version may accept the archive.
func Inspect(r io.Reader) (s Summary, err error) {
	isIntact := map[digest.Digest]bool{}
	var damaged []admin.MissingBlob
	var gaps Gaps
	var metadataErr error
	err = s.readEntries(r, func(d digest.Digest, _ int64, content io.Reader) error {
		if d != "" {
			err := copyVerified(io.Discard, content, d)
			isIntact[d] = err == nil
			if err != nil {
				damaged = append(damaged, admin.MissingBlob{Digest: d})
			}
			return err
		}
		isMissing := map[digest.Digest]bool{}
		for _, m := range slices.Concat(s.Missing, damaged) {
			isMissing[m.Digest] = true
		}
		gaps, metadataErr = findGaps(content, func(d digest.Digest, isLinked bool) bool { return !isIntact[d] && (isLinked || isMissing[d]) }, nil)
		_, err := io.Copy(io.Discard, content)
		return err
	})
	s.Gaps = gaps
	return s, cmp.Or(err, metadataErr)
}

// copyVerified copies a blob, and returns errDamaged unless it has the digest d.
func copyVerified(w io.Writer, content io.Reader, d digest.Digest) error {
	verifier := d.Verifier()
	if _, err := io.Copy(io.MultiWriter(w, verifier), content); err != nil {
		return err
	}
	if !verifier.Verified() {
		return errDamaged
	}
	return nil
}

// entryVisitor receives a blob of an archive, or the metadata if d is empty. It need not read
// content. If it returns errDamaged, the blob counts as missing.
type entryVisitor func(d digest.Digest, size int64, content io.Reader) error

// readEntries passes the blobs and the metadata to visit, and checks that the metadata comes last. It fills s
// as it reads, so s has the node's report when visit gets the metadata.
func (s *Summary) readEntries(r io.Reader, visit entryVisitor) error {
	var damaged []digest.Digest
	for entries := tar.NewReader(r); ; {
		header, err := entries.Next()
		switch {
		case err == io.EOF && s.Metadata == 0:
			return errors.New("not a complete backup: its last entry, the metadata, is missing")
		case err == io.EOF:
			s.addDamagedAsMissing(damaged)
			return nil
		case err != nil:
		case s.Metadata > 0:
			return errors.New("not a backup: entries follow the metadata")
		case header.Name == admin.BackupLastCopiesEntry:
			s.lastCopies, err = readDigests(entries)
		case header.Name == admin.BackupReportEntry:
			err = json.NewDecoder(io.LimitReader(entries, maxReportSize)).Decode(&s.BackupReport)
		case header.Name == admin.BackupIncompleteEntry && s.IsComplete():
			return errors.New("not a complete backup: it lacks blobs, and the report that names them")
		case header.Name == admin.BackupMetadataEntry, header.Name == admin.BackupIncompleteEntry:
			s.Metadata, err = header.Size, visit("", header.Size, entries)
		case strings.HasPrefix(header.Name, admin.BackupBlobsPrefix):
			var d digest.Digest
			if d, err = oci.ParseDigest(strings.Replace(strings.TrimPrefix(header.Name, admin.BackupBlobsPrefix), "/", ":", 1)); err != nil {
				return fmt.Errorf("not a backup: the entry %.200q is not a blob", header.Name)
			}
			if err = visit(d, header.Size, entries); errors.Is(err, errDamaged) {
				damaged = append(damaged, d)
				err = nil
			} else {
				s.Blobs, s.Bytes = s.Blobs+1, s.Bytes+header.Size
			}
		}
		if errors.Is(err, io.ErrUnexpectedEOF) {
			err = fmt.Errorf("not a complete backup: it ends early: %w", err)
		}
		if err != nil {
			return err
		}
	}
}

// readDigests reads one digest from each line.
func readDigests(r io.Reader) (ds []digest.Digest, _ error) {
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		d, err := oci.ParseDigest(lines.Text())
		if err != nil {
			return nil, cmp.Or(lines.Err(), fmt.Errorf("not a backup: %.200q in the entry %s is not a digest", lines.Text(), admin.BackupLastCopiesEntry))
		}
		ds = append(ds, d)
	}
	return ds, lines.Err()
}

// addDamagedAsMissing records damaged blobs as missing, unless the backup's report already lists them. The
// node itself reports a blob whose source failed halfway.
func (s *Summary) addDamagedAsMissing(damaged []digest.Digest) {
	isReported := make(map[digest.Digest]bool, len(s.Missing))
	for _, m := range s.Missing {
		isReported[m.Digest] = true
	}
	for _, d := range damaged {
		if !isReported[d] {
			s.addMissing(d, errDamaged.Error())
		}
	}
}
