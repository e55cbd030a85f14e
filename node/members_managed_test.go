package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

func managed(cfg *Config) { cfg.Managed = true }

// startManaged starts node i with the gossip addresses of the nodes seeds.
func (c *cluster) startManaged(i int, seeds ...int) {
	c.t.Helper()
	c.cfgs[i].Join = nil
	for _, seed := range seeds {
		c.cfgs[i].Join = append(c.cfgs[i].Join, c.nodes[seed].GossipAddr())
	}
	c.nodes[i] = c.start(c.cfgs[i])
}

// awaitManagedMesh does for these nodes what Run does, until each of them takes pushes and they are all the
// members.
func (c *cluster) awaitManagedMesh(nodes ...int) {
	c.t.Helper()
	c.await("a mesh of all nodes", func() (waiting error) {
		for _, i := range nodes {
			n := c.nodes[i]
			select {
			case err := <-n.fatal:
				if err = n.stopAfterFailure(err); !n.isRepairedAtStart(err) {
					c.t.Fatalf("node %d ends with %v", i, err)
				}
				c.cfgs[i].isRecoveryDue = errors.Is(err, errRecoveryDue)
				c.startManaged(i, slices.DeleteFunc(slices.Clone(nodes), func(j int) bool { return j == i })...)
				c.cfgs[i].isRecoveryDue = false
				return errors.New("a node has restarted")
			default:
			}
			if err := n.Ready(); err != nil {
				waiting = fmt.Errorf("node %d: %w", i, err)
			} else if s := n.catalog.Status(); s.Leader == "" || len(s.Voters) != len(nodes)-1+len(nodes)%2 || len(n.catalog.Members()) != len(nodes) {
				waiting = fmt.Errorf("node %d: %+v", i, s)
			}
		}
		for _, i := range nodes {
			if waiting == nil {
				waiting = c.nodes[i].Writable(c.t.Context())
			}
		}
		return waiting
	})
}

// awaitRefusal starts a node that must keep trying to join, for the reason want.
func (c *cluster) awaitRefusal(cfg Config, want string) {
	c.t.Helper()
	n := c.start(cfg)
	defer n.Stop()
	c.await("the refusal of "+cfg.Name, func() error {
		if err := n.Ready(); err == nil || !strings.Contains(err.Error(), want) {
			return fmt.Errorf("readiness is %v, want %q", err, want)
		}
		return nil
	})
}

