package recode

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
)

// Recognise examines at most this many compressed and uncompressed bytes. Both limits are needed,
// because one MiB can expand to a GiB.
const (
	maxCompressedSample   = 1 << 20
	maxUncompressedSample = 8 << 20
)

// Default chunk sizes of the parallel gzip encoders.
const (
	pgzipChunkSize = 1 << 20
	pigzChunkSize  = 128 << 10
)

// Recognise finds the recipe that reproduces the first MiB of a blob. If there is none, it returns
// ErrUnknown with the blob's first bytes in the message.
func Recognise(blob io.ReaderAt, size int64) (Recipe, error) {
	prefix, err := readPrefix(blob, size)
	if err != nil {
		return Recipe{}, err
	}
	return recogniseTarOrGzip(prefix, size)
}

// RecogniseExpanded is like Recognise, but returns a recipe with the given expansion, whose base must be read
// with ExpandedText. It also knows zstd, and takes every blob that is neither gzip nor zstd as Plain.
func RecogniseExpanded(blob io.ReaderAt, size int64, expand Expansion) (Recipe, error) {
	prefix, err := readPrefix(blob, size)
	r := Recipe{Family: Plain}
	switch {
	case err != nil:
	case hasZstdMagic(prefix):
		r, err = recogniseZstd(prefix)
	case hasGzipMagic(bufio.NewReader(bytes.NewReader(prefix))):
		r, err = recogniseTarOrGzip(prefix, size)
	}
	if err != nil {
		return Recipe{}, err
	}
	r.Expand = expand
	return r, nil
}

func readPrefix(blob io.ReaderAt, size int64) ([]byte, error) {
	prefix := make([]byte, min(size, maxCompressedSample))
	if _, err := blob.ReadAt(prefix, 0); err != nil && err != io.EOF {
		return nil, err
	}
	return prefix, nil
}

func recogniseTarOrGzip(prefix []byte, size int64) (Recipe, error) {
	for _, r := range candidateRecipes(prefix) {
		if r.reproducesPrefix(prefix, int64(len(prefix)) == size) {
			return r, nil
		}
	}
	return Recipe{}, fmt.Errorf("%w: it begins with %x", ErrUnknown, prefix[:min(len(prefix), 10)])
}

// candidateRecipes returns the possible recipes for a blob that starts with prefix, most likely
// first. A wrong recipe usually fails in the first block. If the layer starts with incompressible
// data they all match, and the order decides.
func candidateRecipes(prefix []byte) []Recipe {
	// A tar archive has its magic in the first header, or is all zeros if it is empty.
	if len(prefix) >= 512 && (string(prefix[257:262]) == "ustar" || bytes.Count(prefix[:512], []byte{0}) == 512) {
		return []Recipe{{Family: Plain}}
	}
	if len(prefix) < 10 || !hasGzipMagic(bufio.NewReader(bytes.NewReader(prefix))) {
		return nil
	}
	var all []Recipe
	for _, level := range []int{6, 5, 9, 1, 2, 3, 4, 7, 8} {
		all = append(all, Recipe{Family: Go126, Level: level}, Recipe{Family: Klauspost, Level: level, Cut: pgzipChunkSize},
			Recipe{Family: Klauspost, Level: level}, Recipe{Family: Zlib, Level: level}, Recipe{Family: GNUGzip, Level: level},
			Recipe{Family: Zlib, Level: level, Cut: pigzChunkSize})
	}
	slices.SortStableFunc(all, func(a, b Recipe) int { return b.scoreGzipHeader(prefix) - a.scoreGzipHeader(prefix) })
	return all
}

// scoreGzipHeader rates how well the gzip header in prefix matches what r's encoder writes.
func (r Recipe) scoreGzipHeader(prefix []byte) (score int) {
	const unix, unknown = 3, 255 // values of the OS field
	extra, system := prefix[8], prefix[9]
	named := prefix[3]&flagName != 0 || binary.LittleEndian.Uint32(prefix[4:]) != 0
	switch {
	case extra == 2 && r.Level == 9, extra == 4 && r.Level == 1, extra == 0 && 1 < r.Level && r.Level < 9:
		score += 4
	}
	if r.Level == 6 { // the default of all encoders except pgzip
		score += 3
	}
	switch r.Family {
	case Go126:
		if system == unknown && !named {
			score += 2
		}
	case Klauspost: // pgzip writes Go's zero time, truncated to 32 bits
		if r.Cut > 0 && r.Level == 5 && string(prefix[4:8]) == "\x00\x09\x6e\x88" {
			score += 8
		}
		if system == unknown && !named {
			score++
		}
	case Zlib:
		if system != unknown {
			score += 2
		}
	case GNUGzip:
		if system == unix && named {
			score += 3
		}
	}
	return score
}

// reproducesPrefix reports whether recompressing with r yields prefix again. whole means that prefix
// is the entire blob.
func (r Recipe) reproducesPrefix(prefix []byte, whole bool) bool {
	if r.Family == Plain {
		return true
	}
	var layout bytes.Buffer
	compare := comparingWriter{want: prefix}
	w := r.NewWriter(&compare, &layout)
	err := r.Split(bytes.NewReader(prefix), &limitedWriter{w, maxUncompressedSample}, &layout)
	if err == nil {
		err = w.Close()
	}
	if whole && err == nil {
		return len(compare.want) == 0
	}
	// The sample ended without a difference.
	return errors.Is(err, errSampleDone) || (!whole && errors.Is(err, io.ErrUnexpectedEOF))
}

var (
	errOutputDiffers = errors.New("the bytes differ")
	errSampleDone    = errors.New("enough was tried")
)

// comparingWriter compares its input with want. It fails with errOutputDiffers on a mismatch, and
// with errSampleDone past the end of want.
type comparingWriter struct{ want []byte }

func (c *comparingWriter) Write(p []byte) (int, error) {
	n := min(len(p), len(c.want))
	if !bytes.Equal(p[:n], c.want[:n]) {
		return 0, errOutputDiffers
	}
	c.want = c.want[n:]
	if n < len(p) {
		return n, errSampleDone
	}
	return n, nil
}

// limitedWriter fails with errSampleDone once its limit is exceeded.
type limitedWriter struct {
	w    io.Writer
	left int
}

func (l *limitedWriter) Write(p []byte) (int, error) {
	l.left -= len(p)
	if l.left < 0 {
		return 0, errSampleDone
	}
	return l.w.Write(p)
}
