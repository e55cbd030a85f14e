package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// withProductionTiming gives a node the intervals and timeouts that users have.
func withProductionTiming(cfg *Config) {
	cfg.Quick = false
	cfg.adjustTiming = func(t *timing) { t.createsShardsAtStart = false }
}

// changeLinksOf calls change, such as Network.Hold, for the links between node i and all other nodes.
func (c *cluster) changeLinksOf(i int, change func(a, b string)) {
	for _, other := range c.others(i) {
		change(c.cfgs[i].Name, c.cfgs[other].Name)
	}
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