// TestManaged takes one mesh through what happens to a StatefulSet. The steps depend on each other.
func TestManaged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		secret := filepath.Join(t.TempDir(), "secret")
		c := newCluster(t, 3, managed, func(cfg *Config) { cfg.SecretFile = secret })
		images := c.pushMany(2, 1000, 0, 1)
		c.heal("all copies", c.others(), c.placed(c.others(), images, false))
		mesh := c.nodes[0].clusterID()
		mustBeNew := func(i int, old string) {
			t.Helper()
			c.awaitManagedMesh(0, 1, 2)
			if n := c.nodes[i]; n.id() == old || n.clusterID() != mesh {
				t.Fatalf("node %d is %s of mesh %s, and was %s of %s", i, n.id(), n.clusterID(), old, mesh)
			}
		}

		t.Log("a running member is not replaced, nor a dead one of another zone")
		twin := c.cfgs[2]
		twin.Data = t.TempDir()
		c.awaitRefusal(twin, "is running at")
		old, oldAddr := c.nodes[2].id(), c.nodes[2].peerAddr
		c.nodes[2].Stop()
		twin.Data, twin.Zone = t.TempDir(), "other"
		c.awaitRefusal(twin, "in zone default: choose another --name")

		t.Log("an empty node replaces the dead member, also at its address")
		c.deleteData(2)
		c.cfgs[2].PeerListen, c.cfgs[2].Expect = oldAddr, []string{"n0", "n1", "n2"}
		c.startManaged(2, 0, 1)
		c.cfgs[2].PeerListen = c.host + ":0"
		mustBeNew(2, old)

		t.Log("a voter that has lost its log gets a new identity")
		old = c.nodes[1].id()
		c.nodes[1].Stop()
		c.deleteData(1, datadir.CatalogDir)
		c.startManaged(1, 0, 2)
		mustBeNew(1, old)

		t.Log("a drained node idles, and joins with its blobs at its next start")
		old = c.nodes[1].id()
		c.nodes[1].Stop()
		idle := c.cfgs[1]
		idle.Listen = c.nodes[1].Addr()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		end := make(chan error, 1)
		go func() { end <- Run(ctx, idle) }()
		c.await("the drain to begin", func() error { return c.nodes[0].Drain(t.Context(), "n1", true) })
		c.await("an idle node", func() error {
			if a, err := c.try(1, http.MethodGet, "/flotilla/v1/status", nil); err != nil || a.status != http.StatusGone {
				return fmt.Errorf("%d: %w", a.status, err)
			}
			return nil
		})
		c.do(1, http.StatusOK, http.MethodGet, "/healthz", nil)
		c.do(1, http.StatusServiceUnavailable, http.MethodGet, "/readyz", nil)
		stop()
		if err := c.ended("the idle node to stop", end); err != nil {
			t.Fatal(err)
		}
		c.cfgs[1].Join = nil // it must not create a mesh, and remembers its peers
		c.startManaged(1)
		for d := range images["app0"].blobs {
			if _, err := os.Stat(c.blobFile(1, d)); err != nil {
				t.Error(err)
			}
		}
		mustBeNew(1, old)

		t.Log("one survivor and an empty node with --recover start a new epoch")
		old = c.nodes[1].id()
		c.nodes[1].Stop()
		c.nodes[2].Stop()
		c.deleteData(2)
		c.cfgs[2].Recover = "outage-1"
		c.startManaged(2, 0)
		if err := c.nodes[0].stopAfterFailure(c.ended("the choice of the survivor", c.nodes[0].fatal)); !errors.Is(err, errRecoveryDue) {
			t.Fatal(err)
		}
		c.cfgs[0].Recover = "outage-1@default"
		c.startManaged(0, 2)
		if epoch := c.nodes[0].dataDir.CurrentState().Epoch; epoch.Recoveries() != 0 {
			t.Fatalf("a new process has carried out an old plan: epoch %s", epoch)
		}
		c.awaitManagedMesh(0, 2)

		t.Log("a member that was left out does not give up newer changes silently")
		ahead := c.cfgs[1]
		ahead.Data, ahead.Join = t.TempDir(), []string{c.nodes[0].GossipAddr(), c.nodes[2].GossipAddr()}
		if err := os.CopyFS(ahead.Data, os.DirFS(c.cfgs[1].Data)); err != nil {
			t.Fatal(err)
		}
		dir, err := datadir.Open(ahead.Data)
		if err != nil {
			t.Fatal(err)
		}
		found := metadata.Recovered{Cluster: metadata.Cluster{ID: mesh, Epoch: 1}}
		found.LastCommand.Term, found.LastCommand.Index = 1000, 1000
		err = errors.Join(dir.SavePendingRejoin(found, false), os.RemoveAll(dir.Path(datadir.CatalogDir)))
		dir.Close()
		if err != nil {
			t.Fatal(err)
		}
		c.awaitRefusal(ahead, "has changes up to entry 1000")
		if err := c.nodes[2].checkRecoveryKeptChanges(t.Context(), datadir.State{LastChange: datadir.LogPosition{Epoch: 7, Index: 1}}, helloResponse{}); err != nil ||
			!c.nodes[2].catalog.MayLackReferences() {
			t.Errorf("a log that cannot be compared causes no warning: %v", err)
		}

		t.Log("the member that was away follows, although it has not seen the ID")
		c.cfgs[1].Recover = "outage-1"
		c.startManaged(1, 0, 2)
		mustBeNew(1, old)
		if _, err := os.Stat(filepath.Join(metadata.Aside(filepath.Join(c.cfgs[1].Data, datadir.CatalogDir)), "node.key")); err != nil {
			t.Errorf("the recovery cannot be undone: %v", err)
		}
		for i, n := range c.nodes {
			if epoch := n.catalog.Cluster().Epoch; epoch.Recoveries() != 1 {
				t.Errorf("node %d is of epoch %s", i, epoch)
			}
		}
		c.awaitUp()
		c.pullMany(images, 0, 1, 2)
	})
}
