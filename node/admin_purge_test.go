package node

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestPurgeTakesWhatWasJustPulled: a script that deletes a leaked secret runs the command only once.
func TestPurgeTakesWhatWasJustPulled(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		leaked := newImage(1 << 10)
		c.push(0, "app", "leaked", leaked)
		c.pull(0, "app", "leaked", leaked)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+leaked.digest.String(), nil)
		done, err := c.nodes[0].DropUnneeded(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for d := range leaked.blobs {
			if c.nodes[0].disk.Has(d) {
				t.Errorf("%s is still on the disk after %+v", d, done)
			}
		}
	})
}

// TestPurge: the bytes of a deleted image leave every disk now. A push that had stored its
// bytes, and not named them yet, is not confirmed without them.
func TestPurge(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		kept, deleted, slow := newImage(1<<10), newImage(1<<20), []byte("the layer of a slow push")
		c.push(0, "app", "kept", kept)
		c.push(0, "app", "deleted", deleted)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+deleted.digest.String(), nil)
		pusher, layer := c.nodes[1], digest.FromBytes(slow)
		placed := pusher.catalog.LogTime()
		if err := pusher.blobs.Put(t.Context(), layer, int64(len(slow)), bytes.NewReader(slow)); err != nil {
			t.Fatal(err)
		}
		freed := int64(0)
		c.await("the bytes to go", func() error {
			done, err := c.nodes[2].DropUnneeded(t.Context())
			freed += done.Bytes
			for _, n := range c.nodes {
				for d := range deleted.blobs {
					if n.disk.Has(d) || n.disk.Has(layer) {
						return fmt.Errorf("%s still has them: %+v, %v", n.cfg.Name, done, err)
					}
				}
			}
			return err
		})
		if freed < 2<<20 {
			t.Errorf("%d bytes were freed", freed)
		}
		if err := pusher.catalog.LinkBlob(t.Context(), "app", layer, int64(len(slow)), placed); !errors.Is(err, oci.ErrOverdue) {
			t.Errorf("naming bytes that are gone: %v", err)
		}
		c.push(1, "app", "again", deleted)
		for i := range c.nodes {
			c.pull(i, "app", "kept", kept)
			c.pull(i, "app", "again", deleted)
		}
	})
}
