package delta

const (
	shiftSlotBits = 17
	// A moveMap has one entry for each 1<<moveGranuleBits bytes of the base.
	moveGranuleBits = 5
	moveSlotBits    = 19
)

// shiftGranuleBits lists the resolutions at which a shiftTable remembers an address, finest first.
var shiftGranuleBits = [...]uint8{0, 6, 11}

// shiftTable remembers by how much addresses have moved between base and target. An address that was
// not seen yet has probably moved as its neighbours did.
type shiftTable [1 << shiftSlotBits]struct {
	tag   uint32 // identifies the granule; the lowest bit is set once the shift was seen twice
	shift int32
}

func hashGranule(address int32, bits uint8) (slot, tag uint32) {
	h := (uint64(uint32(address>>bits))<<4 | uint64(bits) + 1) * 0x9E3779B97F4A7C15
	return uint32(h >> (64 - shiftSlotBits)), uint32(h>>14) &^ 1
}

// lookup returns the shift of an address, and how well it is known, from 0 (not at all) to 6.
func (t *shiftTable) lookup(address int32) (shift int32, quality uint64) {
	for i, bits := range shiftGranuleBits {
		if slot, tag := hashGranule(address, bits); t[slot].tag&^1 == tag {
			return t[slot].shift, uint64(5-2*i) + uint64(t[slot].tag&1)
		}
	}
	return 0, 0
}

func (t *shiftTable) record(address, shift int32) {
	for _, bits := range shiftGranuleBits {
		slot, tag := hashGranule(address, bits)
		if t[slot].tag&^1 == tag && t[slot].shift == shift {
			tag |= 1
		}
		t[slot].tag = tag
		t[slot].shift = shift
	}
}

// moveMap holds, for positions in the base, the distance by which the delta's copies have moved them.
// Positions 16 MiB apart share an entry.
type moveMap [1 << moveSlotBits]int32

func (m *moveMap) at(position int32) *int32 {
	return &m[uint32(position)>>moveGranuleBits%(1<<moveSlotBits)]
}

// record stores shift for a copy of n bytes from the given base position. A granule takes the shift of the
// copy that contains the granule's last byte, because pointers refer to the starts of objects.
func (m *moveMap) record(position int32, n int, shift int32) {
	const granule = 1 << moveGranuleBits
	for last := granule - 1 - int(position&(granule-1)); last < n; last += granule {
		*m.at(position + int32(last)) = shift
	}
}
