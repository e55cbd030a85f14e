package mesh_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// repairSmallBlobs has the second node of c fetch so many blobs of 1 KiB from the first, and returns how long that took.
func repairSmallBlobs(t *testing.T, c *cluster, names *fakeNames, count int) time.Duration {
	for i := range count {
		content := bytesOf(uint64(i), 1<<10)
		c.nodes[0].hold(t, content)
		names.want(digest.FromBytes(content), len(content))
	}
	began := time.Now()
	c.nodes[1].reconcile(t)
	if repaired := c.nodes[1].blobs.Health().Repaired; repaired != int64(count) {
		t.Fatalf("%d blobs were repaired; want %d", repaired, count)
	}
	return time.Since(began)
}

func TestSmallRepairsFillALongLink(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const count, roundTrip = 600, 100 * time.Millisecond
		keepConnections := func(cfg *mesh.BlobsConfig) {
			cfg.Client.Transport.(callerTransport).MaxIdleConnsPerHost = 256 // as a node does
		}
		c, names := newReconcilingCluster(t, option{replicas: 2, config: keepConnections}, "a", "b")
		simnet.Of(t).Delay(c.nodes[0].id, c.nodes[1].id, roundTrip/2)
		if took := repairSmallBlobs(t, c, names, count); took > count/25*roundTrip {
			t.Errorf("%d repairs took %d round trips; want 25 in each, with the handshakes", count, took/roundTrip)
		}
		if dials := c.dials.Load(); dials > 150 {
			t.Errorf("%d connections were opened for 64 copies at a time; want at most 150", dials)
		}
	})
}

func TestSmallRepairsKeepTheRate(t *testing.T) {
	t.Parallel()
	const count, rate = 64, 16 << 10
	for name, limit := range map[string]func(*mesh.BlobsConfig){
		"of the zone": func(cfg *mesh.BlobsConfig) { cfg.ZoneRate = rate },
		"of repairs":  func(cfg *mesh.BlobsConfig) { cfg.RepairRate = rate },
	} {
		simulateCase(t, name, func(t *testing.T) {
			c, names := newReconcilingCluster(t, option{replicas: 2, config: limit}, "a", "b")
			if took := repairSmallBlobs(t, c, names, count); took < 3*time.Second {
				t.Errorf("the bytes of four seconds took %v", took)
			}
		})
	}
}

func TestMovingBlobIsNotShort(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 2}, "a", "a", "-a")
		blobs := c.spread(t, names, 12)
		c.set(c.nodes[2], func(n *ring.Node) { n.Weight = 1 })
		reporter := c.nodes[0]
		reporter.reconcile(t)
		if short := reporter.blobs.Health().Short; short != 0 {
			t.Errorf("%d blobs are short after a join; want none", short)
		}

		moving := slices.IndexFunc(blobs, func(d digest.Digest) bool {
			owners := c.Ring().Owners(d)
			return owners[0].ID == reporter.id && owners[1].ID == c.nodes[2].id
		})
		c.nodes[1].lose(t, blobs[moving])
		reporter.reconcile(t)
		if short := reporter.blobs.Health().Short; short != 1 {
			t.Errorf("%d blobs are short after a former owner lost one; want 1", short)
		}
	})
}

// TestPullPassesSmallRepairs fills a link with more small repairs than any window holds.
func TestPullPassesSmallRepairs(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const bitsPerSecond = 8 << 20
		c, names := newReconcilingCluster(t, option{replicas: 2}, "a", "b")
		source, reader := c.nodes[0], c.nodes[1]
		simnet.Of(t).Delay(source.id, reader.id, 25*time.Millisecond)
		for _, p := range c.nodes {
			simnet.Of(t).Host(p.id).SetBandwidth(bitsPerSecond, bitsPerSecond)
		}
		for seed := range uint64(200) {
			content := bytesOf(seed, 32<<10)
			source.hold(t, content)
			names.want(digest.FromBytes(content), len(content))
		}
		layer := bytesOf(999, 1<<20)
		source.hold(t, layer)

		var pass sync.WaitGroup
		defer pass.Wait()
		pass.Go(func() { reader.reconcile(t) })
		time.Sleep(2 * time.Second)

		began := time.Now()
		reader.mustRead(t, layer)
		if took := time.Since(began); took > 2500*time.Millisecond {
			t.Errorf("a pull that the link carries in a second took %v", took)
		}
	})
}
