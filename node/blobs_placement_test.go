package node

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// awaitHealed waits, without starting a pass, until each layer is on so many of nodes in two failure domains, and the
// status agrees.
func (c *cluster) awaitHealed(images map[string]image, copies int, nodes ...int) {
	c.t.Helper()
	c.await("all copies", func() error {
		for repo, img := range images {
			holders := c.holders(img.layer(), nodes)
			domains := map[string]bool{}
			for _, i := range holders {
				domains[cmp.Or(c.cfgs[i].FailureDomain, c.cfgs[i].Name)] = true
			}
			if len(holders) < copies || len(domains) < 2 {
				return fmt.Errorf("%s is on %v", repo, holders)
			}
		}
		if found := c.nodes[nodes[0]].Status(c.t.Context()).Copies; found.Short+found.OneDomain > 0 || found.Unknown != "" {
			return fmt.Errorf("%+v", found)
		}
		return nil
	})
}

func (c *cluster) drainAndWait(i int) {
	c.t.Helper()
	end := c.ending(i)
	c.operate(0, http.StatusAccepted, http.MethodPut, "members/"+c.cfgs[i].Name+"/drain")
	if err := c.ended("the end of the drained node", end); err != nil {
		c.t.Fatal(err)
	}
}

func onServer(name string) func(*Config) {
	return func(cfg *Config) {
		cfg.Replicas = 2
		cfg.Weight = 1
		cfg.FailureDomain = name
	}
}

// withLittleRoom leaves room for small blobs, and for one layer of unevenLayerSize.
func withLittleRoom(cfg *Config) { cfg.Capacity = "1MiB" }

const unevenLayerSize = 400 << 10

func TestReplacedServerLeavesNoBlobInOneDomain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, onServer("kept"))
		c.add(onServer("old"))
		c.awaitUp()
		images := c.pushMany(16, 100, 0)
		c.add(onServer("new"))
		c.drainAndWait(3)
		c.awaitHealed(images, 2, 0, 1, 2, 4)
		c.awaitMembers(0, 4)
		c.nodes[4].crash()
		time.Sleep(shortNoteDelay)
		c.noted(0, "all copies in one failure domain", true)
	})
}

func TestNextRankStandsInForFullOwners(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 4, onServer(""))
		c.add(onServer(""), withLittleRoom)
		c.awaitUp()
		images := c.pushMany(14, unevenLayerSize, 0)
		c.awaitHealed(images, 2, 0, 1, 2, 3, 4)
		c.await("no copy to count as missing", func() error {
			for repo, img := range images {
				for _, p := range c.where(0, repo, img.digest.String()).Parts {
					if len(p.Lacking) > 0 {
						return fmt.Errorf("%s: %+v", repo, p)
					}
				}
			}
			return nil
		})
		c.nodes[3].crash()
		c.noted(0, "members is down", true)
		c.awaitHealedAfterRemoval(3, images)
		c.drainAndWait(2)
		c.awaitHealed(images, 2, 0, 1, 4)
		c.operate(0, http.StatusAccepted, http.MethodPut, "members/n1/drain")
		c.noted(0, "; no room on n4", true)
	})
}

func (c *cluster) awaitHealedAfterRemoval(i int, images map[string]image) {
	c.t.Helper()
	c.await("the removal", func() error { return c.nodes[0].catalog.Remove(c.t.Context(), c.nodes[i].id()) })
	c.awaitHealed(images, 2, c.others(i)...)
}

func TestCopiesOfDeadLargeNodeAreReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		soon := func(cfg *Config) { cfg.OutAfter = time.Second }
		c := newCluster(t, 3, onServer(""), soon)
		c.add(onServer(""), soon, func(cfg *Config) { cfg.Weight = 4 })
		c.awaitUp()
		images := c.pushMany(8, 100, 3)
		c.nodes[3].crash()
		c.awaitHealed(images, 2, 0, 1, 2)
		c.noted(0, "flotilla remove", false)
		c.nodes[2].crash() // half of the members
		c.noted(0, "the blobs on n2 are not being re-replicated", true)
		c.awaitHealedAfterRemoval(2, nil)
	})
}

func TestFailingDiskIsBypassedAndNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		images := c.pushMany(4, 1000, 0)
		c.awaitHealed(images, 3, 0, 1, 2)
		for repo, img := range images {
			file := c.blobFile(1, img.layer())
			if err := cmp.Or(os.Remove(file), os.Symlink(file, file)); err != nil { // not even root can open a loop
				t.Fatal(err)
			}
			c.pull(1, repo, "v1", img)
		}
		c.awaitHealed(images, 3, 0, 1, 2)
		c.noted(0, "n1: 4 stored blobs were found damaged", true)
	})
}

// TestSurvivalGoalInTwoZones follows an operator through the settings of a mesh with two nodes on one
// machine in zone a, and one node in zone b, until zone b is lost.
func TestSurvivalGoalInTwoZones(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.Zone, cfg.FailureDomain = "a", "host1" })
		c.noted(0, "all nodes that store blobs share the failure domain a/host1", true)
		c.operate(0, http.StatusForbidden, http.MethodPut, "settings/survive?value=zone")
		c.add(func(cfg *Config) { cfg.Zone = "b" })
		c.awaitVoters(3)
		c.awaitUp()
		c.noted(2, "the voters n0, n1 share the failure domain a/host1, so the mesh becomes read-only", true)
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=zone")
		c.operate(0, http.StatusForbidden, http.MethodPut, "settings/main-zone?value=c")
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/main-zone?value=a")
		c.await("the leader in zone a", func() error {
			if s := c.nodes[0].Status(t.Context()); s.VotesMoving || s.Leader == "" || s.Leader == c.nodes[2].id() {
				return fmt.Errorf("leader %q, moving %t", s.Leader, s.VotesMoving)
			}
			return nil
		})
		img := newImage(1 << 10)
		c.push(0, "app", "v1", img)
		_, path, mirrored := c.outsidePrivate(0)

		c.nodes[2].Stop()
		c.noted(0, "is not met: only one zone is up", true)
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/readyz?write", nil)
		if refusal := c.do(0, http.StatusServiceUnavailable, http.MethodDelete, "/v2/app/manifests/v1", nil); !strings.Contains(string(refusal.body), "settings set survive node") {
			t.Errorf("the refusal has no advice: %s", refusal.body)
		}
		if metrics := c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil); !strings.Contains(string(metrics.body), "flotilla_survival_goal_met 0") {
			t.Error("the metrics do not show that the goal is not met")
		}
		c.await("a pull through the mirror", func() error { return c.pullManifest(0, path, mirrored) })

		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=node")
		c.await("a push in one zone", func() error { return c.tryPush(0, "app", "v2", newImage(1<<10)) })
		c.pull(1, "app", "v1", img)
	})
}
