package edge

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestTheReserveCountsWhatIsLeftOfEachBlobOnce(t *testing.T) {
	r := newBudgetReserve(100, map[digest.Digest]int64{"partial": 960}, nil)
	for i, row := range []struct {
		blobs []oci.Descriptor
		fits  bool
	}{
		{[]oci.Descriptor{{Digest: "a", Size: 50}, {Digest: "b", Size: 51}}, false},
		{[]oci.Descriptor{{Digest: "a", Size: 50}, {Digest: "a", Size: 50}, {Digest: "partial", Size: 1000}}, true},
		{[]oci.Descriptor{{Digest: "c", Size: 11}}, false},
		{[]oci.Descriptor{{Digest: "a", Size: 50}, {Digest: "d", Size: 10}}, true},
		{nil, true},
	} {
		if fits := r.grant(row.blobs); fits != row.fits {
			t.Errorf("group %d fits: %t, want %t", i, fits, row.fits)
		}
	}
}
