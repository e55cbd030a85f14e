package recode

import (
	"bufio"
	"errors"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// Text returns the uncompressed stream of a layer, which may be gzip, zstd or uncompressed, from any
// encoder. The reader verifies the format's checksums. Closing it does not close blob.
func Text(blob io.Reader) (io.ReadCloser, error) {
	in := bufio.NewReaderSize(blob, maxRecordSize)
	if hasGzipMagic(in) {
		m := &gzipMembersReader{in: in}
		return io.NopCloser(m), m.openNextMember()
	}
	if b, _ := in.Peek(4); string(b) == "\x28\xb5\x2f\xfd" {
		z, err := zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(8<<20))
		if err != nil {
			return nil, err
		}
		return z.IOReadCloser(), nil
	}
	return io.NopCloser(in), nil
}

// ExpandedText is like Text, but also inflates the DEFLATE streams within the layer that expansion selects
// and this package can reproduce. It is the base for a recipe with that expansion, which must not be
// ExpandNone. It reads zstd with any window up to 2 GiB, and gives the part beyond 8 MiB to spill; with a
// nil spill the limit is 16 MiB. The reader returns ErrUnknown for a larger window, and for a zstd dictionary.
func ExpandedText(blob io.Reader, expansion Expansion, spill SpillFunc) io.ReadCloser {
	return newPullReader(func(w io.Writer) error {
		uncompressed, err := TextOfAnyWindow(blob, spill)
		if err != nil {
			return err
		}
		defer uncompressed.Close()
		return expand(w, uncompressed, expansionScope{expansion: expansion})
	})
}

// TextOfAnyWindow is like Text, but reads zstd as ExpandedText does, without verifying its checksums.
func TextOfAnyWindow(blob io.Reader, spill SpillFunc) (io.ReadCloser, error) {
	in := bufio.NewReaderSize(blob, maxRecordSize)
	if magic, _ := in.Peek(4); !hasZstdMagic(magic) {
		return Text(in)
	}
	z := zstdReader{in: in, maxWindow: maxZstdWindow, window: zstdWindow{spill: spill}}
	if spill == nil {
		z.maxWindow = maxRebuiltZstdWindow
	}
	return newPullReader(func(w io.Writer) error {
		z.visitor = zstdDataWriter{w}
		return z.readFrames()
	}), nil
}

// IsUnreadable reports whether err means that a layer is intact, but compressed in a way that Text or
// ExpandedText does not read.
func IsUnreadable(err error) bool {
	return errors.Is(err, ErrUnknown) || errors.Is(err, zstd.ErrWindowSizeExceeded) ||
		errors.Is(err, zstd.ErrDecoderSizeExceeded) || errors.Is(err, zstd.ErrUnknownDictionary)
}

// gzipMembersReader decompresses consecutive gzip members. Like Split, it does not treat bytes after
// the last member as data: bsdtar pads its output when it writes to a pipe.
type gzipMembersReader struct {
	in *bufio.Reader
	z  gzip.Reader
}

func (m *gzipMembersReader) openNextMember() error {
	err := m.z.Reset(m.in)
	m.z.Multistream(false)
	return err
}

func (m *gzipMembersReader) Read(p []byte) (int, error) {
	n, err := m.z.Read(p)
	if err == io.EOF && hasGzipMagic(m.in) {
		err = m.openNextMember()
	}
	return n, err
}
