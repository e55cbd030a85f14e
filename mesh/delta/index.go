package delta

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

const (
	// seedLen is the number of equal bytes that the index needs to find a match.
	seedLen = 24
	// minStride is the distance between indexed positions in a small base.
	minStride = 8
	// maxPositions bounds the indexed positions of a large base, and maxTableBits the hash table,
	// whose slots have 4 bytes. Half as many slots as positions miss little, because one hit is
	// extended to the whole match.
	maxPositions = 4 << 20
	maxTableBits = 21
)

// Index is a hash index of a base, used to find matches. It supports one writer at a time.
type Index struct {
	base      []byte
	stride    int
	slots     []uint32 // by hash: position/stride + 1, or 0 if empty
	hashShift int      // right shift that turns a hash into a slot number

	writer writer
}

// NewIndex indexes an uncompressed base, using at most 8 MiB. The base is read here and during calls
// to the writer, always in the caller's goroutine. So a caller that maps a file can recover from a
// fault on an unreadable page.
func NewIndex(base []byte) *Index {
	x := &Index{}
	x.Reset(base)
	return x
}

// Reset indexes another base. It reuses the memory of x and of its writer, about 30 MiB together.
func (x *Index) Reset(base []byte) {
	stride := max(minStride, (len(base)+maxPositions-1)/maxPositions)
	tableBits := min(maxTableBits, max(10, bits.Len(uint(len(base)/stride))))
	x.base = base
	x.stride = stride
	x.hashShift = 64 - tableBits
	if cap(x.slots) < 1<<tableBits {
		x.slots = make([]uint32, 1<<tableBits)
	} else {
		x.slots = x.slots[:1<<tableBits]
		clear(x.slots)
	}
	for at, n := 0, uint32(1); at+seedLen <= len(base); at, n = at+stride, n+1 {
		// Keep the first occurrence: in repetitive data, such as zeros, it gives the longest match.
		if slot := &x.slots[x.hashSeed(base[at:])]; *slot == 0 {
			*slot = n
		}
	}
}

func (x *Index) hashSeed(seed []byte) uint64 {
	a := binary.LittleEndian.Uint64(seed) * 0x9E3779B97F4A7C15
	b := binary.LittleEndian.Uint64(seed[8:]) * 0xC2B2AE3D27D4EB4F
	c := binary.LittleEndian.Uint64(seed[16:]) * 0x165667B19E3779F9
	return (a ^ bits.RotateLeft64(b, 23) ^ bits.RotateLeft64(c, 41)) * 0x9E3779B97F4A7C15 >> x.hashShift
}

// findSeed returns a position in the base that matches the first seedLen bytes of target.
func (x *Index) findSeed(target []byte) (at int, ok bool) {
	n := x.slots[x.hashSeed(target)]
	if n == 0 {
		return 0, false
	}
	at = int(n-1) * x.stride
	return at, bytes.Equal(target[:seedLen], x.base[at:at+seedLen])
}
