package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// atLevel lets a node announce an old feature level and accept changes there, so that it stores what that level does.
func atLevel(level int) func(*Config) {
	return func(cfg *Config) {
		cfg.FeatureLevel = level
		cfg.testMinLevel = level
	}
}

// stopAndUpgrade stops all nodes, and starts those with the given indices at the current level.
func (c *cluster) stopAndUpgrade(started ...int) {
	c.t.Helper()
	c.keepPorts()
	for i, n := range c.nodes {
		n.Stop()
		atLevel(0)(&c.cfgs[i])
	}

	for _, i := range started {
		c.nodes[i] = c.start(c.cfgs[i])
	}
	for _, i := range started {
		c.await(c.cfgs[i].Name+" ready after its upgrade", c.nodes[i].Ready)
	}
}

func (c *cluster) upgradeAll() {
	c.t.Helper()
	c.stopAndUpgrade(c.others()...)
	for _, n := range c.nodes {
		c.await("the end of the upgrade", func() error { return n.Writable(c.t.Context()) })
	}
}

func TestOldMeshIsReadOnlyUntilItsLastMemberIsUpgradedOrRemoved(t *testing.T) {
	t.Parallel()
	for name, finish := range map[string]func(*cluster){
		"it starts":     func(c *cluster) { c.restart(2) },
		"it is removed": func(c *cluster) { c.operate(0, http.StatusAccepted, http.MethodDelete, "members/n2") },
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 3, atLevel(metadata.MinLevel-1))
				old := newImage(100)
				c.push(0, "app", "v1", old)
				c.awaitVoters(3)

				c.stopAndUpgrade(0, 1)
				const refusal = "start n2 with this version, or run flotilla remove"
				c.await("the announcements", func() error {
					if err := c.nodes[1].Writable(t.Context()); !strings.Contains(fmt.Sprint(err), refusal) {
						return fmt.Errorf("the node is writable, or names others: %v", err)
					}
					return nil
				})

				c.pull(1, "app", "v1", old)
				for what, got := range map[string]answer{
					"readiness":  c.do(1, http.StatusServiceUnavailable, http.MethodGet, "/readyz?write", nil),
					"a tag":      c.do(1, http.StatusServiceUnavailable, http.MethodPut, "/v2/app/manifests/v2", old.manifest),
					"a deletion": c.do(1, http.StatusServiceUnavailable, http.MethodDelete, "/v2/app/manifests/v1", nil),
					"a setting":  c.operate(1, http.StatusServiceUnavailable, http.MethodPut, "policy", []byte("settings: {copies: 1}")...),
				} {
					if !strings.Contains(string(got.body), refusal) {
						t.Errorf("%s is refused with %s, want the name of the missing member", what, got.body)
					}
				}

				c.awaitWarningCode(1, health.UpgradeUnfinished, refusal)
				if got := c.nodes[1].Status(t.Context()).Health; !strings.Contains(got, refusal) {
					t.Errorf("the health is %q, want the refusal", got)
				}

				finish(c)
				c.await("the end of the upgrade", func() error { return c.nodes[1].Writable(t.Context()) })
				c.push(1, "app", "v2", newImage(200))
				c.pull(0, "app", "v1", old)
			})
		})
	}
}

func TestEmptyOldMeshTakesNoBackupUntilItIsUpgraded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, atLevel(metadata.MinLevel-1))
		c.awaitVoters(3)
		backup := c.backup(0, "")

		c.stopAndUpgrade(0, 1)
		got := c.operate(1, http.StatusServiceUnavailable, http.MethodPost, "restore", backup...)
		if !strings.Contains(string(got.body), "n2 with this version") {
			t.Errorf("a restore is refused with %s, want the name of the missing member", got.body)
		}
	})
}
