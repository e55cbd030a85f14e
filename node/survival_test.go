package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestSurvivalGoalInTwoZones follows an operator through the settings of a mesh with two nodes on one
// machine in zone a, and one node in zone b, until zone b is lost.
func TestSurvivalGoalInTwoZones(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.Zone, cfg.FailureDomain = "a", "host1" })
		c.noted(0, "all nodes that own blobs share the failure domain a/host1", true)
		c.operate(0, http.StatusForbidden, http.MethodPut, "settings/survive?value=zone")
		c.add(func(cfg *Config) { cfg.Zone = "b" })
		c.awaitVoters(3)
		c.awaitUp()
		c.noted(2, "the voters n0, n1 share the failure domain a/host1, so pushes stop", true)
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=zone")
		c.operate(0, http.StatusForbidden, http.MethodPut, "settings/main-zone?value=c")
		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/main-zone?value=a")
		c.await("the leader in zone a", func() error {
			if s := c.nodes[0].Status(t.Context()); s.VotesMoving || s.Leader == "" || s.Leader == c.nodes[2].id() {
				return fmt.Errorf("leader %q, moving %t", s.Leader, s.VotesMoving)
			}
			return nil
		})
		img := newImage(1 << 10)
		c.push(0, "app", "v1", img)
		_, path, mirrored := c.outsidePrivate(0)

		c.nodes[2].Stop()
		c.noted(0, "is not met: only one zone is up", true)
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/readyz?write", nil)
		if refusal := c.do(0, http.StatusServiceUnavailable, http.MethodDelete, "/v2/app/manifests/v1", nil); !strings.Contains(string(refusal.body), "settings set survive node") {
			t.Errorf("the refusal has no advice: %s", refusal.body)
		}
		if metrics := c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil); !strings.Contains(string(metrics.body), "flotilla_survival_goal_met 0") {
			t.Error("the metrics do not show that the goal is not met")
		}
		c.await("a pull through the mirror", func() error { return c.pullManifest(0, path, mirrored) })

		c.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=node")
		c.await("a push in one zone", func() error { return c.tryPush(0, "app", "v2", newImage(1<<10)) })
		c.pull(1, "app", "v1", img)
	})
}
