package deletion

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestUntaggingFreesAnImageOnlyWithItsLastTag(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image", "v1", "latest")
		d := digest.FromString("image")
		tags := []metadata.TagDetails{{Name: "v1", Digest: d}, {Name: "latest", Digest: d}}

		f.must(f.newSource(Protection{}).askKeeper("app", "", func(k *Keeper) error {
			for n, want := range []int64{0, 0, 1110} {
				if got, _, err := k.MeasureUntagging(f.Context(), tags[:n], Criteria{}); got != want || err != nil {
					t.Errorf("removing %d tags frees %d bytes, %v; want %d", n, got, err, want)
				}
			}
			return nil
		}))
	})
}
