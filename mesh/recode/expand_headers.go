package recode

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
)

// Signatures of zip records, from PKWARE's APPNOTE.
const (
	zipEntrySignature = "PK\x03\x04"
	zipEndSignature   = "PK\x05\x06"
)

// headerKind says what a signature in the input has turned out to be.
type headerKind int

const (
	noHeader headerKind = iota
	zipEntryHeader
	zipEndRecord
	gzipHeader
	zlibHeader
)

// streamHeader describes the bytes that may precede an embedded DEFLATE stream.
type streamHeader struct {
	kind headerKind
	size int // bytes from the signature to the stream; at least 1
	// The encoder's level lies in this range.
	minLevel, maxLevel int
	name               uint32 // see Stream.Name
}

// findSignature returns the first position in buf at which a header may start, or len(buf).
func findSignature(buf []byte) int {
	for i, first := range buf {
		if first != 'P' && first != 0x1f && first != 0x78 {
			continue
		}
		if i+1 == len(buf) {
			return i
		}
		switch uint16(first)<<8 | uint16(buf[i+1]) {
		case 'P'<<8 | 'K', 0x1f8b, 0x7801, 0x785e, 0x789c, 0x78da:
			return i
		}
	}
	return len(buf)
}

// parseStreamHeader returns the zip, gzip or zlib header at the start of in, without consuming it. If there
// is none, the result only has a size of 1. Of a zip archive's metadata it relies only on the local headers,
// and ignores their data sizes and checksums: a DEFLATE stream marks its own end, and is expanded only as far
// as it can be reproduced. Data descriptors, zip64, a leading launcher script, and a missing or false central
// directory therefore need no special handling.
func parseStreamHeader(in *lookahead) streamHeader {
	const zipHeaderSize, zipDeflate, zipEncrypted = 30, 8, 1
	const maxGzipHeaderSize = 4 << 10
	h := in.peek(zipHeaderSize)
	switch {
	case len(h) < 10:
	case string(h[:4]) == zipEndSignature:
		return streamHeader{kind: zipEndRecord, size: 4}
	case string(h[:4]) == zipEntrySignature && len(h) == zipHeaderSize:
		nameEnd := zipHeaderSize + int(binary.LittleEndian.Uint16(h[26:]))
		size := nameEnd + int(binary.LittleEndian.Uint16(h[28:]))
		if binary.LittleEndian.Uint16(h[8:]) == zipDeflate && h[6]&zipEncrypted == 0 && len(in.peek(size)) == size {
			name := crc32.ChecksumIEEE(in.peek(nameEnd)[zipHeaderSize:])
			return streamHeader{kind: zipEntryHeader, size: size, minLevel: 1, maxLevel: 9, name: name}
		}
	case string(h[:3]) == "\x1f\x8b\x08" && h[3] < flagComment<<1:
		if raw, err := readGzipHeader(bufio.NewReaderSize(bytes.NewReader(in.peek(maxGzipHeaderSize)), 16), maxRecordSize); err == nil {
			return gzipStreamHeader(raw)
		}
	case h[0] == 0x78 && h[1]&0x20 == 0 && binary.BigEndian.Uint16(h)%31 == 0:
		// zlib (RFC 1950), as in the debug sections of programs, squashfs and Java's module images.
		levels := [4][2]int{{1, 1}, {2, 5}, {6, 6}, {7, 9}}[h[1]>>6]
		return streamHeader{kind: zlibHeader, size: 2, minLevel: levels[0], maxLevel: levels[1]}
	}
	return streamHeader{size: 1}
}

// gzipStreamHeader returns the streamHeader for the raw gzip header, with the range of compression levels
// that its XFL field suggests. Java leaves that field 0 at every level.
func gzipStreamHeader(raw []byte) streamHeader {
	switch raw[8] {
	case 2:
		return streamHeader{kind: gzipHeader, size: len(raw), minLevel: 9, maxLevel: 9}
	case 4:
		return streamHeader{kind: gzipHeader, size: len(raw), minLevel: 1, maxLevel: 1}
	}
	return streamHeader{kind: gzipHeader, size: len(raw), minLevel: 5, maxLevel: 9}
}

// appendRecipes appends to order the indexes of the embeddedRecipes whose level h allows, most likely first.
// The order matters, because several recipes may reproduce the start of a long stream.
func (h streamHeader) appendRecipes(order []int, preferred int) []int {
	for i, r := range embeddedRecipes {
		if h.minLevel <= r.Level && r.Level <= h.maxLevel {
			order = append(order, i)
		}
	}
	rank := func(i int) int {
		switch {
		case i == preferred:
			return -1
		case h.kind == gzipHeader && embeddedRecipes[i] == Recipe{Family: Go126, Level: 5}:
			return 1 // Go's default level is 5 for zip, but 6 for gzip
		}
		return 0
	}
	slices.SortStableFunc(order, func(a, b int) int { return rank(a) - rank(b) })
	return order
}
