package bundle

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"strings"
)

const (
	tarBlockSize = 512
	// maxTrailingBytes bounds the zeros with which a program fills its last record.
	maxTrailingBytes = 16 << 20
	magicLength      = 10
	gzipMagic        = "\x1f\x8b"
	zipMagic         = "PK\x03\x04"
	utf16Mark        = "\xff\xfe"
)

// tarEntry is an entry of a tar archive.
type tarEntry struct {
	Entry
	name, target string
	typeflag     byte
}

// tarScanner finds the entries of a tar archive. Unlike tar.Reader, it notices an archive that is cut
// between two entries, and changed padding. It reads source in ascending order.
type tarScanner struct {
	source  io.ReaderAt
	end     int64 // of the last entry's content
	entries int
}

// scan returns the next entry, or io.EOF after the proper end of the archive.
func (s *tarScanner) scan() (*tarEntry, error) {
	r := &headerReader{r: io.NewSectionReader(s.source, s.end, math.MaxInt64-s.end)}
	if _, err := io.CopyN(io.Discard, r, -s.end&(tarBlockSize-1)); err != nil {
		return nil, s.translateError(err)
	}
	if r.hasData {
		return nil, damagedError("the padding after byte %d is not empty", s.end)
	}
	start := r.count
	h, err := tar.NewReader(r).Next()
	if err == io.EOF && !r.hasData && r.count-start == 2*tarBlockSize {
		return nil, s.checkTrailer(r)
	} else if err != nil {
		return nil, s.translateError(err)
	}
	entry := &tarEntry{Entry: Entry{Size: h.Size, Position: s.end + r.count}, name: path.Clean(h.Name), target: h.Linkname, typeflag: h.Typeflag}
	switch h.Typeflag {
	case tar.TypeLink, tar.TypeSymlink, tar.TypeChar, tar.TypeBlock, tar.TypeDir, tar.TypeFifo:
		entry.Size = 0 // such an entry has no content, whatever its header says
	}
	// The names are cloned, because each may be a small part of a large extended header.
	entry.name, entry.target = strings.Clone(entry.name), strings.Clone(entry.target)
	s.entries++
	switch {
	case s.entries > maxTarEntries:
		return nil, damagedError("it has more than %d entries", maxTarEntries)
	case isSparse(h):
		return nil, damagedError("%.200q is a sparse file", h.Name)
	case entry.Size > maxBlobBytes:
		return nil, damagedError("%.200q is larger than %d TiB", h.Name, maxBlobBytes>>40)
	}
	s.end = entry.Position + entry.Size
	return entry, nil
}

func isSparse(h *tar.Header) bool {
	for key := range h.PAXRecords {
		if strings.HasPrefix(key, "GNU.sparse.") {
			return true
		}
	}
	return h.Typeflag == tar.TypeGNUSparse
}

// checkTrailer returns io.EOF if only zeros follow the end marker. Reading them also makes gzip verify
// its checksum.
func (s *tarScanner) checkTrailer(r *headerReader) error {
	_, err := io.CopyN(io.Discard, r, maxTrailingBytes)
	if err == nil || r.hasData {
		return damagedError("other data follows its end")
	}
	return err
}

func (s *tarScanner) translateError(err error) error {
	isCut := err == io.EOF || err == io.ErrUnexpectedEOF
	switch isInvalid := errors.Is(err, tar.ErrHeader) || errors.Is(err, tar.ErrFieldTooLong); {
	case s.entries == 0 && (isCut || isInvalid):
		return damagedError("it does not begin like a tar archive")
	case isCut:
		return ErrTruncated
	case isInvalid:
		return damagedError("the tar header after byte %d is not valid", s.end)
	}
	return err
}

// headerReader counts the bytes between the contents of two entries, and notes whether all were zero.
type headerReader struct {
	r       io.Reader
	count   int64
	hasData bool
}

// Read implements io.Reader.
func (r *headerReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	r.count += int64(n)
	r.hasData = r.hasData || bytes.Count(p[:n], []byte{0}) < n
	return n, err
}

// openEntry returns the content of an entry, which fails with ErrTruncated if source ends within it.
func openEntry(source io.ReaderAt, entry Entry) io.ReadCloser {
	return io.NopCloser(&entryReader{io.NewSectionReader(source, entry.Position, entry.Size), entry.Size})
}

