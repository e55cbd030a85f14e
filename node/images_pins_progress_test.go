package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// missingPins returns what the status of node i says about pinned blobs.
func (c *cluster) missingPins(i int) string {
	notes := c.nodes[i].Status(c.t.Context()).Notes
	return strings.Join(slices.DeleteFunc(notes, func(n string) bool { return !strings.Contains(n, "pinned") }), "\n")
}

// TestViewsAgree: the status, the location of an image and the status of its pin say the same
// while a zone downloads it, without a check of all blobs in between.
func TestViewsAgree(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newSites(t, steady, func(cfg *Config) { cfg.RepairRate = "64KiB" })
		c.pin(0, admin.Pin{Zone: "b", Repo: "app"})
		img := newImage(4 << 20)
		c.push(0, "app", "v1", img)
		k, _ := c.nodes[0].members.Ring().Keeper(img.layer(), "b")
		keeper := slices.IndexFunc(c.nodes, func(n *Node) bool { return n.id() == k.ID })
		atB := func() admin.ZoneParts { return c.where(1, "app", "v1").Zones[1] }
		says := func(want string) func() error {
			return func() error {
				if got := c.missingPins(1); got != want {
					return fmt.Errorf("the status says %q", got)
				}
				return nil
			}
		}

		c.await("a part of the layer, and all other blobs", func() error {
			if z := atB(); z.Blobs != z.Of-1 || z.Received < 16<<10 {
				return fmt.Errorf("%+v", z)
			}
			return nil
		})
		before, pinned, after := atB(), c.pinStatus(1), atB()
		if pinned.Holds || pinned.MissingBytes > before.Left() || pinned.MissingBytes < after.Left() {
			t.Errorf("the pin lacks %d bytes; the image lacked %d before and %d after", pinned.MissingBytes, before.Left(), after.Left())
		}
		c.await("the keeper in the status", says(fmt.Sprintf("pinned blobs are missing at n%d; see flotilla pin status", keeper)))
		if page := string(c.do(1, http.StatusOK, http.MethodGet, "/images/app:v1", nil, "Accept", "text/html").body); !strings.Contains(page, "MiB missing") {
			t.Errorf("the page of the image shows no progress:\n%s", page)
		}

		c.pull(keeper, "app", "v1", img) // at full speed
		c.await("no missing blob in the status", says(""))
		if z, pinned := atB(), c.pinStatus(1); z.Blobs != z.Of || !pinned.Holds {
			t.Errorf("the status misses nothing, but the image is at %+v and the pin at %+v", z, pinned)
		}
	})
}

// TestPinsAreNoRepairs: while an owner is down its copies cannot be made, and the status
// does not take a download for a pin as one of them.
func TestPinsAreNoRepairs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Zone, cfg.Replicas = "a", 3 })
		c.add(func(cfg *Config) { cfg.Zone, cfg.Weight, cfg.RepairRate = "b", 0, "64KiB" })
		c.awaitUp()
		img := newImage(4 << 20)
		c.push(0, "app", "v1", img)
		for d := range img.blobs {
			c.awaitCopies(d, 3)
		}
		c.pin(0, admin.Pin{Zone: "b", Repo: "app"})
		c.nodes[2].Stop()
		var s admin.Status
		c.heal("too few copies, and a download for the pin", []int{0, 1}, func() error {
			s = c.nodes[0].Status(t.Context())
			if s.Copies.Short == 0 || s.Copies.BytesToMove == 0 {
				return fmt.Errorf("%+v", s.Copies)
			}
			return nil
		})
		if notes := strings.Join(s.Notes, "\n"); !strings.Contains(notes, "under-replicated") || strings.Contains(notes, "to copy") {
			t.Errorf("the status says:\n%s", notes)
		}
	})
}

// TestPinStatusAfterPush: the answer for one request does not serve another one after a push.
// The time left is that of all pins of the zone.
func TestPinStatusAfterPush(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newSites(t, steady, func(cfg *Config) { cfg.ZoneRate = "64KiB" })
		c.pin(0, admin.Pin{Zone: "b", Repo: "app"})
		if s := c.pinStatus(1); s.Holds || s.Why != "no image matches" {
			t.Fatalf("without images: %+v", s)
		}
		n := c.nodes[1]
		n.prefetch.SetStatusExpiry(time.Now().Add(time.Hour))
		c.push(0, "app", "v1", newImage(4<<20))
		if s, err := n.prefetch.PinStatus(t.Context()); err != nil || s.Pins[0].Holds || s.Pins[0].Images != 1 {
			t.Errorf("after a push: %+v, %v", s, err)
		}

		c.pin(0, admin.Pin{Zone: "b", Repo: "tool"})
		c.push(0, "tool", "v1", newImage(2<<20))
		c.await("one time for both pins", func() error {
			s, err := n.prefetch.PinStatus(t.Context())
			if err != nil {
				return err
			}
			if a, b := s.Pins[0], s.Pins[1]; a.TimeToGo != b.TimeToGo || b.TimeToGo < time.Duration(a.MissingBytes+b.MissingBytes)*time.Second/(64<<10) {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
	})
}

// TestPinStatusMends: a node that has not noticed the loss of a pinned blob hears of it. While
// it is down, the status says what that means for the pins.
func TestPinStatusMends(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone, cfg.Replicas = "a", 1 })
		shop := c.add(func(cfg *Config) { cfg.Zone, cfg.Weight = "b", 0 })
		c.awaitUp()
		img := newImage(40 << 10)
		c.push(0, "app", "v1", img)
		c.pin(0, admin.Pin{Zone: "b", Repo: "app"})
		c.await("the layer fetched, and deleted", func() error {
			if h := shop.blobs.Health(); h.Unkept > 0 || (h.Repaired == 0 && h.HeldBlobs == 0) {
				return fmt.Errorf("%+v", h)
			}
			if gone, err := shop.disk.Remove(img.layer(), time.Now().Add(time.Hour)); !gone {
				return fmt.Errorf("not deleted: %w", err)
			}
			return nil
		})
		c.await("the pin complete again", func() error {
			if s := c.pinStatus(0); !s.Holds {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
		shop.Stop()
		c.await("the note", func() error {
			if notes := c.nodes[0].Status(t.Context()).Notes; !slices.Contains(notes, "pins may be incomplete without n1; see flotilla pin status") {
				return fmt.Errorf("%q", notes)
			}
			return nil
		})
	})
}
