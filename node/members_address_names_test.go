package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/address"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// onNamedMachine puts the node nI on a machine with the address 10.0.0.1I, which DNS knows as nI.test. The machine's
// default route is on another network. prepare may change the machine.
func onNamedMachine(t *testing.T, prepare func(host *simnet.Network, name string)) func(*Config) {
	return func(cfg *Config) {
		withProductionTiming(cfg)
		host := simnet.Of(t).Host(cfg.Name)
		number := cfg.Name[1:]
		host.SetAddresses("10.9.9.1"+number, "10.0.0.1"+number)
		cfg.Advertise = cfg.Name + ".test"
		host.SetName(cfg.Advertise, "10.0.0.1"+number)
		cfg.Listen = "10.9.9.1" + number + ":5000"
		cfg.PeerListen = ":5001"
		cfg.GossipListen = ":5002"
		if len(cfg.Join) > 0 {
			cfg.Join = []string{"n0.test:5002"}
		}
		prepare(host, cfg.Advertise)
	}
}

// followAddress does for node i what Run does, and expects it to move to want.
func (c *cluster) followAddress(i int, want string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	cfg := c.cfgs[i]
	cfg.addressChange, _ = errors.AsType[address.ChangedError](c.nodes[i].Wait(ctx))
	c.nodes[i] = c.start(cfg)
	if got := c.nodes[i].GossipAddr(); cfg.addressChange.To.String() != want || got != want+":5002" {
		c.t.Fatalf("the node is at %s after: %v", got, cfg.addressChange)
	}
}

// expectSteadyMesh waits for full health, and then allows no failed push, lost member or restart for a while.
func (c *cluster) expectSteadyMesh() {
	c.t.Helper()
	for _, n := range c.nodes {
		c.await("all members in gossip, and writes at "+n.cfg.Name, func() error {
			if alive := n.members.Alive(); len(alive) != len(c.nodes) {
				return fmt.Errorf("%d are alive", len(alive))
			}
			return n.Writable(c.t.Context())
		})
	}
	c.awaitBrokenLinks()
	for round := range 9 {
		i := round % len(c.nodes)
		err := c.tryPush(i, "steady", "v", newImage(1000))
		if n := c.nodes[i]; err != nil || len(n.members.Alive()) != len(c.nodes) || len(n.fatal) > 0 {
			c.t.Fatalf("round %d: push: %v; alive: %d; failures: %d", round, err, len(n.members.Alive()), len(n.fatal))
		}
		time.Sleep(4 * time.Second)
	}
}

func TestOwnNameIsUselessOnItsMachine(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		debian := onNamedMachine(t, func(host *simnet.Network, name string) { host.SetLocalName(name, "127.0.1.1") })
		c := newCluster(t, 1, debian)
		c.add(debian)
		c.followAddress(0, "10.0.0.10") // the first member shows the founder which network is the mesh's
		c.add(debian)
		c.awaitVoters(3)
		c.expectSteadyMesh()

		t.Log("after an upgrade, the known members are all at the loopback address that they used to announce")
		for i, n := range c.nodes {
			n.Stop()
			file := filepath.Join(c.cfgs[i].Data, datadir.KnownPeersFile)
			text, err := os.ReadFile(file)
			text = regexp.MustCompile(`10\.0\.0\.\d+`).ReplaceAll(text, []byte("127.0.1.1"))
			if err := errors.Join(err, os.WriteFile(file, text, 0o600), os.Remove(n.dataDir.Path(datadir.AddressFile))); err != nil {
				t.Fatal(err)
			}
		}
		for i, cfg := range c.cfgs {
			c.nodes[i] = c.start(cfg)
		}
		c.expectSteadyMesh()
	})
}

func TestMeshStartsWithoutDNS(t *testing.T) {
	t.Parallel()
	for name, breakDNS := range map[string]func(*simnet.Network, string){
		"silent":     func(host *simnet.Network, _ string) { host.SilenceDNS(true) },
		"no records": func(host *simnet.Network, name string) { host.SetName(name) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
				c := newCluster(t, 3, onNamedMachine(t, func(*simnet.Network, string) {}))
				img := newImage(1000)
				c.await("a push", func() error { return c.tryPush(0, "app", "v", img) })
				for _, n := range c.nodes {
					n.Stop()
					breakDNS(simnet.Of(t).Host(n.cfg.Name), n.cfg.Advertise)
				}
				for i, cfg := range c.cfgs {
					began := time.Now()
					c.nodes[i] = c.start(cfg)
					c.await("a pull", func() error { return c.tryPull(i, "app", "v", img) })
					c.do(i, http.StatusOK, http.MethodGet, "/v2/", nil)
					t.Logf("%s serves after %v", cfg.Name, time.Since(began))
				}
				c.expectSteadyMesh()

				t.Log("a new node joins, although neither its name nor its first seed resolves")
				c.add(onNamedMachine(t, breakDNS), func(cfg *Config) { cfg.Join = append(cfg.Join, c.nodes[1].GossipAddr()) })
				c.exchangeImages("joined", 0, 3)
			})
		})
	}
}

func TestNamedNodeFollowsANewLease(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		c := newCluster(t, 3, onNamedMachine(t, func(*simnet.Network, string) {}))
		host := simnet.Of(t).Host("n0")
		for _, row := range []struct{ lease, record string }{{"10.0.0.20", "10.0.0.20"}, {"10.0.0.30", "10.0.0.20"}} {
			host.SetAddresses("10.9.9.10", row.lease)
			host.SetName("n0.test", row.record)
			simnet.Of(t).Client().CloseIdleConnections()
			c.followAddress(0, row.lease)
			time.Sleep(30 * time.Second) // gossip gives up the old address
			c.expectSteadyMesh()
		}
	})
}
