package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// pin adds a pin through node i and returns the warnings.
func (c *cluster) pin(i int, p admin.Pin) []string {
	c.t.Helper()
	body, err := marshalWhole(p)
	if err != nil {
		c.t.Fatal(err)
	}
	var done admin.PinChange
	if err := json.Unmarshal(c.operate(i, http.StatusCreated, http.MethodPost, "pins", body...).body, &done); err != nil || !done.Everywhere {
		c.t.Fatalf("%+v, %v", done, err)
	}
	return done.Warnings
}

// pinStatus returns the status at node i of its only pin.
func (c *cluster) pinStatus(i int) admin.PinStatus {
	c.t.Helper()
	c.nodes[i].prefetch.SetStatusExpiry(time.Time{}) // let no cached status answer
	var s admin.PinsStatus
	if err := json.Unmarshal(c.operate(i, http.StatusOK, http.MethodGet, "pins/status").body, &s); err != nil || len(s.Pins) != 1 {
		c.t.Fatalf("%+v, %v", s, err)
	}
	return s.Pins[0]
}

// kept returns a check that of the nodes in zone b exactly the keepers hold
// these, and nobody those.
func (c *cluster) kept(these, those []image) func() error {
	return func() error {
		for k, img := range slices.Concat(these, those) {
			for d := range img.blobs {
				var want []int
				if keeper, ok := c.nodes[0].members.Ring().Keeper(d, "b"); ok && k < len(these) {
					want = []int{slices.IndexFunc(c.nodes, func(n *Node) bool { return n.id() == keeper.ID })}
				}
				if got := c.holders(d, []int{2, 3}); !slices.Equal(got, want) {
					return fmt.Errorf("image %d: %s is held by %v, want %v", k, d, got, want)
				}
			}
		}
		return nil
	}
}

// awaitPinReason waits until the only pin is incomplete for a reason that contains why.
func (c *cluster) awaitPinReason(why string) {
	c.t.Helper()
	c.await("the reason "+why, func() error {
		if got := c.pinStatus(0); got.Holds || !strings.Contains(got.Why, why) {
			return fmt.Errorf("%v: complete is %v, and the reason is %q", got, got.Holds, got.Why)
		}
		return nil
	})
}

// unpin removes a pin through node i.
func (c *cluster) unpin(i int, p admin.Pin) {
	c.t.Helper()
	c.operate(i, http.StatusOK, http.MethodDelete, "pins?"+url.Values{"zone": {p.Zone}, "repo": {p.Repo}, "tag": {p.Tag}}.Encode())
}

// awaitPinComplete waits until the only pin is complete with so many blobs.
func (c *cluster) awaitPinComplete(blobs int64) {
	c.t.Helper()
	c.await("a complete pin", func() error {
		if got := c.pinStatus(0); !got.Holds || got.Blobs != blobs {
			return fmt.Errorf("%+v", got)
		}
		return nil
	})
}

// linksAre returns a check that repo links all blobs of the stored images, or none. No upstream is asked.
func (c *cluster) linksAre(linked bool, repo string, images ...oci.Descriptor) func() error {
	return func() error {
		for _, image := range images {
			stored, err := c.nodes[0].catalog.ManifestHere(repo, image.Digest)
			if err != nil {
				return err
			}
			m, err := oci.ParseManifest(stored.MediaType, image.Digest, stored.Body)
			if err != nil {
				return err
			}
			for _, b := range m.Blobs {
				if _, err := c.nodes[0].catalog.BlobHere(repo, b.Digest); (err == nil) != linked {
					return fmt.Errorf("blob %s of image %s: linked is %v", b.Digest, image.Digest, err == nil)
				}
			}
		}
		return nil
	}
}
