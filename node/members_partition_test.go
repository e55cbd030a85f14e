package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// peerFirewall blocks the peer port between zones. Gossip is not affected.
type peerFirewall struct {
	mu      sync.Mutex
	zones   map[string]string // by the address of the peer port
	blocked []string          // links such as "a>b"
	conns   map[net.Conn]string
}

func newPeerFirewall() *peerFirewall {
	return &peerFirewall{zones: map[string]string{}, conns: map[net.Conn]string{}}
}

// newFirewalledCluster starts one node for each letter of zones.
func newFirewalledCluster(t *testing.T, zones string, voters int) (*cluster, *peerFirewall) {
	f := newPeerFirewall()
	place := func(zone string) func(*Config) {
		return func(cfg *Config) {
			cfg.Zone = zone
			cfg.Network = network.New(firewalledStack{cfg.Network.Stack(), f, zone})
		}
	}
	c := newCluster(t, 1, place(zones[:1]))
	for _, zone := range zones[1:] {
		c.add(place(string(zone)))
	}
	c.awaitVoters(voters)
	c.awaitUp()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range c.nodes {
		f.zones[n.peerAddr] = n.cfg.Zone
	}
	return c, f
}

// firewalledStack is the network of a node in zone.
type firewalledStack struct {
	network.Stack
	firewall *peerFirewall
	zone     string
}

func (s firewalledStack) DialWith(ctx context.Context, dialer *net.Dialer, protocol, addr string) (net.Conn, error) {
	f := s.firewall
	conn, err := s.Stack.DialWith(ctx, dialer, protocol, addr)
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.conns[conn] = s.zone + ">" + addr
	if f.isBlocked(conn) {
		return nil, errors.Join(errors.New("rejected by the firewall"), conn.Close())
	}
	return conn, nil
}

func (f *peerFirewall) isBlocked(conn net.Conn) bool {
	fromZone, addr, _ := strings.Cut(f.conns[conn], ">")
	return slices.Contains(f.blocked, fromZone+">"+f.zones[addr])
}

// block replaces the rules, and closes the connections that they forbid.
func (f *peerFirewall) block(links ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.blocked = links
	for conn := range f.conns {
		if f.isBlocked(conn) {
			_ = conn.Close()
		}
	}
}

// awaitBrokenLinks waits until the status of every node names these links between zones, and no others.
func (c *cluster) awaitBrokenLinks(want ...string) {
	c.t.Helper()
	slices.Sort(want)
	for _, n := range c.nodes {
		c.await("the links in the status of "+n.cfg.Name, func() error {
			s := n.Status(c.t.Context())
			var got []string
			for _, l := range s.BrokenLinks {
				got = append(got, l.From.Zone+">"+l.To.Zone)
			}
			if !slices.Equal(slices.Compact(got), want) || (s.Health == "ok") != (len(want) == 0) {
				return fmt.Errorf("links %v, health %q", got, s.Health)
			}
			return nil
		})
	}
}

func TestBrokenLinkOfATriangle(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, firewall := newFirewalledCluster(t, "abc", 3)
		zone := func(i int) string { return c.nodes[i].cfg.Zone }
		awaitLeader := func(isWanted func(int) bool) {
			t.Helper()
			c.await("another leader", func() error {
				if leader := c.leader(0, 1, 2); !isWanted(leader) {
					return fmt.Errorf("node %d leads", leader)
				}
				return nil
			})
		}
		old := c.leader(0, 1, 2)
		cutOff, bridge := c.others(old)[0], c.others(old)[1]
		links := []string{zone(old) + ">" + zone(cutOff), zone(cutOff) + ">" + zone(old)}
		firewall.block(links...)
		c.awaitBrokenLinks(links...)
		awaitLeader(func(i int) bool { return i == bridge })
		c.exchangeImages("triangle", 0, 1, 2)
		if v := c.nodes[bridge].Status(t.Context()).Votes; v.SurvivesZone(zone(bridge)) || v.Survives.AnyNodes > 0 || strings.Contains(v.Summary, "any one") {
			t.Errorf("the status promises too much: %+v", v)
		}
		metric := fmt.Sprintf("flotilla_members_unreachable{to_zone=%q} 1", zone(old))
		if body := c.do(cutOff, http.StatusOK, http.MethodGet, "/metrics", nil).body; !strings.Contains(string(body), metric) {
			t.Errorf("the metrics lack %s", metric)
		}

		// No relay helps if nobody can connect to the leader.
		links = []string{zone(old) + ">" + zone(bridge), zone(cutOff) + ">" + zone(bridge)}
		firewall.block(links...)
		c.awaitBrokenLinks(links...)
		awaitLeader(func(i int) bool { return i != bridge })
		c.exchangeImages("one-way", old, cutOff)

		firewall.block()
		c.awaitBrokenLinks()
	})
}

// TestZoneWithoutLinkToTheVoters: all votes are in a, which b cannot reach, and c reaches both.
func TestZoneWithoutLinkToTheVoters(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, firewall := newFirewalledCluster(t, "aaabc", 3)
		firewall.block("a>b", "b>a")
		c.awaitBrokenLinks("a>b", "b>a")
		c.exchangeImages("relayed", 0, 3, 4)

		// Without a relay, the status says who is behind.
		firewall.block("a>b", "b>a", "c>b", "b>c")
		c.await("b is behind", func() error {
			if s := c.nodes[0].Status(t.Context()); !s.Members[3].Behind || s.Health == "ok" {
				return fmt.Errorf("health %q, notes %q", s.Health, s.Notes)
			}
			return nil
		})
	})
}