type entryReader struct {
	r         io.Reader
	remaining int64
}

// Read implements io.Reader.
func (r *entryReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	r.remaining -= int64(n)
	if err == io.EOF && r.remaining > 0 {
		err = ErrTruncated
	}
	return n, err
}

// sequentialSource is an io.ReaderAt over a stream. It goes forward by discarding, and back by
// starting again.
type sequentialSource struct {
	r        io.Reader
	position int64
	restart  func() (io.Reader, error) // nil if the stream can be read only once
}

// ReadAt implements io.ReaderAt.
func (s *sequentialSource) ReadAt(p []byte, offset int64) (n int, err error) {
	if offset < s.position {
		if s.restart == nil {
			return 0, errors.New("a stream cannot be read backwards")
		}
		r, err := s.restart()
		if err != nil {
			return 0, err
		}
		s.r = r
		s.position = 0
	}
	if offset > s.position {
		var skipped int64
		skipped, err = io.CopyN(io.Discard, s.r, offset-s.position)
		s.position += skipped
	}
	for n < len(p) && err == nil { // io.ReadFull would hide whether the stream has ended or has failed
		var m int
		m, err = s.r.Read(p[n:])
		n += m
	}
	s.position += int64(n)
	return n, translateStreamError(err)
}

func translateStreamError(err error) error {
	switch {
	case err == io.ErrUnexpectedEOF:
		return ErrTruncated
	case errors.Is(err, gzip.ErrChecksum), errors.Is(err, gzip.ErrHeader), errors.As(err, new(flate.CorruptInputError)):
		return damagedError("%v", err)
	}
	return err
}

func newStreamSource(r io.Reader) (io.ReaderAt, error) {
	uncompressed, _, err := decompress(r)
	return &sequentialSource{r: uncompressed}, err
}

func newFileSource(file io.ReaderAt) (_ io.ReaderAt, isCompressed bool, err error) {
	open := func() (io.Reader, bool, error) { return decompress(io.NewSectionReader(file, 0, math.MaxInt64)) }
	r, isCompressed, err := open()
	if err != nil || !isCompressed {
		return file, false, err
	}
	return &sequentialSource{r: r, restart: func() (io.Reader, error) {
		r, _, err := open()
		return r, err
	}}, true, nil
}

// decompress returns the content of r. It recognises compression by the first bytes, because file
// names are often wrong.
func decompress(r io.Reader) (_ io.Reader, isCompressed bool, _ error) {
	buffered := bufio.NewReaderSize(r, 64<<10)
	magic, err := buffered.Peek(magicLength)
	if err != nil && err != io.EOF {
		return nil, false, translateStreamError(err)
	}
	switch {
	case bytes.HasPrefix(magic, []byte(zipMagic)):
		return nil, false, fmt.Errorf("%w: it is a zip file; unpack it, and use the folder", errors.ErrUnsupported)
	case bytes.HasPrefix(magic, []byte(utf16Mark)):
		return nil, false, damagedError("it was converted to UTF-16 text, as by the operator > of PowerShell; let the program write the file itself, as docker save -o does")
	}
	switch program := DetectCompression(magic); program {
	case "":
		return buffered, false, nil
	case "gzip":
		uncompressed, err := gzip.NewReader(buffered)
		return uncompressed, true, translateStreamError(err)
	default:
		return nil, false, fmt.Errorf("%w: it is compressed with %s; decompress it first, or pipe it through %s -dc", errors.ErrUnsupported, program, program)
	}
}

// DetectCompression returns the program that has compressed a file with these first ten bytes, or "".
func DetectCompression(start []byte) string {
	switch text := string(start); {
	case strings.HasPrefix(text, gzipMagic):
		return "gzip"
	case strings.HasPrefix(text, "\x28\xb5\x2f\xfd"):
		return "zstd"
	case strings.HasPrefix(text, "\xfd7zXZ\x00"):
		return "xz"
	case strings.HasPrefix(text, "BZh") && strings.Contains(text, "1AY&SY"):
		return "bzip2"
	}
	return ""
}
