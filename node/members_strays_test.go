package node

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// configureMachine returns the configuration of a further machine, with the mesh's secret and an IP address of its own.
func (c *cluster) configureMachine(host, name string, seeds ...string) Config {
	cfg := c.config(1)
	cfg.Name = name
	cfg.Data = filepath.Join(c.dir, host)
	cfg.Join = seeds
	cfg.Listen = pickLoopbackHost() + ":0"
	cfg.PeerListen = cfg.Listen
	cfg.GossipListen = cfg.Listen
	cfg.Network = network.New(simnet.Of(c.t).Host(host))
	cfg.Log = testLog(c.t).With("node", host)
	return cfg
}

// cloneMachine copies the running node i to the machine cloneI.
func (c *cluster) cloneMachine(i int) Config {
	<-time.After(7 * time.Second) // the database is synced
	cfg := c.configureMachine(fmt.Sprint("clone", i), c.cfgs[i].Name, c.cfgs[i].Join...)
	snapshots := filepath.Join(cfg.Data, "raft", "snapshots") // a diskImage has no empty directories
	if err := errors.Join(c.copyData(i).write(cfg.Data), os.MkdirAll(snapshots, 0o700)); err != nil {
		c.t.Fatal(err)
	}
	return cfg
}

// startMachine starts a node as part of c, and does not wait for it.
func (c *cluster) startMachine(cfg Config) *Node {
	n := c.start(cfg)
	c.nodes = append(c.nodes, n)
	c.cfgs = append(c.cfgs, cfg)
	return n
}

// isolate makes the hosts silent to the nodes of c.
func (c *cluster) isolate(hosts ...string) (heal func()) {
	forEachLink := func(change func(a, b string)) {
		for _, host := range hosts {
			for _, cfg := range c.cfgs {
				change(host, cfg.Name)
			}
		}
	}
	forEachLink(simnet.Of(c.t).Hold)
	return func() { forEachLink(simnet.Of(c.t).Heal) }
}

// wantUnharmed gives another machine time to do harm. The nodes must then run on their own metadata, and accept pushes.
func (c *cluster) wantUnharmed(nodes ...int) {
	c.t.Helper()
	<-time.After(15 * time.Second)
	img := newImage(100)
	for _, i := range nodes {
		select {
		case err := <-c.nodes[i].fatal:
			c.t.Fatalf("node %d ends: %v", i, err)
		default:
		}
		if repairs, losses := c.nodes[i].catalog.Repairs(); len(repairs)+len(losses) > 0 {
			c.t.Fatalf("node %d reports %q and %q", i, repairs, losses)
		}
		c.push(i, "app", "unharmed", img)
	}
}

// newMeshWithStaging returns two running meshes that descend from one lone founder, and have not met. The founder's clone is
// node 0 of staging, and the others are called x1, x2 and so on.
func newMeshWithStaging(t *testing.T, size, stagingSize int) (c, staging *cluster) {
	c = newCluster(t, 1)
	staging = newCluster(t, 0)
	staging.dir = c.dir // operate finds the secret there
	clone := c.cloneMachine(0)
	heal := c.isolate("clone0")
	c.await("the clone", staging.startMachine(clone).Ready)
	heal()
	for i := 1; i < stagingSize; i++ {
		name := fmt.Sprint("x", i)
		c.await(name, staging.startMachine(c.configureMachine(name, name, staging.nodes[0].GossipAddr())).Ready)
	}
	for len(c.nodes) < size {
		c.add()
	}
	c.awaitVoters(size - 1 + size%2)
	staging.awaitVoters(stagingSize - 1 + stagingSize%2)
	c.keepPorts()
	staging.keepPorts()
	return c, staging
}

// strayInto restarts node 1 of c with --join and the address of a member of other.
func (c *cluster) strayInto(other *cluster) {
	c.nodes[1].Stop()
	c.cfgs[1].Join = []string{other.nodes[0].GossipAddr()}
	c.nodes[1] = c.start(c.cfgs[1])
}

