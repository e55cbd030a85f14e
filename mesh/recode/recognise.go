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

// Default chunk sizes of the parallel gzip encoders.
const (
	pgzipChunkSize = 1 << 20
	pigzChunkSize  = 128 << 10
)

// headSize is how many of a blob's first bytes tell its format: one block of a tar archive.
const headSize = 512

// RecogniseExpanded finds the recipe that reproduces a blob, and gives it an expansion. Its base must be read with
// ExpandedText. It reads until the blob has had enough matches to tell encoders apart, which is usually about a MiB.
// A blob that is neither gzip nor zstd is Plain. If no recipe fits, it returns ErrUnknown.
func RecogniseExpanded(blob io.ReaderAt, size int64, expand Expansion) (Recipe, error) {
	head, err := readHead(blob, size)
	r := Recipe{Family: Plain}
	switch {
	case err != nil:
	case hasZstdMagic(head):
		r, err = recogniseZstd(blob, size, head)
	case hasGzipMagic(bufio.NewReader(bytes.NewReader(head))):
		r, err = recogniseTarOrGzip(blob, size, head)
	}
	if err != nil {
		return Recipe{}, err
	}
	r.Expand = expand
	return r, nil
}

// RecogniseOrTokens is like RecogniseExpanded, but returns the recipe of Tokens for a valid gzip blob whose
// sample no known encoder reproduces to its end.
func RecogniseOrTokens(blob io.ReaderAt, size int64, expand Expansion) (Recipe, error) {
	head, err := readHead(blob, size)
	if err != nil {
		return Recipe{}, err
	}
	candidates := listGzipCandidates(head)
	if len(candidates) == 0 {
		return RecogniseExpanded(blob, size, expand)
	}
	r, isPartial, err := selectRecipe(blob, size, candidates, (*trial).runGzip)
	r.Expand = expand
	if isPartial || errors.As(err, new(mismatchError)) {
		r, _, err = selectRecipe(blob, size, []Recipe{{Family: Tokens}}, (*trial).runTokens)
	}
	return r, err
}

func readHead(blob io.ReaderAt, size int64) ([]byte, error) {
	head := make([]byte, min(size, headSize))
	if _, err := blob.ReadAt(head, 0); err != nil && err != io.EOF {
		return nil, err
	}
	return head, nil
}

func recogniseTarOrGzip(blob io.ReaderAt, size int64, head []byte) (Recipe, error) {
	// A tar archive has its magic in the first header, or is all zeros if it is empty.
	if len(head) == headSize && (string(head[257:262]) == "ustar" || bytes.Count(head, []byte{0}) == headSize) {
		return Recipe{Family: Plain}, nil
	}
	r, _, err := selectRecipe(blob, size, listGzipCandidates(head), (*trial).runGzip)
	if errors.As(err, new(mismatchError)) {
		return Recipe{}, fmt.Errorf("%w: it begins with %x", ErrUnknown, head[:min(len(head), 10)])
	}
	return r, err
}

// listGzipCandidates returns the possible recipes for a blob that starts with head, most likely first. The order
// saves trials, and decides only if the whole sample fits several recipes.
func listGzipCandidates(head []byte) []Recipe {
	if len(head) < 10 || !hasGzipMagic(bufio.NewReader(bytes.NewReader(head))) {
		return nil
	}
	var all []Recipe
	for _, level := range []int{6, 5, 9, 1, 2, 3, 4, 7, 8} {
		all = append(all, Recipe{Family: Go126, Level: level}, Recipe{Family: Klauspost, Level: level},
			Recipe{Family: Klauspost, Level: level, Cut: pgzipChunkSize}, Recipe{Family: Zlib, Level: level},
			Recipe{Family: GNUGzip, Level: level}, Recipe{Family: Zlib, Level: level, Cut: pigzChunkSize})
	}
	slices.SortStableFunc(all, func(a, b Recipe) int { return b.scoreGzipHeader(head) - a.scoreGzipHeader(head) })
	return all
}

// scoreGzipHeader rates how well the gzip header in head matches what r's encoder writes.
func (r Recipe) scoreGzipHeader(head []byte) (score int) {
	const unix, unknown = 3, 255 // values of the OS field
	extra, system := head[8], head[9]
	named := head[3]&flagName != 0 || binary.LittleEndian.Uint32(head[4:]) != 0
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
		if r.Cut > 0 && r.Level == 5 && string(head[4:8]) == "\x00\x09\x6e\x88" {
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

// recogniseZstd finds the recipe that rebuilds most of the blocks of a blob that starts with head.
func recogniseZstd(blob io.ReaderAt, size int64, head []byte) (Recipe, error) {
	if len(head) < maxZstdHeaderSize {
		return Recipe{}, errOtherZstdEncoder
	}
	window := int64(maxWindowInMemory) // the encoder's default
	if header, err := parseZstdFrameHeader(head); err == nil && !header.isSingleSegment {
		window = header.window
	}
	if window > maxRebuiltZstdWindow {
		return Recipe{}, fmt.Errorf("%w: its zstd window of %d MiB is above %d MiB", ErrUnknown, window>>20, maxRebuiltZstdWindow>>20)
	}
	var candidates []Recipe
	for _, level := range []int{2, 1, 3} {
		candidates = append(candidates, Recipe{Family: KlauspostZstd, Level: level, Cut: int(window)})
	}
	if !candidates[0].isSupported() {
		return Recipe{}, errOtherZstdEncoder
	}
	r, _, err := selectRecipe(blob, size, candidates, (*trial).runZstd)
	return r, err
}
