package node

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newDrainingTwin drains node 1 of a new mesh, and returns its twin. The node itself stays, in a stop delay of an hour.
func newDrainingTwin(t *testing.T) (*cluster, *Node) {
	t.Helper()
	c := newSmallCluster(t, 1, func(cfg *Config) { cfg.Replicas = 1 })
	draining := c.add(func(cfg *Config) {
		cfg.StopDelay = time.Hour
		cfg.AlwaysDelayStop = true
	})
	c.operate(0, http.StatusAccepted, http.MethodPut, "members/n1/drain")
	c.await("the stop delay", func() error {
		if !draining.shutdownDelay.isLeaving.Load() {
			return fmt.Errorf("%+v", draining.blobs.Health())
		}
		return nil
	})

	n := newTwin(draining)
	n.cfg.StopDelay = 0
	n.drainRecheck = time.NewTimer(time.Hour)
	n.drainRecheck.Stop()
	return c, n
}

func runBlobPass(t *testing.T, n *Node) (began time.Time) {
	t.Helper()
	began = time.Now()
	failOnError(t, n.blobs.Reconcile(t.Context()))
	return began
}

func TestBlobsCountAsHandedOverOnlyAfterACurrentPass(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, n := newDrainingTwin(t)
		check := func(what string, n *Node, since time.Time, want bool) {
			t.Helper()
			if got := n.areBlobsHandedOver(since); got != want {
				t.Errorf("%s: the blobs are handed over: %t, want %t; the pass found %+v", what, got, want, n.blobs.Health())
			}
		}

		began := runBlobPass(t, n)
		check("a current pass", n, began, true)
		check("an older pass", n, time.Now().Add(time.Nanosecond), false)

		withOtherRing := newTwin(n)
		withOtherRing.members = outsider(t, n.id(), n.trust.GossipKeys())
		check("a pass with other members", withOtherRing, began, false)

		storesNothing := c.add(func(cfg *Config) { cfg.Weight = 0 })
		check("a node that owns nothing, and is not drained", storesNothing, runBlobPass(t, storesNothing), false)

		c.changeLinksOf(1, simnet.Of(t).Hold)
		defer c.changeLinksOf(1, simnet.Of(t).Heal)
		c.awaitKnownDown(1, c.nodes[0].id())
		c.awaitKnownDown(1, storesNothing.id())
		check("a pass without a leader", n, runBlobPass(t, n), false)
	})
}

func TestLastCopyIsNotHandedOverBeforeItsTransfer(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		_, n := newDrainingTwin(t)
		content, d := random(10)
		failOnError(t, n.disk.Put(t.Context(), d, int64(len(content)), bytes.NewReader(content)))

		for pass, want := range []bool{false, true} {
			if got := n.areBlobsHandedOver(runBlobPass(t, n)); got != want {
				t.Errorf("after pass %d, the blobs are handed over: %t, want %t; it found %+v", pass+1, got, want, n.blobs.Health())
			}
		}
	})
}

func TestDrainedNodeLeavesOnlyWhenNothingKeepsIt(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name                   string
		prepare                func(c *cluster, n *Node) (began time.Time)
		isRemoved, isRechecked bool
	}{
		{"nothing", func(c *cluster, n *Node) time.Time { return runBlobPass(c.t, n) }, true, false},
		{"no pass yet", func(*cluster, *Node) time.Time { return time.Now().Add(time.Second) }, false, true},
		{"a cancelled drain", func(c *cluster, n *Node) time.Time {
			began := runBlobPass(c.t, n)
			c.operate(1, http.StatusAccepted, http.MethodDelete, "members/n1/drain")
			failOnError(c.t, n.catalog.Sync(c.t.Context()))
			n.shutdownDelay.isLeaving.Store(true)
			return began
		}, false, false},
		{"an open upload", func(c *cluster, n *Node) time.Time {
			_, err := n.disk.Start(c.t.Context(), "app", "")
			failOnError(c.t, err)
			return runBlobPass(c.t, n)
		}, false, true},
		{"a drain that is cancelled during the stop delay", func(c *cluster, n *Node) time.Time {
			n.cfg.StopDelay = 2 * time.Second
			time.AfterFunc(time.Second, func() { _ = c.nodes[0].catalog.Drain(c.t.Context(), n.id(), false) })
			return runBlobPass(c.t, n)
		}, false, false},
		{"no leader", func(c *cluster, n *Node) time.Time {
			began := runBlobPass(c.t, n)
			c.changeLinksOf(1, simnet.Of(c.t).Hold)
			return began
		}, false, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c, n := newDrainingTwin(t)
				n.leaveWhenDrained(t.Context(), row.prepare(c, n))
				c.changeLinksOf(1, simnet.Of(t).Heal)

				isRemoved, err := c.nodes[0].catalog.WasRemoved(n.id())
				if err != nil || isRemoved != row.isRemoved || n.isDrained.Load() != row.isRemoved {
					t.Errorf("the node is removed: %t (%v), and takes itself for drained: %t; want %t", isRemoved, err, n.isDrained.Load(), row.isRemoved)
				}
				if got := n.drainRecheck.Stop(); got != row.isRechecked {
					t.Errorf("the node tries again: %t, want %t", got, row.isRechecked)
				}
				if n.shutdownDelay.isLeaving.Load() {
					t.Error("the node still reports that it is stopping")
				}
				if err := takeFailure(n); !row.isRemoved && errors.Is(err, ErrRemoved) {
					t.Errorf("a member stops with %v", err)
				}
			})
		})
	}
}

func TestDrainedNodeThatMissesItsRemovalAsksAPeer(t *testing.T) {
	t.Parallel()
	for isGone, want := range map[bool]error{true: ErrRemoved, false: nil} {
		t.Run(fmt.Sprint(isGone), func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c, n := newDrainingTwin(t)
				began := runBlobPass(t, n)
				n.isDrained.Store(true)
				n.joinClient = scriptedPeers(func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, helloResponse{Gone: isGone}) }).newClient()
				c.nodes[0].catalog.Withdraw(errors.New("the leader answers only gossip"))

				n.leaveWhenDrained(t.Context(), began)
				if err := takeFailure(n); !errors.Is(err, want) {
					t.Errorf("the node stops with %v, want %v", err, want)
				}
			})
		})
	}
}
