package mesh_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// delayLinksOfFirstNode gives the links from the first node to all others the round trip rtt.
func (c *cluster) delayLinksOfFirstNode(rtt time.Duration) {
	for _, p := range c.nodes[1:] {
		simnet.Of(c.t).Delay(c.nodes[0].id, p.id, rtt/2)
	}
}

func TestManySmallPushesTakeFewRoundTripsToASecondZone(t *testing.T) {
	t.Parallel()
	const pushes, rtt = 32, 200 * time.Millisecond
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "b", "-w")
		c.surviveZone()
		c.delayLinksOfFirstNode(rtt)

		began := time.Now()
		var pushing errgroup.Group
		for i := range uint64(pushes) {
			pushing.Go(func() error { return c.nodes[0].push(t.Context(), bytesOf(i, 8<<10)) })
		}
		err := pushing.Wait()
		// TCP, TLS and the request take one each.
		if trips := int(time.Since(began) / rtt); err != nil || trips > 3 {
			t.Errorf("%d pushes at once took %d round trips, want 3: %v", pushes, trips, err)
		}
	})
}

// blobMap is an upstream that serves blobs from memory.
type blobMap struct {
	*balancer
	blobs map[digest.Digest][]byte
}

func (blobMap) GivesDeltas(context.Context, digest.Digest) bool { return false }

func (m blobMap) Fetch(
	_ context.Context, d digest.Digest, off int64, _ http.Header,
) (io.ReadCloser, int64, http.Header, error) {
	return io.NopCloser(bytes.NewReader(m.blobs[d][off:])), int64(len(m.blobs[d])), nil, nil
}

func TestConcurrentImportsShareTheirQuestionsToOtherMembers(t *testing.T) {
	t.Parallel()
	const imports = 40
	simnet.Run(t, func(t *testing.T) {
		upstream := blobMap{&balancer{}, map[digest.Digest][]byte{}}
		for i := range uint64(imports) {
			upstream.blobs[digest.FromBytes(bytesOf(i, 100))] = bytesOf(i, 100)
		}
		c := newCluster(t, option{config: func(cfg *mesh.BlobsConfig) { cfg.Outside = upstream }}, "a", "b", "c")
		c.delayLinksOfFirstNode(200 * time.Millisecond)
		for i := range uint64(imports / 2) {
			c.nodes[2].hold(t, bytesOf(i, 100))
		}

		var importing errgroup.Group
		for d := range upstream.blobs {
			importing.Go(func() error { return c.nodes[0].blobs.Import(t.Context(), d, oci.Read{}, false, func() {}) })
		}
		if err := importing.Wait(); err != nil {
			t.Fatal(err)
		}

		if n := c.dials.Load(); n != 2 {
			t.Errorf("%d imports opened %d connections, want one to each of the 2 other members", imports, n)
		}
		for d := range upstream.blobs {
			if holders := c.holders(d); len(holders) != 1 {
				t.Errorf("%s is held by %v, want a download only if no member had it", d, holders)
			}
		}
	})
}
