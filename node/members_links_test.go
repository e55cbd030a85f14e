package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// pushEverySecond keeps the mesh written to through node i, so that links are measured.
func (c *cluster) pushEverySecond(i int) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	img := newImage(100)
	c.push(i, "load", "v", img)
	var pushing sync.WaitGroup
	pushing.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			pushing.Go(func() { _ = c.tryPush(i, "load", fmt.Sprint("v", n), img) })
			time.Sleep(time.Second)
		}
	})
	return func() {
		cancel()
		pushing.Wait()
	}
}

func TestMemberWithLossyLinkIsNamedAndDoesNotLead(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isLeader bool
		percent  int
	}{
		"leader, 20":   {true, 20},
		"leader, 35":   {true, 35},
		"follower, 20": {false, 20},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newCluster(t, 3, withProductionTiming)
				c.awaitVoters(3)
				victim := c.leader(0, 1, 2)
				if !row.isLeader {
					victim = c.others(victim)[0]
				}
				rest := c.others(victim)
				witness := c.nodes[rest[0]]
				defer c.pushEverySecond(rest[0])()
				c.changeLinksOf(victim, func(a, b string) { simnet.Of(t).LosePackets(a, b, row.percent) })
				began := time.Now()
				c.await("a warning of the link", func() error {
					w, _ := findWarning(witness.Status(t.Context()), "member-slow")
					if !strings.HasPrefix(w.Message, c.cfgs[victim].Name+" is much slower") || !strings.Contains(w.Message, "packet loss") {
						return fmt.Errorf("the warning is %q", w.Message)
					}
					return nil
				})
				named := time.Since(began)
				c.leader(rest...)
				t.Logf("named after %v, another leader after %v", named, time.Since(began))
				if slow := witness.listSlowMembers(); slices.Contains(slow, witness.id()) || slices.Contains(slow, c.nodes[rest[1]].id()) {
					t.Error("a healthy member counts as slow")
				}
				c.changeLinksOf(victim, simnet.Of(t).Heal)
				c.await("the end of the warning", func() error {
					if w, ok := findWarning(witness.Status(t.Context()), "member-slow"); ok {
						return fmt.Errorf("the warning is %q", w.Message)
					}
					return nil
				})
			})
		})
	}
}

func TestStoppedMemberIsNeitherSlowNorSilent(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming, func(cfg *Config) { cfg.Zone = "a" }) // gossip is slower in a named zone
		c.awaitVoters(3)
		defer c.pushEverySecond(0)()
		watch := func(period time.Duration) {
			for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(time.Second) {
				for _, w := range c.nodes[0].Status(t.Context()).Warnings {
					if w.Code == "member-slow" || w.Code == "member-silent" {
						t.Fatal(w.Message)
					}
				}
			}
		}
		for _, i := range c.others(0) {
			c.nodes[i].Stop()
			watch(3 * time.Second)
			c.restart(i)
			watch(5 * time.Second)
		}
		c.changeLinksOf(2, simnet.Of(t).Hold)
		watch(40 * time.Second)
		c.changeLinksOf(2, simnet.Of(t).Heal)
	})
}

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

func TestLeaderLosesItsLinks(t *testing.T) {
	t.Parallel()
	for name, breakLink := range map[string]func(n *simnet.Network, a, b string){
		"silently":    (*simnet.Network).Hold,
		"with resets": (*simnet.Network).Cut,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 3, withProductionTiming)
				old := c.leader(c.others()...)
				rest := c.others(old)
				before := newImage(20 << 10)
				c.push(old, "app", "stable", before)

				c.changeLinksOf(old, func(a, b string) { breakLink(simnet.Of(t), a, b) })
				if c.tryPush(old, "app", "alone", newImage(1000)) == nil {
					t.Error("a node without links confirmed a push")
				}
				c.pull(old, "app", "stable", before)
				c.pull(rest[0], "app", "stable", before)
				after := newImage(20 << 10)
				c.await("a push at the majority", func() error { return c.tryPush(rest[0], "app", "stable", after) })
				c.await("a warning at the majority", func() error {
					if s := c.nodes[rest[1]].Status(t.Context()); s.Members[old].State != "down" || len(s.Notes) == 0 {
						return fmt.Errorf("the old leader is %s, notes %q", s.Members[old].State, s.Notes)
					}
					return nil
				})

				c.changeLinksOf(old, simnet.Of(t).Heal)
				c.await("the new image at the old leader", func() error { return c.tryPull(old, "app", "stable", after) })
				c.awaitUp()
			})
		})
	}
}

// TestFarFollowerServesNoStaleTag pulls a tag while its log entry is still on the link.
func TestFarFollowerServesNoStaleTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming)
		leader := c.leader(c.others()...)
		far := c.others(leader)[0]
		c.changeLinksOf(far, func(a, b string) { simnet.Of(t).Delay(a, b, 40*time.Millisecond) })
		for range 5 {
			img := newImage(1000)
			c.push(leader, "app", "stable", img)
			c.pull(far, "app", "stable", img)
		}
	})
}

func TestSlowLeaderIsNamedAndReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, steady)
		c.awaitVoters(3)
		at := c.leader(0, 1, 2)
		slow := c.nodes[at]
		slow.running.Go(func() {
			for ; t.Context().Err() == nil; <-time.After(100 * time.Millisecond) {
				slow.observeLogWrite(8 * time.Second)
			}
		})
		for _, n := range c.nodes {
			c.await("another leader at "+n.cfg.Name, func() error {
				if leader := n.catalog.Status().Leader; leader == "" || leader == slow.id() {
					return fmt.Errorf("the leader is %q", leader)
				}
				return nil
			})
			c.await("one warning at "+n.cfg.Name, func() error {
				found := slices.DeleteFunc(n.Status(t.Context()).Warnings, func(w admin.Warning) bool { return w.Code != "member-slow" })
				if len(found) != 1 || !strings.HasPrefix(found[0].Message, slow.cfg.Name+" is much slower") {
					return fmt.Errorf("warnings %v", found)
				}
				return nil
			})
		}
		if want := `flotilla_slow_delay_seconds{cause="disk"} 8`; !strings.Contains(string(c.do(at, http.StatusOK, "GET", "/metrics", nil).body), want) {
			t.Errorf("the metrics lack %s", want)
		}
		c.exchangeImages("app", 0, 1, 2)
	})
}
