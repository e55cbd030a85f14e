package node

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// The tests of a failover follow docs/guides/operate/failover.md.

// newTwoZones returns a mesh with node 0, the only voter, in zone a, and the other nodes in zone b.
func newTwoZones(t *testing.T, nodes int) *cluster {
	c := newCluster(t, 1, func(cfg *Config) { cfg.Zone = "a" })
	for range nodes - 1 {
		c.add(func(cfg *Config) { cfg.Zone, cfg.NoVote = "b", true })
	}
	c.awaitVoters(1)
	c.awaitUp()
	for i := range c.cfgs {
		c.cfgs[i].NoVote = false // from the next start on
	}
	return c
}

// returnAsNew empties the data directory of the stopped node i, except for the secret and the blobs, and
// joins it to the node through.
func (c *cluster) returnAsNew(i, through int) {
	c.t.Helper()
	entries, err := os.ReadDir(c.cfgs[i].Data)
	for _, e := range entries {
		if e.Name() != "mesh.secret" && e.Name() != "blobs" {
			err = errors.Join(err, os.RemoveAll(filepath.Join(c.cfgs[i].Data, e.Name())))
		}
	}
	if err != nil {
		c.t.Fatal(err)
	}
	c.cfgs[i].Join = []string{c.nodes[through].GossipAddr()}
	c.restart(i)
}

// The old side stays fenced without its link, and its blobs restore a lost image.
func TestFenceAndReturnWithBlobs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const a, b = 0, 1
		c := newTwoZones(t, 2)
		img := newImage(1000)
		c.push(a, "app", "v1", img)
		c.pull(b, "app", "v1", img)
		c.nodes[a].crash()
		c.nodes[b].Stop()
		if err := os.RemoveAll(filepath.Join(c.cfgs[b].Data, "blobs")); err != nil { // as if the copies had not crossed the link
			t.Fatal(err)
		}
		c.mustRecover(b, "n1")
		c.restart(b)
		isLost := func() bool {
			_, err := c.nodes[b].catalog.Blob(t.Context(), "app", img.layer())
			return errors.Is(err, oci.ErrBlobUnknown)
		}
		c.heal("the layer to be marked as lost", []int{b}, func() error {
			if !isLost() {
				return errors.New("it is not")
			}
			return nil
		})

		c.cfgs[a].Join = []string{c.nodes[b].GossipAddr()}
		c.mustEnd(c.cfgs[a], "lacks no changes of this node")
		c.nodes[b].Stop()
		if n, err := Start(t.Context(), c.cfgs[a]); err == nil {
			n.Stop()
			t.Fatal("the old side starts while it cannot reach the recovered mesh")
		}
		if _, err := Recover(Recovery{Data: c.cfgs[a].Data, Voters: []string{"n0"}, Yes: true}); err == nil {
			t.Fatal("the old side was recovered into a second mesh")
		}

		// An operator who deletes the fence gets the old side back.
		if err := os.Remove(filepath.Join(c.cfgs[a].Data, datadir.FenceFile)); err != nil {
			t.Fatal(err)
		}
		c.restart(a)
		c.awaitWritable(a)
		c.nodes[a].Stop()

		c.restart(b)
		c.returnAsNew(a, b)
		c.await("the lost image, without a command", func() error {
			if isLost() || !c.nodes[b].disk.Has(img.layer()) {
				return errors.New("its layer is still lost")
			}
			return c.tryPull(b, "app", "v1", img)
		})
	})
}

// With survive zone and two zones, a failover loses no confirmed push, even if the operator names the
// wrong survivor first.
func TestFailoverAndFailback(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const a, behind, ahead = 0, 1, 2
		c := newTwoZones(t, 3)
		c.operate(a, http.StatusAccepted, http.MethodPut, "settings/survive?value=zone")
		before, last := newImage(1000), newImage(1001)
		c.push(a, "app", "before", before)
		c.pull(behind, "app", "before", before)
		c.nodes[behind].Stop()
		c.push(a, "app", "last", last)
		c.nodes[a].crash()

		c.nodes[ahead].Stop()
		c.mustRecover(behind, "n1", "n2")
		aside := c.mustRecover(ahead, "n1", "n2").Aside
		c.restart(behind)
		c.cfgs[ahead].Join = []string{c.nodes[behind].GossipAddr()}
		c.mustEnd(c.cfgs[ahead], "repeat flotilla recover with n2 first")

		c.nodes[behind].Stop()
		dir := filepath.Join(c.cfgs[ahead].Data, datadir.CatalogDir)
		if err := errors.Join(os.RemoveAll(dir), os.Rename(aside, dir)); err != nil {
			t.Fatal(err)
		}
		c.mustRecover(ahead, "n2", "n1")
		c.mustRecover(behind, "n2", "n1")
		c.restart(ahead)
		c.cfgs[behind].Join = []string{c.nodes[ahead].GossipAddr()}
		c.restart(behind)
		c.awaitWritable(behind, ahead)
		c.await("both survivors to be up", func() error {
			if len(c.nodes[behind].members.Alive()) != 2 {
				return errors.New("one is down")
			}
			return nil
		})
		c.pull(behind, "app", "before", before)
		c.pull(behind, "app", "last", last)
		after := newImage(1002)
		c.push(behind, "app", "after", after)

		c.returnAsNew(a, ahead)
		c.operate(ahead, http.StatusAccepted, http.MethodPut, "settings/main-zone?value=a")
		c.await("zone a to lead again", func() error {
			if s := c.nodes[a].catalog.Status(); s.State != "leader" {
				return fmt.Errorf("it is %s", s.State)
			}
			return nil
		})
		c.pull(a, "app", "after", after)
		c.push(a, "app", "back", newImage(1003))
	})
}