func TestStrayStopsNoMajority(t *testing.T) {
	t.Parallel()
	stopClone := func(staging *cluster) { staging.nodes[0].Stop() }
	removeClone := func(staging *cluster) {
		stopClone(staging)
		staging.await("the removal", func() error { return staging.nodes[1].Remove(staging.t.Context(), "n0") })
	}
	for name, row := range map[string]struct {
		size, stagingSize int
		prepare           func(staging *cluster)
	}{
		"it has no leader":                 {3, 2, stopClone},
		"it meets a mesh of two":           {2, 2, stopClone},
		"it follows a lone clone":          {3, 2, func(*cluster) {}},
		"it has a quorum":                  {3, 3, stopClone},
		"its mesh has removed the founder": {3, 3, removeClone},
		"it leads alone": {3, 2, func(staging *cluster) {
			staging.operate(0, http.StatusAccepted, http.MethodPut, "members/n0/drain")
			if err := staging.ended("the drain", staging.ending(0)); err != nil {
				staging.t.Fatal(err)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c, staging := newMeshWithStaging(t, row.size, row.stagingSize)
				row.prepare(staging)
				staging.strayInto(c)
				c.wantUnharmed(c.others()...)
				c.awaitWarningCode(1, health.StrayNode, "x1")
				if c.nodes[0].isRemoved(t.Context()) {
					t.Error("the founder believes that it was removed")
				}
				c.nodes[0].Stop()
				c.restart(0)
				c.wantUnharmed(c.others()...)
				staging.stopAll()
				c.noted(1, "x1", false)
			})
		})
	}
}

// All voters return to snapshots. A node that joined afterwards is switched on later.
func TestLateMemberStopsNoRevertedMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		<-time.After(7 * time.Second)
		old := []diskImage{c.copyData(0), c.copyData(1), c.copyData(2)}
		c.add()
		c.keepPorts()
		c.nodes[3].Stop()
		c.stopAll()
		for i, files := range old {
			c.revertData(i, files)
			c.nodes[i] = c.start(c.cfgs[i])
		}
		c.awaitWritable(0, 1, 2)
		c.nodes[3] = c.start(c.cfgs[3])
		c.wantUnharmed(0, 1, 2)
		c.awaitWarningCode(0, health.StrayNode, "n3")
	})
}

// Two voters of three return to a time before they lost their votes, and elect a second leader.
func TestRevertedQuorumYieldsToLaterOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		<-time.After(7 * time.Second)
		old := []diskImage{c.copyData(0), c.copyData(1)}
		c.add()
		c.add()
		c.keepPorts()
		for i, files := range old {
			c.revertData(i, files)
			c.await("the removal", func() error { return c.nodes[2].Remove(t.Context(), c.cfgs[i].Name) })
			<-time.After(5 * time.Second) // another node gets the vote
		}
		later := &cluster{t: t, cfgs: c.cfgs[2:]}
		heal := later.isolate("n0", "n1")
		for i := range old {
			c.nodes[i] = c.start(c.cfgs[i])
		}
		c.awaitWritable(0, 1)
		leader := c.leader(0, 1)
		heal()
		c.awaitWarningCode(leader, health.MetadataOutdated)
		c.wantUnharmed(2, 3, 4)
	})
}

// A lone node cannot tell a stray from a member that it has forgotten. Release 0.6.0 also marked the voters of larger meshes.
func TestIgnoredStrayEndsOutdatedMark(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c, staging := newMeshWithStaging(t, size, 2)
				img := newImage(100)
				c.push(0, "app", "v1", img)
				staging.stopAll()
				staging.strayInto(c)
				for _, n := range c.nodes[:size-1] {
					n.refuseClientsAsOutdated("x1")
				}
				for _, ignored := range []string{"another", "x1"} {
					c.awaitWarningCode(0, health.MetadataOutdated, "--ignore-stray x1")
					for i := range c.nodes {
						c.nodes[i].Stop()
						c.cfgs[i].IgnoreStrays = []string{ignored}
						c.nodes[i] = c.start(c.cfgs[i])
					}
				}
				c.wantUnharmed(c.others()...)
				c.pull(0, "app", "v1", img)
				c.awaitWarningCode(0, health.StrayNode, "x1")
			})
		})
	}
}
