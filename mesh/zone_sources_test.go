package mesh_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// zoneHistory makes random changes to a cluster, and knows in which zones each blob was pushed or has arrived.
type zoneHistory struct {
	*cluster
	names    *fakeNames
	random   *rand.Rand
	contents [][]byte
	present  map[blobInZone]bool
}

type blobInZone struct {
	digest digest.Digest
	zone   string
}

// takeStep changes one member, or pushes or pulls at it. Then all nodes repair.
func (h *zoneHistory) takeStep(t *testing.T) (description string) {
	i := h.random.IntN(len(h.nodes))
	p := h.nodes[i]
	member, _ := h.Ring().Node(p.id)
	kind := h.random.IntN(6)
	switch {
	case len(h.contents) < 3:
		description = "a push"
		h.contents = append(h.contents, bytesOf(h.random.Uint64(), 80_000))
		h.push(t, p, h.contents[len(h.contents)-1])
	case kind == 0 && !member.Leaves:
		description = "a repeated push"
		h.push(t, p, h.contents[h.random.IntN(len(h.contents))])
	case kind < 3, i < 2: // two owners stay
		description = "a pull"
		p.mustRead(t, h.contents[h.random.IntN(len(h.contents))])
	case member.Weight == 0:
		description = "a join"
		h.set(p, func(n *ring.Node) { n.Weight, n.Leaves = 3, false })
	default:
		description = "a drain"
		h.set(p, func(n *ring.Node) { n.Weight, n.Leaves = 0, true })
	}

	time.Sleep(time.Second) // the copies that nothing waits for
	for _, p := range h.nodes {
		p.reconcile(t)
	}
	return fmt.Sprintf("%s at node %d", description, i)
}

func (h *zoneHistory) push(t *testing.T, p *member, content []byte) {
	d := digest.FromBytes(content)
	if err := p.blobs.Put(t.Context(), d, int64(len(content)), bytes.NewReader(content)); err != nil {
		t.Fatal(err)
	}
	h.names.want(d, len(content))
	h.present[blobInZone{d, h.zone(p.id)}] = true
}

// countArrivals returns the bytes of the blobs that are new to a zone since the last call.
func (h *zoneHistory) countArrivals() (arrived int64) {
	for _, content := range h.contents {
		d := digest.FromBytes(content)
		for _, id := range h.holders(d) {
			key := blobInZone{d, h.zone(id)}
			if !h.present[key] {
				h.present[key] = true
				arrived += int64(len(content))
			}
		}
	}
	return arrived
}

// countBlobBytesCrossed sums what all nodes have received from other zones.
func (c *cluster) countBlobBytesCrossed() (crossed int64) {
	for _, p := range c.nodes {
		received, _ := p.receivedAndSaved()
		crossed += received
	}
	return crossed
}

func TestNoBlobCrossesIntoAZoneThatHasIt(t *testing.T) {
	t.Parallel()
	for seed := range uint64(6) {
		simulateCase(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			c, names := newReconcilingCluster(t, option{replicas: 2}, "a", "b", "a", "b", "-b", "-c", "-c", "-c")
			if seed%2 == 0 {
				c.surviveZone()
			}
			h := &zoneHistory{cluster: c, names: names, random: rand.New(rand.NewPCG(seed, 0)), present: map[blobInZone]bool{}}
			var needed int64
			for i := range 16 {
				step := h.takeStep(t)
				needed += h.countArrivals()
				if crossed := c.countBlobBytesCrossed(); crossed != needed {
					t.Fatalf("after step %d, %s, %d bytes have crossed; want %d", i, step, crossed, needed)
				}
			}
		})
	}
}

func TestPushedCopyComesFromACacheOfTheZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "b", "-b")
		content := bytesOf(1, 100_000)
		d := digest.FromBytes(content)
		c.nodes[2].hold(t, content)
		if err := c.nodes[0].blobs.Put(t.Context(), d, int64(len(content)), bytes.NewReader(content)); err != nil {
			t.Fatal(err)
		}
		if crossed := c.countBlobBytesCrossed(); crossed > 0 || !c.nodes[1].holds(d) {
			t.Errorf("%d bytes crossed, and the holders are %v; want none, and both owners", crossed, c.holders(d))
		}
	})
}

func TestSilentNeighbourCostsOneWait(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "b", "-b")
		source, reader, neighbour := c.nodes[0], c.nodes[1], c.nodes[2]
		simnet.Of(t).Hold(reader.id, neighbour.id)
		var waited time.Duration
		for i := range uint64(20) {
			content := bytesOf(i, 1000)
			source.hold(t, content)
			began := time.Now()
			reader.mustRead(t, content)
			waited += time.Since(began)
			time.Sleep(time.Second)
		}
		if waited > 1500*time.Millisecond {
			t.Errorf("20 reads took %v; want one wait of a second", waited)
		}

		simnet.Of(t).Heal(reader.id, neighbour.id)
		time.Sleep(20 * time.Second)
		content := bytesOf(99, 1000)
		source.hold(t, content)
		neighbour.hold(t, content)
		before := c.countBlobBytesCrossed()
		reader.mustRead(t, content)
		if crossed := c.countBlobBytesCrossed() - before; crossed > 0 {
			t.Errorf("%d bytes crossed after the neighbour's return; want none", crossed)
		}
	})
}
