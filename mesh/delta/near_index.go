package delta

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

const (
	// nearSeedLen is the number of equal bytes that a nearIndex needs to find a match. nearStride is
	// the distance between its indexed positions.
	nearSeedLen = 12
	nearStride  = 2
	// nearSpan sets the size of the indexed region: one span before the current match, and two
	// after.
	nearSpan = 64 << 10
	// nearRebuildGap is the minimum number of target bytes between two rebuilds. It limits the cost
	// when matches jump around.
	nearRebuildGap = 4 << 10
	nearBits       = 17
	// nearPositionMask covers three spans. The other bits of a slot are from the hash, as in an Index.
	nearPositionMask = 4*nearSpan - 1
)

// nearIndex is a fine-grained index of the base around the current match. In a recompiled program
// most matches are nearby, but few are long enough for Index.
type nearIndex struct {
	from, to int      // indexed range of the base
	builtAt  int      // target position at the last rebuild
	lookups  int      // since the last rebuild
	slots    []uint32 // by hash: check bits and position - from + 1, or 0 if empty
}

func hashNearSeed(seed []byte) uint64 {
	a := binary.LittleEndian.Uint64(seed) * 0x9E3779B97F4A7C15
	b := binary.LittleEndian.Uint64(seed[nearSeedLen-8:]) * 0xC2B2AE3D27D4EB4F
	return (a ^ bits.RotateLeft64(b, 23)) * 0x9E3779B97F4A7C15
}

// reset empties the index for a new frame.
func (x *nearIndex) reset() { x.from, x.to, x.builtAt = 0, 0, -nearRebuildGap }

// findSeed returns a base position that matches the target at i. at is the base position under the
// current alignment; the index is rebuilt when at nears its edge, after at least minLookups calls.
func (x *nearIndex) findSeed(base, target []byte, i, at, minLookups int) (int, bool) {
	if at < 0 || at >= len(base) {
		return 0, false
	}
	x.lookups++
	isDue := i >= x.builtAt+nearRebuildGap && (x.lookups > minLookups || x.to == 0)
	if isDue && x.isNearEdge(at, len(base)) {
		x.rebuildAround(base, at)
		x.builtAt = i
		x.lookups = 0
	}
	if x.to == 0 {
		return 0, false
	}
	hash := hashNearSeed(target[i:])
	slot := x.slots[hash>>(64-nearBits)]
	if slot == 0 || slot^uint32(hash) > nearPositionMask {
		return 0, false
	}
	found := x.from + int(slot&nearPositionMask) - 1
	return found, bytes.Equal(target[i:i+nearSeedLen], base[found:found+nearSeedLen])
}

// isNearEdge reports whether the base position at is close to a part of the base that is not indexed, or within one.
func (x *nearIndex) isNearEdge(at, baseSize int) bool {
	isNearStart := x.from > 0 && at < x.from+nearSpan/2
	isNearEnd := x.to < baseSize && at >= x.to-nearSpan/2
	return isNearStart || isNearEnd
}

// rebuildAround indexes the region of base around the position at.
func (x *nearIndex) rebuildAround(base []byte, at int) {
	if x.slots == nil {
		x.slots = make([]uint32, 1<<nearBits)
	}
	clear(x.slots)
	x.from = max(0, at-nearSpan)
	x.to = min(len(base), at+2*nearSpan)
	for k := x.from; k+nearSeedLen <= x.to; k += nearStride {
		hash := hashNearSeed(base[k:])
		x.slots[hash>>(64-nearBits)] = uint32(hash)&^nearPositionMask | uint32(k-x.from+1)
	}
}
