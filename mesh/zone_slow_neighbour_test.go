package mesh_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

func TestSlowNeighbourGivesWayToAnotherZone(t *testing.T) {
	t.Parallel()
	const layers, size = 6, 8 << 20
	var blobs [][]byte
	for seed := range uint64(layers) {
		blobs = append(blobs, bytesOf(seed, size))
	}
	for name, row := range map[string]struct {
		megabits       float64 // that the neighbour sends
		roundTrip      time.Duration
		config         func(*mesh.BlobsConfig)
		isOneAtATime   bool
		isInBackground bool
		maxTime        time.Duration // 0 if nothing may cross
	}{
		"slow":                      {megabits: 10, maxTime: 5 * time.Second},
		"slow, one layer at a time": {megabits: 5, isOneAtATime: true, maxTime: 10 * time.Second},
		"slow, and a long link":     {megabits: 10, roundTrip: 100 * time.Millisecond, maxTime: 8 * time.Second},
		"sound, but shared":         {megabits: 50},
		"no client waits":           {megabits: 10, isInBackground: true},
		"a zone rate":               {megabits: 10, config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate = 100 << 20 }},
		"deltas always":             {megabits: 10, config: func(cfg *mesh.BlobsConfig) { cfg.AlwaysDeltas = true }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newCluster(t, option{replicas: 2, config: row.config}, "a", "b", "-b")
				owner, neighbour, reader := c.nodes[0], c.nodes[1], c.nodes[2]
				for _, blob := range blobs {
					owner.hold(t, blob)
					neighbour.hold(t, blob)
				}
				network := simnet.Of(t)
				network.Host(owner.id).SetBandwidth(1e9, 1e9)
				network.Host(reader.id).SetBandwidth(1e9, 1e9)
				network.Host(neighbour.id).SetBandwidth(row.megabits*1e6, 1e9)
				network.Delay(owner.id, reader.id, row.roundTrip/2)

				began := time.Now()
				var pulls sync.WaitGroup
				for i, blob := range blobs {
					pulls.Go(func() {
						if !row.isInBackground {
							reader.mustRead(t, blob)
						} else if err := reader.blobs.Fetch(t.Context(), "", digestsOf(blobs)[i]); err != nil {
							t.Error(err)
						}
					})
					if row.isOneAtATime {
						pulls.Wait()
					}
				}
				pulls.Wait()

				took := time.Since(began)
				crossed := c.countBlobBytesCrossed()
				t.Logf("the pull took %v, and %d bytes crossed", took, crossed)
				if row.maxTime == 0 && crossed > 0 {
					t.Errorf("%d bytes crossed the link; want none", crossed)
				}
				if row.maxTime > 0 && took > row.maxTime {
					t.Errorf("the pull took %v; want at most %v", took, row.maxTime)
				}
				if slow := reader.blobs.SlowHolders(); row.isOneAtATime && !slices.Equal(slow, []string{neighbour.id}) {
					t.Errorf("the reader names %v as slow; want the neighbour", slow)
				}
			})
		})
	}
}
