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
	// maxTableBits bounds the hash table, whose slots have 4 bytes. It gets at most one seed for each slot. That misses
	// little, because one hit is extended to the whole match.
	maxTableBits = 22
	// Of a large base, only seeds whose hash has up to maxFilterBits zeros are indexed, from positions that are so much
	// closer together. Most bytes of a target then need no access to the table, which is too large for the CPU's caches.
	maxFilterBits = 3
	// A slot has the number of a position, and above it further bits of the seed's hash. They spare nearly all reads of
	// the base that would be in vain, and may go to the disk.
	numberBits = maxTableBits + maxFilterBits
	numberMask = 1<<numberBits - 1
)

// Index is a hash index of a base, used to find matches. It supports one writer at a time.
type Index struct {
	base      []byte
	stride    int
	slots     []uint32 // by hash: check bits and position/stride + 1, or 0 if empty
	filter    uint64   // the bits of a hash that are zero for an indexed seed
	hashShift int      // right shift that turns a hash into a slot number

	writer writer
}

// Reset indexes an uncompressed base, using at most 16 MiB. It reuses the memory of x and of its writer, up to 40 MiB
// together. The base is read here and during calls to the writer, always in the caller's goroutine. So a caller that
// maps a file can recover from a fault on an unreadable page.
func (x *Index) Reset(base []byte) {
	stride := max(minStride, len(base)/numberMask+1)
	positionBits := max(10, bits.Len(uint(len(base)/stride)))
	tableBits := min(maxTableBits, positionBits)
	x.filter = (1<<(positionBits-tableBits) - 1) << 32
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
		hash := hashSeed(base[at:])
		if hash&x.filter != 0 {
			continue
		}
		// Keep the first occurrence: in repetitive data, such as zeros, it gives the longest match.
		if slot := &x.slots[hash>>x.hashShift]; *slot == 0 {
			*slot = uint32(hash)&^numberMask | n
		}
	}
}

func hashSeed(seed []byte) uint64 {
	a := binary.LittleEndian.Uint64(seed) * 0x9E3779B97F4A7C15
	b := binary.LittleEndian.Uint64(seed[8:]) * 0xC2B2AE3D27D4EB4F
	c := binary.LittleEndian.Uint64(seed[16:]) * 0x165667B19E3779F9
	return (a ^ bits.RotateLeft64(b, 23) ^ bits.RotateLeft64(c, 41)) * 0x9E3779B97F4A7C15
}

// findSeed returns a position in the base that matches the first seedLen bytes of target.
func (x *Index) findSeed(target []byte) (at int, ok bool) {
	hash := hashSeed(target)
	if hash&x.filter != 0 {
		return 0, false
	}
	slot := x.slots[hash>>x.hashShift]
	if slot == 0 || slot^uint32(hash) > numberMask {
		return 0, false
	}
	at = int(slot&numberMask-1) * x.stride
	return at, bytes.Equal(target[:seedLen], x.base[at:at+seedLen])
}
