package node

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
)

// TestHoldings: the first web page shows for the latest images what Where does.
func TestHoldings(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, slowly)
		one, other := newImage(100<<10), newImage(100<<10)
		c.push(0, "app", "v1", one)
		c.push(0, "app", "v2", other)
		ids := []api.ImageID{{Repository: "app", Digest: one.digest}, {Repository: "app", Digest: other.digest}, {Repository: "app", Digest: digest.FromString("nowhere")}}
		c.await("the pages know what Where does", func() error {
			got := prefetch.NewLocator(c.nodes[0].prefetchConfig()).Holdings(t.Context(), ids)
			for i, tag := range []string{"v1", "v2"} {
				if want := c.where(0, "app", tag).Zones; !reflect.DeepEqual(got[ids[i]].Zones, want) || len(want) != 2 {
					return fmt.Errorf("%s: %+v, want %+v", tag, got[ids[i]].Zones, want)
				}
			}
			if len(got) != 2 {
				return fmt.Errorf("an image that is nowhere is at %+v", got[ids[2]])
			}
			return nil
		})
	})
}
