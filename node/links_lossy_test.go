package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
