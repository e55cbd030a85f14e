package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestStatusAfterLossOfZone follows an image that only zone b has, from its push until its tag is
// moved back. With one copy per blob, no repair can end the exposure.
func TestStatusAfterLossOfZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone, cfg.Replicas = "a", 1 })
		c.add(func(cfg *Config) { cfg.Zone, cfg.NoVote = "b", true })
		c.awaitUp()
		imageAt := func(owner int) image {
			for {
				img, isThere := newImage(1000), true
				for d := range img.blobs {
					isThere = isThere && c.owners(0, d)[0] == owner
				}
				if isThere {
					return img
				}
			}
		}
		good, bad := imageAt(0), imageAt(1)
		c.push(0, "app", "latest", good)
		c.push(1, "app", "latest", bad)
		var s admin.Status
		awaitCounted := func(what string, check func() bool) {
			t.Helper()
			c.await(what, func() error {
				s = c.nodes[0].Status(t.Context())
				if s.Copies.Unknown != "" || !check() {
					return fmt.Errorf("%+v", s.Copies)
				}
				return nil
			})
		}
		c.await("pushes to go on without the zone that has no votes", func() error {
			metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body)
			zones := c.nodes[0].Status(t.Context()).ZoneStatus
			isClaimed := zones[0].PushesSurvive || zones[1].PushesSurvive ||
				!strings.Contains(metrics, `flotilla_zone_loss_survived{of_zone="b"} 0`)
			if isClaimed || zones[0].MayLosePushes || !zones[1].MayLosePushes {
				return fmt.Errorf("%+v, or the metrics disagree", zones)
			}
			return nil
		})
		for _, when := range []string{"after the push", "after a restart"} {
			awaitCounted(when, func() bool { return s.Members[1].State == "up" && s.Copies.Unavailable == 0 }) // the first count that is known must be right
			if b := s.ZoneStatus[1]; *b.OnlyHere != 2 || b.OnlyHereSince.IsZero() || b.LogLag == nil || *s.Members[1].SoleCopies != 2 {
				t.Fatalf("%s: %d blobs only in %+v", when, *b.OnlyHere, b)
			}
			c.nodes[1].crash()
			if when == "after the push" {
				c.restart(1)
			}
		}

		awaitCounted("the zone to be seen down", func() bool { return s.Members[1].State == "down" && s.Copies.Unavailable == 2 })
		if s.Health == "ok" || !s.IsMeshProblem || *s.Members[1].SoleCopies != 2 {
			t.Errorf("down: health %q, %+v", s.Health, s.Members[1])
		}
		c.operate(0, http.StatusAccepted, http.MethodDelete, "members/n1")
		awaitCounted("the loss to be counted", func() bool { return s.Copies.Lost == 2 })
		if !strings.Contains(s.Health, "flotilla broken") {
			t.Errorf("removed: health %q", s.Health)
		}
		if metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body); !strings.Contains(metrics, "\nflotilla_blobs_lost 2\n") {
			t.Error("the metrics do not have the lost blobs")
		}
		c.heal("the loss to be recorded", []int{0}, func() error {
			if a, err := c.try(0, http.MethodGet, "/v2/app/blobs/"+bad.layer().String(), nil); err != nil || a.status != http.StatusNotFound {
				return fmt.Errorf("status %d: %w", a.status, err)
			}
			if w := c.where(0, "app", "latest"); w.Parts[1].State != admin.PartAbsent || w.Parts[2].State != admin.PartAbsent {
				return fmt.Errorf("parts %+v", w.Parts)
			}
			return nil
		})
		if z := c.where(0, "app", "latest").Zones[0]; z.Blobs == z.Of {
			t.Errorf("an image without layers is complete: %+v", z)
		}

		var list admin.BrokenList
		if err := json.Unmarshal(c.operate(0, http.StatusOK, http.MethodGet, "broken?repo=app").body, &list); err != nil || len(list.Images) != 1 || list.Images[0].LastComplete != good.digest {
			t.Fatalf("%+v: %v", list, err)
		}
		move, _ := json.Marshal(admin.Rollback{Repository: "app", Tag: "latest", From: bad.digest, To: good.digest})
		c.operate(0, http.StatusOK, http.MethodPost, "broken/rollback", move...)
		c.pull(0, "app", "latest", good)
		c.operate(0, http.StatusConflict, http.MethodPost, "broken/rollback", move...)

		c.push(0, "app", "again", bad)
		awaitCounted("the push to end the loss", func() bool { return s.Health == "ok" })
	})
}

// TestShopsCloseAtNight: small sites that are all cut off at once do not keep the
// head office from pushing.
func TestShopsCloseAtNight(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const office = 4
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone = "hq" })
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=node")
		for i := 1; i < 2*office; i++ {
			c.add(func(cfg *Config) {
				cfg.Zone = "hq"
				if i%2 == 1 {
					cfg.Zone = fmt.Sprint("shop-", i)
				}
			})
		}
		var open []int
		c.await("votes at the office", func() error {
			open = nil
			for i, n := range c.nodes {
				s := n.catalog.Status()
				if n.cfg.Zone == "hq" {
					open = append(open, i)
				}
				for _, v := range append(s.Voters, s.Leader) {
					for _, o := range c.nodes {
						if (o.id() == v && o.cfg.Zone != "hq") || v == "" || len(s.Voters) != 3 {
							return fmt.Errorf("%s: voters %v, leader %q", n.cfg.Name, s.Voters, s.Leader)
						}
					}
				}
			}
			return nil
		})
		if v := c.nodes[1].Status(t.Context()).Votes; !slices.Equal(v.NeededZones, []string{"hq"}) {
			t.Errorf("the status says of votes: %+v", v)
		}
		for _, n := range c.nodes {
			if n.cfg.Zone != "hq" {
				n.crash()
			}
		}
		for _, i := range open {
			c.push(i, "app", fmt.Sprint("v", i), newImage(1000))
		}
	})
}

// TestHealthWhilePushesAreRefused: the leader of a mesh of two cannot confirm a push alone.
func TestHealthWhilePushesAreRefused(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.nodes[1].Stop()
		c.await("the health to name the refusal", func() error {
			if s := c.nodes[0].Status(t.Context()); !strings.HasSuffix(s.Health, "so the mesh is read-only") || !s.IsMeshProblem {
				return fmt.Errorf("health %q, votes %q", s.Health, s.Votes.Summary)
			}
			return nil
		})
	})
}

func TestStatusNamesWhyBlobsAreUnreadable(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1)
		pull, _ := breakBlobFiles(func(path string) error { // permissions would not stop a test that runs as root
			_ = os.Remove(path) // if it stays, the link fails
			return os.Symlink(path, path)
		})(c)
		if pull(0) == nil {
			t.Fatal("the image can still be pulled")
		}
		c.await("the cause in the warning of lost blobs", func() error {
			w, _ := findWarning(c.nodes[0].Status(t.Context()), "blobs-lost")
			if !strings.Contains(w.Message, "unreadable or lost") || !strings.Contains(w.Message, syscall.ELOOP.Error()) {
				return fmt.Errorf("the warning is %q", w.Message)
			}
			return nil
		})
	})
}
