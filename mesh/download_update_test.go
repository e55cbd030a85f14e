package mesh_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// updateLinkRate is the bandwidth of each node in these tests, in bits per second.
const updateLinkRate = 8 << 20

// startUpdateCluster returns a cluster with layers of these sizes in KiB, which its first two nodes own.
func startUpdateCluster(t *testing.T, kib []int, pullers int) *imageCluster {
	zones := append([]string{"a", "a"}, slices.Repeat([]string{"-a"}, pullers)...)
	c := startImageCluster(t, imageSpec{layers: len(kib), layerKiB: kib, owners: 2}, zones...)
	for _, p := range c.nodes {
		simnet.Of(t).Host(p.id).SetBandwidth(updateLinkRate, updateLinkRate)
	}
	return c
}

// timePull requests the layers at p, three at a time. It returns the time of that, and what p's link needs for their bytes.
func (c *imageCluster) timePull(p *member, layers [][]byte) (took, linkTime time.Duration) {
	start := time.Now()
	var requests errgroup.Group
	requests.SetLimit(3)
	for _, layer := range layers {
		linkTime += time.Duration(8*len(layer)) * time.Second / updateLinkRate
		requests.Go(func() error {
			_, err := p.readFor(c.t.Context(), digest.FromBytes(layer), inApp)
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		c.t.Errorf("node %s: %v", p.id, err)
	}
	return time.Since(start), linkTime
}

func TestMachinePaysOnlyForWhatItLacks(t *testing.T) {
	t.Parallel()
	base := slices.Repeat([]int{2048}, 5)
	smallLayers := slices.Concat(base, slices.Repeat([]int{184}, 7))
	for name, row := range map[string]struct {
		kib        []int
		bases      []int // for each client in the order of their starts, how many bottom layers it has
		isReversed bool  // clients with a base begin at the top
	}{
		"updates behind an empty machine": {kib: smallLayers, bases: []int{0, 5, 5}},
		"updates between empty machines":  {kib: smallLayers, bases: []int{5, 0, 0, 5, 5, 0}},
		"updates from the top":            {kib: smallLayers, bases: []int{0, 0, 5, 5}, isReversed: true},
		"one large layer":                 {kib: append(base[:5:5], 4096), bases: []int{0, 0, 5, 5}},
		"each has another base":           {kib: slices.Repeat([]int{400}, 18), bases: []int{0, 14, 9, 15}},
	} {
		for _, hasBaseAtNodes := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/base at the nodes: %t", name, hasBaseAtNodes), func(t *testing.T) {
				t.Parallel()
				simnet.RunSimulated(t, func(t *testing.T) {
					c := startUpdateCluster(t, row.kib, len(row.bases))
					var clients sync.WaitGroup
					for i, p := range c.nodes[2:] {
						if hasBaseAtNodes {
							for _, layer := range c.layers[:row.bases[i]] {
								p.hold(t, layer)
							}
						}
						missing := slices.Clone(c.layers[row.bases[i]:])
						if row.isReversed && row.bases[i] > 0 {
							slices.Reverse(missing)
						}
						clients.Go(func() { c.checkCostOfPull(p, missing) })
						time.Sleep(100 * time.Millisecond) // simulated
					}
					clients.Wait()
				})
			})
		}
	}
}

// checkCostOfPull pulls the layers at p, and limits the time and the bytes by their size.
func (c *imageCluster) checkCostOfPull(p *member, missing [][]byte) {
	took, linkTime := c.timePull(p, missing)
	time.Sleep(time.Minute) // simulated
	received := float64(simnet.Of(c.t).Host(p.id).Traffic().Received) / (linkTime.Seconds() * updateLinkRate / 8)
	c.t.Logf("node %s: %v for bytes that take %v; it has received them %.2f times", p.id, took, linkTime, received)
	limit := linkTime*13/10 + time.Second
	share := float64(len(slices.Concat(missing...))) / float64(len(slices.Concat(c.layers...)))
	if share > 1.0/3 && share < 1 { // it shares the links of the empty machines before it
		limit = 2*linkTime + time.Second
	}
	if took > limit {
		c.t.Errorf("node %s took %v, want at most %v", p.id, took, limit)
	}
	if received > 1.2 { // with packet headers, reports, and the bytes in transit at a move
		c.t.Errorf("node %s has received %.2f times what its client lacks", p.id, received)
	}
}

func TestLonePullAvoidsASlowEarlierPuller(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := startUpdateCluster(t, slices.Repeat([]int{800}, 6), 4)
		for _, p := range c.nodes[2:] {
			took, linkTime := c.timePull(p, c.layers)
			if limit := linkTime * 13 / 10; took > limit {
				t.Errorf("node %s took %v, want at most %v", p.id, took, limit)
			}
			simnet.Of(t).Host(p.id).SetBandwidth(updateLinkRate/10, updateLinkRate)
			time.Sleep(2 * time.Second) // simulated
		}
	})
}

func TestCancelledRequestBringsNoBase(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := startUpdateCluster(t, slices.Repeat([]int{1024}, 8), 2)
		var clients sync.WaitGroup
		defer clients.Wait()
		clients.Go(func() { c.timePull(c.nodes[2], c.layers) })
		time.Sleep(100 * time.Millisecond) // simulated
		ctx, cancel := context.WithCancel(t.Context())
		f, _, err := c.nodes[3].blobs.OpenFor(ctx, digest.FromBytes(c.layers[0]), inApp)
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		_ = f.Close()
		c.timePull(c.nodes[3], c.layers[5:])
		if got := c.listHeldLayers(c.nodes[3]); got != "0567" {
			t.Errorf("the node holds the layers %s, want only the requested 0567", got)
		}
	})
}
