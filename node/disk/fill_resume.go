package disk

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An interrupted download stays in fills/ if its Sender can resume, whether the
// sources failed, the process was killed or the power was cut. The file name holds the digest and
// the blob's size. The next resumable download of the blob rehashes the file and fetches what it lacks.
// A partial file is removed after Config.PartialTTL, or when its space is needed; see
// give_way.go. The same rules apply to the journal of a download, see Store.Journal.

// minResumableSize is the smallest blob size, in bytes, for which a partial download is kept. A smaller blob
// must fit into one time window of a site, and takes half a minute at the lowest rate.
const minResumableSize = 32 << 10

// The name of a download's file starts with partialPrefix if it can be resumed, and else with fillPrefix.
const partialPrefix, fillPrefix = "part-", "fill-"

const (
	// maxIdlePartials is how many partial files Sweep leaves, apart from those of running downloads.
	maxIdlePartials = 256
	// partialRetryWindow is how long after its last write a partial file is likely to be resumed, and
	// is not removed for another write.
	partialRetryWindow = 10 * time.Minute
)

// partialPrefixOf returns the file name prefix for partial downloads of d.
func partialPrefixOf(d digest.Digest) string {
	return partialPrefix + string(d.Algorithm()) + "-" + d.Encoded() + "-"
}

// createFillFile creates the file for a download. If the download can be resumed, the name marks it
// as a partial file.
func (s *Store) createFillFile(f *fill, size int64) (*os.File, error) {
	if !f.resumable || size < minResumableSize {
		return s.createUnlessStalled(fillPrefix)
	}
	return s.createUnlessStalled(partialPrefixOf(f.digest) + strconv.FormatInt(size, 10) + "-")
}

// resumedPartial describes the partial file that a download continues.
type resumedPartial struct {
	blobSize int64 // from the file's name
	present  oci.RangeSet
	isSparse bool // the file ends in a range table
}

// parseBlobSize returns the size of the blob from the name of a partial file. It fails for a journal.
func parseBlobSize(name string) (int64, error) {
	fields := strings.Split(name, "-")
	if len(fields) < 4 {
		return 0, errNothingToResume
	}
	return strconv.ParseInt(fields[3], 10, 64)
}

// resumePartial positions w at the first gap of an interrupted download of d. It returns nil if there is nothing
// to resume. Unreadable partial files are removed.
func (s *Store) resumePartial(ctx context.Context, d digest.Digest, w *hashingWriter) (resumed *resumedPartial) {
	entries, err := os.ReadDir(s.fillsDir)
	if err != nil {
		return nil
	}
	for _, e := range entries {
		rest, ok := strings.CutPrefix(e.Name(), partialPrefixOf(d))
		if !ok || rest == journalSuffix {
			continue
		}
		if blobSize, err := parseBlobSize(e.Name()); err == nil && resumed == nil {
			if resumed, err = s.openPartial(ctx, s.fillsDir+e.Name(), blobSize, w); err == nil {
				continue
			}
			if ctx.Err() != nil {
				return nil
			}
		}
		_ = os.Remove(s.fillsDir + e.Name())
	}
	return resumed
}

// openPartial opens a partial file in w, and hashes its content up to the first gap.
func (s *Store) openPartial(ctx context.Context, path string, blobSize int64, w *hashingWriter) (*resumedPartial, error) {
	f, err := openFile(path, os.O_RDWR)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil {
		err = os.Chtimes(path, time.Time{}, time.Now()) // protects the file from Sweep
	}
	p := &resumedPartial{blobSize: blobSize}
	if err == nil {
		p.present, p.isSparse = readPresentRanges(f, info.Size(), blobSize), info.Size() > blobSize
		w.size = p.present.RunAt(0)
		err = hashPartialFile(ctx, w, f)
	}
	if err != nil || p.present.Len() == 0 {
		_ = f.Close()
		w.hash.Reset()
		w.size = 0
		return nil, errors.Join(err, errNothingToResume)
	}
	w.file, w.writebackOffset = f, w.size
	return p, nil
}

// adoptPartial makes the resumed file, which is open in w, that of f.
func (f *fill) adoptPartial(w *hashingWriter) {
	f.isSparse = f.resumed.isSparse
	if f.isSparse {
		f.checkpoints, w.checkpoints = w.checkpoints, checkpointSchedule{}
	}
	f.mu.Lock()
	f.present = f.resumed.present
	f.received = w.size
	f.presentBytes.Store(f.present.Len())
	f.mu.Unlock()
	f.setFile(w.file, f.resumed.blobSize)
	f.publishWritten(w.size)
}

var (
	errNothingToResume    = errors.New("nothing to go on with")
	errPartialSizeDiffers = errors.New("the source of a partial download announced another size")
)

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

