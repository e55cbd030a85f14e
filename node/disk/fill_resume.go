package disk

import (
	"context"
	"errors"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// An interrupted download of a large blob stays in fills/ if its Sender can resume, whether the
// sources failed, the process was killed or the power was cut. The file name holds the digest and
// the blob's size. The next resumable download of the blob rehashes the file and continues after it.
// Sweep removes partial files that are never resumed.

// minResumableSize is the smallest blob size, in bytes, for which a partial download is kept.
const minResumableSize = 1 << 20

const partialPrefix = "part-"

// partialPrefixOf returns the file name prefix for partial downloads of d.
func partialPrefixOf(d digest.Digest) string {
	return partialPrefix + string(d.Algorithm()) + "-" + d.Encoded() + "-"
}

// createFillFile creates the file for a download. If the download can be resumed, the name marks it
// as a partial file.
func (s *Store) createFillFile(f *fill, size int64) (*os.File, error) {
	if !f.resumable || size < minResumableSize {
		return s.createTemp("fill-")
	}
	return s.createTemp(partialPrefixOf(f.digest) + strconv.FormatInt(size, 10) + "-")
}

// resumePartial positions w after the bytes of an interrupted download of d, and returns the size of
// the whole blob. It returns 0 if there is nothing to resume. Unreadable partial files are removed.
func (s *Store) resumePartial(ctx context.Context, d digest.Digest, w *hashingWriter) (size int64) {
	entries, err := os.ReadDir(s.fillsDir)
	if err != nil {
		return 0
	}
	for _, e := range entries {
		rest, ok := strings.CutPrefix(e.Name(), partialPrefixOf(d))
		if !ok {
			continue
		}
		sizeField, _, _ := strings.Cut(rest, "-")
		blobSize, err := strconv.ParseInt(sizeField, 10, 64)
		if err == nil && w.file == nil {
			if err = s.openPartial(ctx, s.fillsDir+e.Name(), blobSize, w); err == nil {
				size = blobSize
				continue
			}
			if ctx.Err() != nil {
				return 0
			}
		}
		_ = os.Remove(s.fillsDir + e.Name())
	}
	return size
}

// openPartial opens a partial file in w and hashes its content. It leaves out the blob's last byte,
// so that a source always has something to send.
func (s *Store) openPartial(ctx context.Context, path string, blobSize int64, w *hashingWriter) error {
	f, err := openFile(path, os.O_RDWR)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		err = os.Chtimes(path, time.Time{}, time.Now()) // protects the file from Sweep
	}
	if err == nil {
		w.size = min(info.Size(), blobSize-1)
		err = hashPartialFile(ctx, w, f)
	}
	if err != nil || w.size <= 0 {
		_ = f.Close()
		w.hash.Reset()
		w.size = 0
		return errors.Join(err, errNothingToResume)
	}
	w.file, w.writebackOffset = f, w.size
	return nil
}

var errNothingToResume = errors.New("nothing to go on with")

func hashPartialFile(ctx context.Context, w *hashingWriter, f *os.File) error {
	buf := make([]byte, largeChunkSize)
	for section := io.NewSectionReader(f, 0, w.size); ; {
		n, err := section.Read(buf)
		_, _ = w.hash.Write(buf[:n]) // Hash.Write never fails
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		}
	}
}

// removeUnlessResumable removes the file of a download that failed with err, unless a later download
// can resume it.
func (s *Store) removeUnlessResumable(name string, err error) {
	if strings.HasPrefix(name, s.fillsDir+partialPrefix) && !errors.Is(err, errDigestMismatch) && !errors.Is(err, oci.ErrDiskFull) {
		return
	}
	_ = os.Remove(name)
}

// removeTempFiles removes the previous process's files from fills/, except partial downloads.
func (s *Store) removeTempFiles() error {
	entries, err := os.ReadDir(s.fillsDir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), partialPrefix) {
			continue
		}
		if err := os.RemoveAll(s.fillsDir + e.Name()); err != nil {
			return err
		}
	}
	return nil
}