func TestRecoveryKeptChanges(t *testing.T) {
	t.Parallel()
	old := datadir.LogPosition{Epoch: 1, Term: 5, Index: 100}
	recovered := old.Epoch.Next()
	for _, tc := range []struct {
		name       string
		own        datadir.LogPosition
		mustKeep   bool
		recoveries []datadir.LogPosition
		want       string
	}{
		{"the same log", old, true, []datadir.LogPosition{old}, "joins"},
		{"a longer log of an earlier term", datadir.LogPosition{Epoch: 1, Term: 4, Index: 200}, true, []datadir.LogPosition{old}, "joins"},
		{"a newer change", datadir.LogPosition{Epoch: 1, Term: 5, Index: 101}, true, []datadir.LogPosition{old}, "stops"},
		{"a change of a later term", datadir.LogPosition{Epoch: 1, Term: 6, Index: 90}, true, []datadir.LogPosition{old}, "stops"},
		{"a newer change, and the recovery was repeated", datadir.LogPosition{Epoch: 1, Term: 5, Index: 101}, true, []datadir.LogPosition{old, {Epoch: recovered, Term: 5, Index: 101}}, "stops"},
		{"a newer change whose loss is accepted", datadir.LogPosition{Epoch: 1, Term: 5, Index: 101}, false, []datadir.LogPosition{old}, "joins"},
		{"a member that was not first", old, true, nil, "waits"},
		{"an older version", old, false, nil, "joins"},
		{"a recovery that was given up", datadir.LogPosition{Epoch: old.Epoch.Next(), Term: 6, Index: 200}, true, []datadir.LogPosition{old}, "joins"},
	} {
		n := &Node{log: testLog(t), dataDir: &datadir.Dir{Root: t.TempDir()}}
		_, err := n.findRecoveryLoss(datadir.State{LastChange: tc.own, MustKeepChanges: tc.mustKeep}, helloResponse{Epoch: recovered, Recoveries: tc.recoveries})
		outcomes := []bool{err == nil, errors.As(err, new(permanentError)), true}
		if got := []string{"joins", "stops", "waits"}[slices.Index(outcomes, true)]; got != tc.want {
			t.Errorf("%s: the node %s (%v), want that it %s", tc.name, got, err, tc.want)
		}
	}
}

// replaceCentre removes the leader, node old, from the mesh after adding a new machine at a new
// address. It returns the index of that machine, which then leads.
func (c *cluster) replaceCentre(old int) int {
	c.t.Helper()
	c.add(func(cfg *Config) { cfg.Zone, cfg.Join = "centre", []string{c.nodes[old].GossipAddr()} })
	next, end := len(c.nodes)-1, c.ending(old)
	c.operate(next, http.StatusAccepted, http.MethodPut, "members/"+c.cfgs[old].Name+"/drain")
	if err := c.ended("the end of the drain", end); err != nil {
		c.t.Fatal(err)
	}
	c.leader(next)
	return next
}

// A site was offline while the centre's machine was replaced.
func TestSiteReturnsToNewLeader(t *testing.T) {
	t.Parallel()
	const centre, site = 0, 1
	asSite := func(cfg *Config) { cfg.Zone, cfg.Weight, cfg.NoVote = "site", 0, true }
	for _, way := range []string{"a known member", "its join address", "the leader's invitation"} {
		t.Run("through "+way, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1, func(cfg *Config) { cfg.Zone, cfg.Replicas = "centre", 1 })
				c.add(asSite)
				if way == "a known member" {
					c.add(asSite)
				}
				c.await("the site to know all members", func() error {
					members := c.nodes[centre].catalog.Members()
					if len(c.nodes[site].catalog.Members()) != len(members) || slices.ContainsFunc(members, func(m metadata.Member) bool { return m.Zone == "site" && !m.NoVote }) {
						return errors.New("not yet")
					}
					return nil
				})
				c.nodes[site].Stop()
				c.await("the site to be down", func() error {
					if slices.Contains(c.nodes[centre].members.Alive(), c.nodes[site].id()) {
						return errors.New("it is up")
					}
					return nil
				})
				leader := c.replaceCentre(centre)
				img := newImage(1000)
				c.push(leader, "app", "new", img)

				switch way {
				case "its join address":
					c.cfgs[site].Join = []string{c.nodes[leader].GossipAddr()}
				case "the leader's invitation":
					c.cfgs[site].PeerListen = c.nodes[site].peerAddr
				}
				c.restart(site)
				c.pull(site, "app", "new", img) // being ready means having caught up
				c.push(site, "app", "from-site", img)
				c.await("status", func() error {
					if s := c.nodes[site].Status(t.Context()); !isHealthyButForPastLoss(s) || s.Leader != c.nodes[leader].id() {
						return fmt.Errorf("health %q, leader %q", s.Health, s.Leader)
					}
					return nil
				})
			})
		})
	}
}
