package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// addZones adds a node for each letter of zones. Zone w is a witness.
func (c *cluster) addZones(zones string, change ...func(*Config)) {
	c.t.Helper()
	for zone := range strings.SplitSeq(zones, "") {
		place := func(cfg *Config) {
			cfg.Zone = zone
			if zone == "w" {
				cfg.Weight = 0
			}
		}
		c.add(append(change, place)...)
	}
}

func newMeshInZoneA(t *testing.T, nodes int) *cluster {
	return newCluster(t, nodes, func(cfg *Config) { cfg.Zone = "a" })
}

// awaitGoal waits until node 0 shows the goal, and checks that it stays.
func (c *cluster) awaitGoal(goal string, isDefault bool) {
	c.t.Helper()
	check := func() error {
		if s := c.nodes[0].Status(c.t.Context()).Cluster; s.Survive != goal || s.IsSurviveDefault != isDefault {
			return fmt.Errorf("the goal is %s (default: %t), want %s (%t)", s.Survive, s.IsSurviveDefault, goal, isDefault)
		}
		return nil
	}
	c.await("the goal", check)
	time.Sleep(2 * defaultGoalInterval)
	failOnError(c.t, check())
}

func TestThreeZonesSurviveOneByDefault(t *testing.T) {
	t.Parallel()
	for _, others := range []string{"bbcc", "bbw"} {
		t.Run(others, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newMeshInZoneA(t, 2)
				c.addZones(others)
				c.await("status to promise the loss of zone a", func() error {
					if s := c.nodes[0].Status(t.Context()); !s.Votes.SurvivesZone("a") || s.VotesMoving {
						return fmt.Errorf("it says %s", s.Votes.Summary)
					}
					return nil
				})

				// The link is slow enough that only a copy for which the push waits has crossed it.
				for _, name := range []string{"n0", "n1"} {
					simnet.Of(t).Host(name).SetBandwidth(20e6, 20e6)
				}
				img := newImage(4 << 20)
				c.push(0, "app", "v1", img)
				c.nodes[0].crash()
				c.nodes[1].crash()

				c.awaitWritable(2, 3)
				c.pull(2, "app", "v1", img)
				c.await("a push without zone a", func() error { return c.tryPush(2, "app", "v2", newImage(1000)) })
			})
		})
	}
}

func TestDefaultGoalFollowsTheMeshUntilItIsStated(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newMeshInZoneA(t, 1)
		c.addZones("b")
		c.awaitGoal(admin.SurviveNode, true)
		exported := c.getDocument("?all")
		c.addZones("c")
		c.awaitGoal(admin.SurviveZone, true)

		t.Log("an export states no goal")
		for _, text := range []string{exported, c.getDocument("?all")} {
			if changes := c.applyDocument(text).Changes; changes != "" || strings.Contains(text, "survive") {
				t.Errorf("the export\n%s\nchanges %q, want no goal and no change", text, changes)
			}
		}
		c.awaitGoal(admin.SurviveZone, true)

		t.Log("one copy lowers the goal")
		c.applyDocument("settings: {copies: 1}")
		c.awaitGoal(admin.SurviveNode, true)
		c.applyDocument("settings: {copies: 2}")
		c.awaitGoal(admin.SurviveZone, true)

		t.Log("a zone counts until it is removed")
		c.nodes[2].crash()
		c.awaitWritable(0, 1)
		c.awaitGoal(admin.SurviveZone, true)
		c.await("the removal", func() error { return c.nodes[0].Remove(t.Context(), "n2") })
		c.awaitGoal(admin.SurviveNode, true)

		t.Log("a document states the value that is in effect")
		if changes := c.applyDocument("settings: {survive: node}").Changes; !strings.Contains(changes, "survive node") {
			t.Errorf("the document changes %q, want the goal", changes)
		}
		c.addZones("d")
		c.awaitGoal(admin.SurviveNode, false)

		s := c.nodes[0].Status(t.Context())
		metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body)
		for _, z := range s.ZoneStatus {
			if z.PushesSurvive || !strings.Contains(metrics, fmt.Sprintf("flotilla_zone_loss_survived{of_zone=%q} 0", z.Name)) {
				t.Errorf("with survive node, the status or a metric tolerates the loss of %+v", z)
			}
		}
		if strings.Contains(s.Votes.Summary, "any one zone") {
			t.Errorf("with survive node, the status says %q", s.Votes.Summary)
		}
	})
}

func TestFarZonesWithoutVotesSlowNoPush(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const delay = 100 * time.Millisecond
		c := newMeshInZoneA(t, 3)
		c.addZones("bc", func(cfg *Config) { cfg.NoVote = true })
		c.awaitUp()
		c.awaitGoal(admin.SurviveNode, true)
		for _, near := range c.cfgs[:3] {
			for _, far := range c.cfgs[3:] {
				simnet.Of(t).Delay(near.Name, far.Name, delay)
			}
		}
		timePush := func(tag string) time.Duration {
			began := time.Now()
			c.push(0, "app", tag, newImage(1000))
			return time.Since(began)
		}

		byDefault := timePush("default")
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=node")
		stated := timePush("stated")
		t.Logf("a push takes %s by default, and %s with survive node", byDefault, stated)
		if byDefault >= stated+delay {
			t.Errorf("a push takes %s, want the %s that it takes with survive node", byDefault, stated)
		}
	})
}
