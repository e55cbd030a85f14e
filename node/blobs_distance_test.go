package node

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestNearestZoneIsReadFirst(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const near, reader = 2, 3
		network := simnet.Of(t)
		network.Delay("n3", "n0", 50*time.Millisecond)
		network.Delay("n3", "n1", 50*time.Millisecond)
		network.Delay("n3", "n2", 5*time.Millisecond)
		ownZone := func(cfg *Config) { cfg.Zone = cfg.Name }
		c := newCluster(t, 3, steady, ownZone)
		c.add(steady, ownZone, func(cfg *Config) { cfg.Weight = 0 })
		c.awaitUp()

		images := c.pushMany(6, 10_000, 0)
		c.await("all copies", c.placed([]int{0, 1, 2}, images, false))
		c.nodes[reader].Status(t.Context()) // connects to every member
		c.pullMany(images, reader)
		received, _ := c.nodes[reader].blobs.Traffic()
		if len(received) != 1 || received[0].From != c.cfgs[near].Zone {
			t.Errorf("the blobs came as %+v; want all from the near zone", received)
		}

		img := newImage(10_000)
		c.push(0, "app", "v1", img)
		network.Hold("n3", "n2")
		began := time.Now()
		c.pull(reader, "app", "v1", img)
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("a pull took %v while the near zone was silent; want at most 5 s", took)
		}
	})
}
