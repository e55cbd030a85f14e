package metadata

import (
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestPullsAreRecordedInBatches(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newSettledMesh(t, 1, 1).leader()
		must(t, n.push("r", "v1", 1))
		manifest, _ := image(1)
		pull := Pull{Repo: "r", Digest: manifest.Digest, At: n.LogTime()}

		for _, row := range []struct {
			pulls        int
			isIncomplete bool
			entries      int
		}{
			{0, false, 0},
			{0, true, 1},
			{state.MaxPullsAtOnce, true, 1},
			{state.MaxPullsAtOnce + 1, false, 2},
		} {
			before := n.Status().Proposals
			must(t, n.RecordPulls(t.Context(), slices.Repeat([]Pull{pull}, row.pulls), row.isIncomplete))

			if got := int(n.Status().Proposals - before); got != row.entries {
				t.Errorf("%+v: got %d entries", row, got)
			}
		}
	})
}
