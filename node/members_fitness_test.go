package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const preferredPath = "/readyz?preferred"

// awaitPreferred waits until the balancer's check of node i has this status.
func (c *cluster) awaitPreferred(i, want int) {
	c.t.Helper()
	c.await(fmt.Sprintf("%d from the balancer's check", want), func() error {
		a, err := c.try(i, http.MethodGet, preferredPath, nil)
		if err == nil && a.status != want {
			return fmt.Errorf("%d %s", a.status, a.body)
		}
		return err
	})
}

// wantPreferredFor fails unless the nodes pass the balancer's check throughout d.
func (c *cluster) wantPreferredFor(d time.Duration, nodes ...int) {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(250 * time.Millisecond) {
		for _, i := range nodes {
			c.do(i, http.StatusOK, http.MethodGet, preferredPath, nil)
		}
	}
}

// newFirewalledZone starts three nodes of one zone, behind a firewall whose rules name nodes.
func newFirewalledZone(t *testing.T, changes ...func(*Config)) (*cluster, *peerFirewall) {
	f := newPeerFirewall()
	c := newCluster(t, 3, withProductionTiming, func(cfg *Config) {
		cfg.Network = network.New(firewalledStack{cfg.Network.Stack(), f, cfg.Name})
		for _, change := range changes {
			change(cfg)
		}
	})
	c.awaitVoters(3)
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range c.nodes {
		f.zones[n.peerAddr] = n.cfg.Name
	}
	return c, f
}

func TestNodeWithBlockedPeerPortYields(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isLeader bool
		rule     string // of the sick node and another
	}{
		"follower, inbound":  {false, "n%[2]d>n%[1]d"},
		"follower, outbound": {false, "n%d>n%d"},
		"leader, inbound":    {true, "n%[2]d>n%[1]d"},
		"leader, outbound":   {true, "n%d>n%d"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c, firewall := newFirewalledZone(t)
				img := newImage(1000)
				sick := c.leader(0, 1, 2)
				if !row.isLeader {
					sick = c.others(sick)[0]
				}
				c.push(sick, "app", "v1", img)
				rest := c.others(sick)
				firewall.block(fmt.Sprintf(row.rule, sick, rest[0]), fmt.Sprintf(row.rule, sick, rest[1]))
				c.wantPreferredFor(30*time.Second, rest...)
				c.awaitPreferred(sick, http.StatusServiceUnavailable)
				c.do(sick, http.StatusOK, http.MethodGet, "/readyz", nil)
				c.pull(sick, "app", "v1", img)
				firewall.block()
				c.awaitPreferred(sick, http.StatusOK)
			})
		})
	}
}

func TestLastNodesPassTheBalancersCheck(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, firewall := newFirewalledZone(t)
		firewall.block("n0>n1", "n0>n2", "n1>n0", "n1>n2", "n2>n0", "n2>n1")
		c.wantPreferredFor(30*time.Second, 0, 1, 2)
		if body := c.do(0, http.StatusOK, http.MethodGet, preferredPath, nil).body; !strings.Contains(string(body), "no leader") {
			t.Errorf("without a quorum, the check says %s", body)
		}
		firewall.block()
		c.awaitVoters(3)
		c.awaitBrokenLinks()
		// A node that has yet to recover passes the check too, but only until the others have been fit for some seconds.
		c.await("the end of all faults", func() error {
			for i, n := range c.nodes {
				if fault, _ := n.fitness.Check(); fault != "" {
					return fmt.Errorf("node %d: %s", i, fault)
				}
			}
			return nil
		})
		c.wantPreferredFor(10*time.Second, 0, 1, 2)

		// The leader falls silent, and then one more node. All three may be the last one that clients reach.
		leader := c.leader(0, 1, 2)
		for _, silent := range slices.Concat([]int{leader}, c.others(leader)[:1]) {
			c.changeLinksOf(silent, simnet.Of(t).Hold)
			c.wantPreferredFor(30*time.Second, 0, 1, 2)
		}
	})
}

func TestNodeDoesNotYieldToAnotherZone(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, firewall := newFirewalledCluster(t, "abc", 3)
		firewall.block("a>c", "b>c")
		c.wantPreferredFor(20*time.Second, 0, 1, 2)
		c.do(2, http.StatusServiceUnavailable, http.MethodGet, "/readyz?write", nil)
	})
}

// TestNotice: a node that is told to stop serves new clients on while /readyz
// says 503, where clients have come and there is another node for them. It is not parallel,
// because it closes the connections of testClient.
func TestNotice(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.StopDelay = time.Hour })
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c.do(0, 200, "GET", "/v2/", nil)
		end := make(chan error, 1)
		go func() { end <- c.nodes[0].Wait(ctx) }()
		c.await("/readyz at 503", func() error {
			a, err := c.try(0, "GET", "/readyz", nil)
			if err == nil && a.status != 503 {
				err = errors.New("still ready")
			}
			return err
		})
		simnet.Of(t).Client().CloseIdleConnections() // the next client is a new one
		c.do(0, 202, "POST", "/v2/r/blobs/uploads/", nil)
		broken := errors.New("broken")
		c.nodes[0].fail(broken) // which does not wait
		if err := c.ended("the stop", end); !errors.Is(err, broken) {
			t.Errorf("ended with %v, want what broke", err)
		}

		go func() { end <- c.nodes[1].Wait(ctx) }()
		if err := c.ended("the stop of a node without clients", end); err != nil {
			t.Error(err)
		}
	})
}

// TestNoticeOfOne: where there is no other node, a stop does not wait.
func TestNoticeOfOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.StopDelay = time.Hour })
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c.do(0, 200, "GET", "/v2/", nil)
		end := make(chan error, 1)
		go func() { end <- c.nodes[0].Wait(ctx) }()
		if err := c.ended("the stop of the only node", end); err != nil {
			t.Error(err)
		}
	})
}

// TestDelayBeforeLeaving: an idle node that has been drained reports that it is not ready while it is
// still a member, and so can serve the clients that keep coming.
func TestDelayBeforeLeaving(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.StopDelay, cfg.AlwaysDelayStop = time.Hour, true })
		if err := c.nodes[0].Drain(t.Context(), c.nodes[1].cfg.Name, true); err != nil {
			t.Fatal(err)
		}
		c.await("the delay", func() error {
			if c.nodes[1].Ready() == nil {
				return errors.New("still ready")
			}
			return nil
		})
		c.do(1, 200, "GET", "/v2/_catalog", nil)
		if members := c.nodes[0].catalog.Members(); len(members) != 2 {
			t.Errorf("%d members during the delay", len(members))
		}
	})
}
