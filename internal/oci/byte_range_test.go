package oci

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestRangeSetAgreesWithBitmap(t *testing.T) {
	const size = 64
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		var set RangeSet
		has := make([]bool, size+1)
		for range 12 {
			start := r.Int64N(size)
			added := ByteRange{start, min(size, start+r.Int64N(9))}
			set.Add(added)
			copy(has[added.Start:], slices.Repeat([]bool{true}, int(added.Len())))

			fromGaps, missing := slices.Repeat([]bool{true}, size+1), int64(0)
			for gap := range set.Gaps(ByteRange{End: size + 1}) {
				clear(fromGaps[gap.Start:gap.End])
				missing += gap.Len()
			}
			off := r.Int64N(size)
			if !slices.Equal(fromGaps, has) || set.Len()+missing != size+1 || set.RunAt(off) != int64(slices.Index(has[off:], false)) {
				t.Fatalf("seed %d: %v is not %v", seed, set, has)
			}
		}
	}
}
