package node

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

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
					if s := c.nodes[site].Status(t.Context()); s.Health != "ok" || s.Leader != c.nodes[leader].id() {
						return fmt.Errorf("health %q, leader %q", s.Health, s.Leader)
					}
					return nil
				})
			})
		})
	}
}
