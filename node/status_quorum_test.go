package node

import (
	"fmt"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestShopsCloseAtNight: small sites that are all cut off at once do not keep the
// head office from pushing.
func TestShopsCloseAtNight(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const office = 4
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone = "hq" })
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
