package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// wantRefusedStart starts a node, which must fail with ErrConfig, the cause of exit code 2.
func (c *cluster) wantRefusedStart(cfg Config, reason string) {
	c.t.Helper()
	n, err := Start(c.t.Context(), cfg)
	if err == nil {
		n.Stop()
	}
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), reason) {
		c.t.Fatalf("the start in %s ends with %v, want %q", cfg.Data, err, reason)
	}
}

func (c *cluster) recoverAlone(cfg Config) {
	c.t.Helper()
	if _, err := Recover(Recovery{Data: cfg.Data, Voters: []string{cfg.Name}, Yes: true}); err != nil {
		c.t.Fatal(err)
	}
}

func TestCloneDoesNotStart(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, size)
				for i, original := range c.nodes {
					clone := c.cloneMachine(i)
					clone.Managed = i == 1
					reason := "already runs at " + original.peerAddr
					c.wantRefusedStart(clone, reason)
					c.recoverAlone(clone)
					c.wantRefusedStart(clone, reason)
					if err := os.Remove(filepath.Join(clone.Data, "last-run.json")); err != nil { // earlier releases have none
						t.Fatal(err)
					}
					c.wantRefusedStart(clone, reason)
				}
				c.wantUnharmed(c.others()...)
			})
		})
	}
}

// A clone that starts while its original is silent has moved the node. Whichever machine starts second is refused.
func TestCloneOfStoppedNodeIsAMove(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.keepPorts()
		clone := c.cloneMachine(2)
		simnet.Of(t).Hold("clone2", "n2")
		c.nodes[2].Stop()
		c.nodes[2] = c.start(clone)
		c.wantUnharmed(0, 1, 2)
		simnet.Of(t).Heal("clone2", "n2")
		c.wantRefusedStart(c.cfgs[2], "already runs at "+c.nodes[2].peerAddr)
		c.nodes[2].Stop()
		c.restart(2)
		c.wantUnharmed(0, 1, 2)
		c.wantRefusedStart(clone, "already runs at "+c.nodes[2].peerAddr)
	})
}

func TestCloneExitsOnceItHasANetwork(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		drill := newCluster(t, 0)
		heal := c.isolate("clone2")
		drill.startMachine(c.cloneMachine(2))
		<-time.After(10 * time.Second)
		heal()
		if err := drill.ended("the clone", drill.ending(0)); !errors.Is(err, ErrConfig) {
			t.Fatal(err)
		}
		c.wantUnharmed(0, 1, 2)
		c.wantRefusedStart(drill.cfgs[0], "already runs")
	})
}

func TestRecoveredCloneOfStoppedNodeDoesNotStart(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		clone := c.cloneMachine(2)
		c.recoverAlone(clone)
		c.nodes[2].Stop()
		c.wantRefusedStart(clone, "still has a leader")
		c.wantUnharmed(0, 1)
		c.stopAll()
		c.nodes[2] = c.start(clone)
		c.awaitWritable(2)
	})
}

func TestRecoveredCloneFencesNoMajority(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.keepPorts()
		drill := newCluster(t, 0)
		cfg := c.cloneMachine(2)
		c.recoverAlone(cfg)
		heal := c.isolate("clone2")
		clone := drill.startMachine(cfg)
		drill.awaitWritable(0)
		heal()
		for _, n := range c.nodes { // gossip leads to these handshakes only by chance
			n.probeMemberAddress(t.Context(), clone.selfMember())
		}
		c.wantUnharmed(0, 1, 2)
		c.awaitWarningCode(0, health.MemberDuplicate, "n2")
		c.nodes[2].Stop()
		c.wantUnharmed(0, 1)
		drill.stopAll()
		c.restart(2)
		c.wantUnharmed(0, 1, 2)
	})
}

// After a drill with all machines, one clone has a later term and other entries. It then takes the place of its original,
// and may win elections.
func TestDivergedCloneReplacesNoMetadata(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.keepPorts()
		drill := newCluster(t, 0)
		heal := c.isolate("clone0", "clone1", "clone2")
		for i, cfg := range []Config{c.cloneMachine(0), c.cloneMachine(1), c.cloneMachine(2)} {
			if i > 0 {
				cfg.Join = []string{drill.nodes[0].GossipAddr()}
			}
			drill.startMachine(cfg)
		}
		drill.keepPorts()
		for range 3 {
			drill.awaitWritable(0, 1, 2)
			leader := drill.leader(0, 1, 2)
			drill.nodes[leader].Stop()
			drill.restart(leader)
		}
		drill.push(2, "app", "drill", newImage(100))
		drill.stopAll()
		img := newImage(100)
		c.push(0, "app", "v1", img)
		c.nodes[2].Stop()
		heal()
		drill.cfgs[2].Join = c.cfgs[2].Join
		drill.nodes[2] = drill.start(drill.cfgs[2])
		if err := drill.ended("the clone", drill.ending(2)); err == nil || !strings.Contains(err.Error(), "older copies") {
			t.Fatal(err)
		}
		for i := range 2 {
			if err := c.reopenIfDue(i); err != nil {
				t.Fatalf("node %d ends: %v", i, err)
			}
			c.awaitWritable(i)
			c.pull(i, "app", "v1", img)
		}
	})
}
