package node

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
		c.noted(0, "members down", true)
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
		c.noted(0, "the copies on n2 are not replaced", true)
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
