// Package flushedgzip makes gzip layers whose compression no recipe of package recode reproduces, for tests of deltas.
// Its bytes do not depend on the version of Go: a recipe does reproduce the flushes of Go 1.27.
package flushedgzip

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"github.com/moby/buildkit/util/compression/go126flate"
)

// Compress returns one gzip member with a flush after each part. level must be one of package compress/flate.
func Compress(level int, parts ...[]byte) []byte {
	member := bytes.NewBufferString("\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff")
	encoder, err := go126flate.NewWriter(member, level)
	if err != nil {
		panic(err)
	}
	for _, part := range parts { // writes to memory do not fail
		_, _ = encoder.Write(part)
		_ = encoder.Flush()
	}
	_ = encoder.Close()
	text := bytes.Join(parts, nil)
	withSum := binary.LittleEndian.AppendUint32(member.Bytes(), crc32.ChecksumIEEE(text))
	return binary.LittleEndian.AppendUint32(withSum, uint32(len(text)))
}
