package recode

import (
	"bytes"
	"errors"
	"fmt"
	"io"
)

// Encoders differ only in the matches that they find, so all of them fit a jar or a model. A sample is therefore
// measured in matches, and not in bytes.
const (
	// conclusiveMatches ends a sample. The matches of the first pgzipChunkSize bytes do not count, because
	// the parallel encoders begin like the others.
	conclusiveMatches = 128 << 10
	// maxSampleSize ends a sample that has fewer matches. It counts uncompressed bytes.
	maxSampleSize = 64 << 20
	// maxTrialBytes bounds the uncompressed bytes of all trials for one blob, but for the last.
	maxTrialBytes = 4 * maxSampleSize
)

// A recipe that fails within its sample still saves the part before the failure, if that has this many
// compressed or uncompressed bytes.
const (
	minUsefulCompressed   = 1 << 20
	minUsefulUncompressed = 8 << 20
)

var (
	errOutputDiffers = errors.New("the bytes differ")
	errSampleDone    = errors.New("enough was tried")
)

// mismatchError means that the blob could be read, and no candidate fits it. It matches ErrUnknown.
type mismatchError struct{ cause error }

func (e mismatchError) Error() string {
	if errors.Is(e.cause, ErrUnknown) {
		return e.cause.Error()
	}
	return fmt.Sprintf("%v: %v", ErrUnknown, e.cause)
}

func (mismatchError) Unwrap() error { return ErrUnknown }

// selectRecipe returns the first candidate that reproduces its whole sample, or else, with isPartial, the one that comes furthest.
// The trials run one after another, so that only one encoder is in memory. A wrong one ends at its first difference.
func selectRecipe(blob io.ReaderAt, size int64, candidates []Recipe, run func(*trial) error) (_ Recipe, isPartial bool, _ error) {
	var furthest trial
	var totalBytes int64
	mismatch := mismatchError{ErrUnknown}
	for _, r := range candidates {
		t := trial{recipe: r, blob: blob, size: size}
		err := run(&t)
		switch {
		case t.readErr != nil:
			return Recipe{}, false, t.readErr
		case err == nil:
			return r, false, nil
		case t.isUseful() && t.reproduced > furthest.reproduced:
			furthest = t
		}
		mismatch.cause = err
		totalBytes += t.uncompressed
		if totalBytes >= maxTrialBytes {
			break
		}
	}
	if !furthest.isUseful() {
		return Recipe{}, false, mismatch
	}
	return furthest.recipe, true, nil
}

// trial compresses a sample of a blob again with one recipe.
type trial struct {
	recipe Recipe
	blob   io.ReaderAt
	size   int64

	uncompressed int64 // bytes of the sample so far
	reproduced   int64 // bytes of the blob that the recipe has made
	earlyMatches int64 // matches that do not count; see conclusiveMatches
	readErr      error // a failure of the disk, which says nothing about the recipe
}

func (t *trial) isUseful() bool {
	return t.reproduced >= minUsefulCompressed || (t.reproduced > 0 && t.uncompressed >= minUsefulUncompressed)
}

// ReadAt reads the blob, and records a failure in readErr.
func (t *trial) ReadAt(p []byte, off int64) (int, error) {
	n, err := t.blob.ReadAt(p, off)
	if err != nil && err != io.EOF {
		t.readErr = err
	}
	return n, err
}

func (t *trial) openBlob() io.Reader { return io.NewSectionReader(t, 0, t.size) }

// extendSample adds n uncompressed bytes to the sample, which now has the given number of matches. It returns
// errSampleDone when the sample is complete.
func (t *trial) extendSample(n int, matches int64) error {
	if t.uncompressed < pgzipChunkSize {
		t.earlyMatches = matches
	}
	t.uncompressed += int64(n)
	if matches-t.earlyMatches >= conclusiveMatches || t.uncompressed >= maxSampleSize {
		return errSampleDone
	}
	return nil
}

// runGzip returns nil if the recipe reproduces the sample of a gzip blob.
func (t *trial) runGzip() error {
	var layout, original bytes.Buffer
	blob := t.openBlob()
	recompressor := t.recipe.NewWriter(writerFunc(func(made []byte) (int, error) {
		original.Reset()
		_, err := io.CopyN(&original, blob, int64(len(made)))
		if err != nil || !bytes.Equal(made, original.Bytes()) {
			return 0, errOutputDiffers
		}
		t.reproduced += int64(len(made))
		return len(made), nil
	}), &layout)
	s := newSplitter(t.recipe, t.openBlob(), nil, &layout)
	s.data = writerFunc(func(data []byte) (int, error) {
		if _, err := recompressor.Write(data); err != nil {
			return 0, err
		}
		return len(data), t.extendSample(len(data), s.matches)
	})
	err := s.split()
	if errors.Is(err, errSampleDone) {
		return nil
	}
	if err == nil {
		err = recompressor.Close()
	}
	if err == nil && t.reproduced != t.size {
		return errOutputDiffers
	}
	return err
}

// runTokens returns nil if the start of the blob is valid gzip. Tokens reproduce whatever they can parse.
func (t *trial) runTokens() error {
	err := writeTokenStream(writerFunc(func(data []byte) (int, error) {
		t.uncompressed += int64(len(data))
		if t.uncompressed >= minUsefulCompressed {
			return 0, errSampleDone
		}
		return len(data), nil
	}), t.openBlob())
	if errors.Is(err, errSampleDone) {
		return nil
	}
	return err
}

// runZstd returns nil if the recipe rebuilds most blocks in the sample of a zstd blob. The layout can carry the others.
func (t *trial) runZstd() error {
	s := zstdSplitter{layout: io.Discard}
	s.data = writerFunc(func(data []byte) (int, error) {
		return len(data), t.extendSample(len(data), s.rebuiltMatches)
	})
	err := s.split(t.recipe, t.openBlob())
	t.reproduced = s.reproducedBytes
	if err != nil && !errors.Is(err, errSampleDone) {
		return err
	}
	if s.verbatimBytes > s.rebuiltBytes/4 {
		return errOtherZstdEncoder
	}
	return nil
}
