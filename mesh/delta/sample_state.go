package delta

import "maps"

// SampleState is a complete Sample without its probes. Only the version that made it can restore it.
type SampleState struct {
	Bits        int
	Size, Zeros int64
	Counts      map[uint64]int32 // by hash
}

// State returns what RestoreSample needs. The whole target must have been written, and no Probe started. The result shares
// its map with s, and is valid until s is used again.
func (s *Sample) State() SampleState {
	return SampleState{Bits: s.bits, Size: s.size, Zeros: s.zeros, Counts: s.numbers}
}

// RestoreSample returns a Sample to which the target of state has been written.
func RestoreSample(state SampleState) *Sample {
	s := NewSample()
	s.bits = state.Bits
	s.size = state.Size
	s.zeros = state.Zeros
	maps.Copy(s.numbers, state.Counts)
	return s
}

// ProbeState is what a Probe has found. It fits every Sample of the same target.
type ProbeState struct {
	Size        int64
	FirstBlocks []uint32
	Counts      []uint8
}

// State returns what Sample.RestoreProbe needs. Nothing may be written to p afterwards.
func (p *Probe) State() ProbeState {
	return ProbeState{Size: p.size, FirstBlocks: p.firstBlock, Counts: p.counts}
}

// RestoreProbe is like NewProbe, followed by writing the base of state.
func (s *Sample) RestoreProbe(state ProbeState) {
	p := s.NewProbe()
	p.size = state.Size
	copy(p.counts, state.Counts)
	for n := range min(len(state.FirstBlocks), len(p.firstBlock)) {
		if block := state.FirstBlocks[n]; block != 0 {
			p.recordMatch(n, block)
		}
	}
}