// keepOrRemovePartial removes the file of a download that failed with err, unless a later download
// can resume it.
func (s *Store) keepOrRemovePartial(f *fill, err error) {
	switch name := f.file.Name(); {
	case !strings.HasPrefix(name, s.fillsDir+partialPrefix), errors.Is(err, oci.ErrDigestInvalid):
		_ = os.Remove(name)
	case errors.Is(err, oci.ErrDiskFull) && !s.wanted.keepStarved(f):
		_ = os.Remove(name)
	case f.isSparse:
		_ = s.saveRangeTable(f) // an earlier table only lists fewer bytes
	}
}

// removeTempFiles removes the previous process's files from fills/, except partial downloads and derived files.
func (s *Store) removeTempFiles() error {
	entries, err := os.ReadDir(s.fillsDir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		isDerivedDir := e.IsDir() && e.Name() == derivedDirName
		if isDerivedDir || strings.HasPrefix(e.Name(), partialPrefix) {
			continue
		}
		if err := os.RemoveAll(s.fillsDir + e.Name()); err != nil {
			return err
		}
	}
	return nil
}

// idlePartial is a partial file that no running download uses.
type idlePartial struct {
	fs.FileInfo
	digest digest.Digest
}

// Size returns the bytes that removing p would free.
func (p idlePartial) Size() int64 { return sizeWithoutHoles(p.FileInfo) }

// PartialSizes returns how many bytes have arrived of each blob whose download is running or can be resumed. For an
// interrupted download with holes, the figure may be a few blocks too high.
func (s *Store) PartialSizes() map[digest.Digest]int64 {
	sizes := map[digest.Digest]int64{}
	for _, p := range s.listIdlePartials() {
		if !strings.HasSuffix(p.Name(), journalSuffix) {
			sizes[p.digest] = p.Size()
		}
	}
	s.fills.mu.Lock()
	running := maps.Clone(s.fills.byDigest)
	s.fills.mu.Unlock()
	for d, f := range running {
		f.mu.Lock()
		sizes[d] = max(f.received, f.presentBytes.Load())
		f.mu.Unlock()
	}
	return sizes
}

// listIdlePartials returns the idle partial files, oldest first.
func (s *Store) listIdlePartials() (list []idlePartial) {
	entries, _ := os.ReadDir(s.fillsDir) // what cannot be listed stays
	for _, e := range entries {
		rest, isPartial := strings.CutPrefix(e.Name(), partialPrefix)
		if !isPartial {
			continue
		}
		info, err := e.Info()
		if err != nil {
			continue
		}
		alg, rest, _ := strings.Cut(rest, "-")
		hex, _, _ := strings.Cut(rest, "-")
		list = append(list, idlePartial{info, digest.NewDigestFromEncoded(digest.Algorithm(alg), hex)})
	}
	slices.SortFunc(list, func(a, b idlePartial) int { return a.ModTime().Compare(b.ModTime()) })
	s.fills.mu.Lock()
	defer s.fills.mu.Unlock()
	return slices.DeleteFunc(list, func(p idlePartial) bool { return s.fills.byDigest[p.digest] != nil })
}

// listRemovablePartials is listIdlePartials without the wanted ones.
func (s *Store) listRemovablePartials() []idlePartial {
	return slices.DeleteFunc(s.listIdlePartials(), func(p idlePartial) bool { return s.judgePartial(p) == wantedPartial })
}

// sumRemovablePartials returns the bytes that removeIdlePartials can free.
func (s *Store) sumRemovablePartials() (bytes int64) {
	for _, p := range s.listRemovablePartials() {
		bytes += p.Size()
	}
	return bytes
}

// removePartial removes p, unless a download has started since p was listed. It reports whether it did.
func (s *Store) removePartial(p idlePartial) bool {
	s.fills.mu.Lock()
	defer s.fills.mu.Unlock()
	return s.fills.byDigest[p.digest] == nil && os.Remove(s.fillsDir+p.Name()) == nil
}

// sweepPartials removes idle partial files that have expired, exceed maxIdlePartials, or belong to a blob
// that is already stored. No file expires until the Store has been open for UploadTTL, because a download
// cannot resume while the machine is off, and the clock may be wrong after a boot. While the disk is
// full, only the listed and the recent ones stay.
func (s *Store) sweepPartials(now time.Time, isFull bool) {
	list := s.listIdlePartials()
	for i, p := range list {
		isExpired := now.Sub(p.ModTime()) > s.cfg.PartialTTL && now.Sub(s.openedAt) > s.cfg.UploadTTL
		isInTheWay := isFull && now.Sub(p.ModTime()) > partialRetryWindow && !s.wanted.isListed(p.digest)
		if isExpired || isInTheWay || len(list)-i > maxIdlePartials || s.Has(p.digest) {
			s.removePartial(p)
		}
	}
}

// removeIdlePartials frees at least n bytes by removing the oldest idle partial files, and reports whether it
// did. If they total less than n bytes, it removes none.
func (s *Store) removeIdlePartials(n int64) bool {
	list := s.listRemovablePartials()
	for i, p := range list {
		n -= p.Size()
		if n <= 0 {
			for _, p := range list[:i+1] {
				s.removePartial(p)
			}
			s.recountTempFiles()
			return true
		}
	}
	return false
}
