package recode

import (
	"bufio"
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
