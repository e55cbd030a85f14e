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

func TestATrialIsForOneGroupThatHasNotBegunAndEndsWithItsShare(t *testing.T) {
	for name, row := range map[string]struct {
		blob      digest.Digest
		left      int64
		isGranted bool
	}{
		"an update":          {"a", 35, true},
		"too little is left": {"a", 34, false},
		"a partial download": {"partial", 100, false},
		"a second trial":     {"tried", 100, false},
	} {
		r := newBudgetReserve(row.left, map[digest.Digest]int64{"partial": 1}, errStaged)
		r.tried = map[digest.Digest]bool{"tried": true}
		r.budget = 1000
		if isGranted := r.grantTrial([]oci.Descriptor{{Digest: row.blob, Size: 500}}); isGranted != row.isGranted {
			t.Errorf("%s gets a trial: %t, want %t", name, isGranted, row.isGranted)
		}

		within := r.checkTrial(func() int64 { return row.left - 10 })
		beyond := r.checkTrial(func() int64 { return row.left - 11 })
		if within != nil || (beyond != nil) != row.isGranted {
			t.Errorf("%s gets %v within the share, and %v beyond it", name, within, beyond)
		}
	}
}
