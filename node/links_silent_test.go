package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// awaitMTUWarning waits until the status at node i names a broken link, with the MTU as a possible cause.
func (c *cluster) awaitMTUWarning(i int) {
	c.t.Helper()
	c.await("a warning of the MTU", func() error {
		if len(c.nodes[i].links.View().BrokenLinks()) == 0 { // asking for the status would use the links
			return errors.New("no link is broken")
		}
		s := c.nodes[i].Status(c.t.Context())
		if s.Health == "ok" || !slices.ContainsFunc(s.Notes, func(note string) bool { return strings.Contains(note, "MTU") }) {
			return fmt.Errorf("health %q, notes %q", s.Health, s.Notes)
		}
		return nil
	})
}

func TestNodeLosesLargePackets(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isLeader, isIdle bool
		maxPacketSize    int
	}{
		"leader":           {true, false, 1380},
		"follower":         {false, false, 1280},
		"idle, with PPPoE": {true, true, 1492},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
				c := newCluster(t, 3, withProductionTiming)
				c.exchangeImages("before", 0, 1, 2)
				victim := c.leader(0, 1, 2)
				if !row.isLeader {
					victim = c.others(victim)[0]
				}
				rest := c.others(victim)
				c.changeLinksOf(victim, func(a, b string) { simnet.Of(t).LimitPacketSize(a, b, row.maxPacketSize) })
				began := time.Now()
				var pushing sync.WaitGroup
				defer pushing.Wait()
				if row.isIdle {
					time.Sleep(100 * time.Second)
				} else {
					pushing.Go(func() { _ = c.tryPush(rest[0], "during", "v", newImage(40<<10)) })
				}
				c.awaitMTUWarning(rest[0])
				t.Logf("warned after %v", time.Since(began))
				c.await("the node refuses writes, and the status promises no further loss", func() error {
					votes := c.nodes[rest[0]].Status(t.Context()).Votes
					if c.nodes[victim].Writable(t.Context()) == nil || votes.Survives.AnyNodes > 0 {
						return errors.New(votes.Summary)
					}
					return nil
				})
				c.leader(rest...)
				c.exchangeImages("without", rest...)
				t.Logf("bypassed after %v", time.Since(began))
				for range 8 {
					time.Sleep(5 * time.Second)
					if c.nodes[victim].Writable(t.Context()) == nil || len(c.nodes[rest[0]].links.View().BrokenLinks()) == 0 {
						t.Fatal("the link counts as working again")
					}
				}
				c.changeLinksOf(victim, simnet.Of(t).Heal)
				c.awaitBrokenLinks()
				c.exchangeImages("after", 0, 1, 2)
			})
		})
	}
}

func TestLinkThatLosesLargePacketsIsRelayed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming)
		old := c.leader(0, 1, 2)
		far, bridge := c.others(old)[0], c.others(old)[1]
		simnet.Of(t).LimitPacketSize(c.cfgs[old].Name, c.cfgs[far].Name, 1380)
		c.exchangeImages("during", old, bridge)
		c.awaitMTUWarning(bridge)
		c.leader(bridge)
		c.exchangeImages("relayed", 0, 1, 2)
		if c.nodes[bridge].links.Stats().RelayedBytes < 40<<10 {
			t.Error("no layer was relayed")
		}
	})
}

func TestMembersReplaceDroppedConnections(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming)
		var pushing sync.WaitGroup
		for i := range 24 { // fills the pools of idle connections
			pushing.Go(func() { _ = c.tryPush(i%3, "before", "v", newImage(1000)) })
		}
		pushing.Wait()
		c.changeLinksOf(c.leader(0, 1, 2), simnet.Of(t).DropConnections)
		began := time.Now()
		c.exchangeImages("after", 0, 1, 2)
		t.Logf("all nodes pushed and pulled after %v", time.Since(began))
		if time.Since(began) > 70*time.Second {
			t.Error("that is too late")
		}
	})
}
