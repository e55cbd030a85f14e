// Package stablegzip writes gzip streams whose bytes do not depend on the version of Go. Use it wherever a limit or a
// digest applies to compressed bytes: the encoder of Go 1.27 needs more space for some data than that of Go 1.26.
package stablegzip

import (
	"encoding/binary"
	"hash/crc32"
	"io"

	"github.com/moby/buildkit/util/compression/go126flate"
)

// header has no name and no time, and an unknown operating system, like that of package gzip.
const header = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"

// NewWriter returns a writer with the output of gzip.NewWriter in Go 1.26. Close finishes the stream, but does not close w.
func NewWriter(w io.Writer) io.WriteCloser {
	encoder, _ := go126flate.NewWriter(w, go126flate.DefaultCompression) // fails only for an invalid level
	_, err := io.WriteString(w, header)
	return &writer{out: w, encoder: encoder, err: err}
}

type writer struct {
	out       io.Writer
	encoder   *go126flate.Writer
	sum, size uint32 // CRC-32 and length of the data, for the trailer
	err       error  // from writing the header
}

func (w *writer) Write(p []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	w.sum = crc32.Update(w.sum, crc32.IEEETable, p)
	w.size += uint32(len(p))
	return w.encoder.Write(p)
}

func (w *writer) Close() error {
	if w.err != nil {
		return w.err
	}
	if err := w.encoder.Close(); err != nil {
		return err
	}
	trailer := binary.LittleEndian.AppendUint32(nil, w.sum)
	_, err := w.out.Write(binary.LittleEndian.AppendUint32(trailer, w.size))
	return err
}
