package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// TestAddressChanges: a node that starts before its network, and whose machine
// has one address after another, is reached by the others at each of them.
func TestAddressChanges(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		if runtime.GOOS != "linux" {
			t.Skip("only Linux has all of 127.0.0.0/8")
		}
		c := newCluster(t, 1)
		var has atomic.Pointer[net.IP] // the address of the machine, nil before it has a network
		cfg := c.config(1)
		cfg.PeerListen, cfg.GossipListen = "0.0.0.0:0", "0.0.0.0:0"
		cfg.Network = network.New(routedStack{
			Stack: cfg.Network.Stack(),
			localAddrFor: func(context.Context, string) net.IP {
				if ip := has.Load(); ip != nil {
					return *ip
				}
				return nil
			},
			localAddrs: func() []net.IP {
				if ip := has.Load(); ip != nil {
					return []net.IP{*ip}
				}
				return nil
			},
		})
		ctx, stop := context.WithCancel(t.Context())
		end := make(chan error, 1)
		go func() { end <- Run(ctx, cfg) }()
		reached := func(want string) {
			t.Helper()
			c.await("a member at "+want, func() error {
				members := c.nodes[0].catalog.Members()
				i := slices.IndexFunc(members, func(m metadata.Member) bool { return m.Name == cfg.Name })
				if i < 0 {
					return errors.New("it is no member")
				}
				if host, _, _ := net.SplitHostPort(members[i].Address); host != want {
					return fmt.Errorf("it is at %s", host)
				}
				if !slices.Contains(c.nodes[0].members.Alive(), members[i].ID) {
					return errors.New("it seems down")
				}
				_, err := c.nodes[0].fetchHello(t.Context(), members[i].ID)
				return err
			})
		}
		reached("127.0.0.1")
		for _, host := range []string{"127.0.0.2", "127.0.0.3"} {
			ip := net.ParseIP(host)
			has.Store(&ip)
			reached(host)
		}
		stop()
		if err := c.ended("the end of the node that moved", end); err != nil {
			t.Error(err)
		}
	})
}

func TestCheckLoopback(t *testing.T) {
	t.Parallel()
	here := metadata.Member{ID: "1", Address: "127.0.0.1:5001"}
	for _, row := range []struct {
		members []metadata.Member
		refused bool
	}{
		{nil, false},
		{[]metadata.Member{{ID: "1", Address: "10.0.0.1:5001"}}, false},
		{[]metadata.Member{{ID: "2", Address: "[::1]:5001"}, {ID: "3", Address: "localhost:5001"}}, false},
		{[]metadata.Member{{ID: "2", Address: "10.0.0.2:5001"}}, true},
	} {
		if err := rejectUnreachableLoopback(here, row.members); (err != nil) != row.refused {
			t.Errorf("beside %v: %v", row.members, err)
		}
	}
	here.Address = "10.0.0.1:5001"
	if err := rejectUnreachableLoopback(here, []metadata.Member{{ID: "2", Address: "10.0.0.2:5001"}}); err != nil {
		t.Error(err)
	}
}

// TestAddressInCommon: a node that finds itself at the address of another, as
// behind NAT, says which one is to be started with --advertise.
func TestAddressInCommon(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newCluster(t, 1).nodes[0]
		other := gossip.Peer{ID: trust.NewID(), Name: "v1", Addr: n.peerPort.Addr().String(), Cluster: n.clusterID(), Level: metadata.FeatureLevel}
		n.addrHints.Store(other.ID, other.Addr)
		if err := n.requestAdmission(t.Context(), other); err == nil || !strings.Contains(err.Error(), "start v1 with --advertise") {
			t.Errorf("asking a node at the own address: %v", err)
		}
	})
}

// TestAdvertise: an IPv6 address may have the brackets of a URL, and what cannot be
// advertised is blamed on its own flag.
func TestAdvertise(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newClusterOn(t, "::1", 1, func(cfg *Config) { cfg.Advertise = "[::1]" })
		if host, _, err := net.SplitHostPort(c.nodes[0].peerAddr); err != nil || host != "::1" {
			t.Errorf("others are told %q: %v", c.nodes[0].peerAddr, err)
		}
		bad := c.config(0)
		bad.Data, bad.Advertise = filepath.Join(c.dir, "bad"), "fe80::1%lo"
		c.mustEnd(bad, "--advertise fe80::1%lo: ")
	})
}

// routedStack is a network whose addresses and routes the test sets.
type routedStack struct {
	network.Stack
	localAddrFor func(ctx context.Context, target string) net.IP
	localAddrs   func() []net.IP
}

func (s routedStack) LocalIPs() []net.IP { return s.localAddrs() }

func (s routedStack) SourceIP(ctx context.Context, target string) net.IP {
	return s.localAddrFor(ctx, target)
}
