package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestSyncCoordinatorGoes: the node that runs a sync dies in the middle of it. Another one
// goes on, and what is here does not come again.
func TestSyncCoordinatorGoes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		// If a busy node counted as down, a second node would download its blobs.
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		const images = 12
		var manifests []oci.Descriptor
		for i := range images {
			manifests = append(manifests, s.Image("app", "amd64", []int{300<<10 + i}, fmt.Sprint("v", i)))
		}
		hold := make(chan struct{})
		s.Break(registrytest.Fault{Hold: hold, On: []string{"blobs", "storage"}})
		repo := s.Host + "/app"
		c.sync(0, admin.Sync{Repo: repo})
		// These are the limits of a sync, and held downloads never free a slot. The ring may give all the
		// blobs to one node, so only one node's downloads are certain to start.
		const imagesAtOnce, downloadsPerNode = 6, 2
		for i := range c.nodes { // a manifest that is not stored at the crash has to come again
			c.await("the manifests of the first images", func() error {
				if here := c.indexed(i, repo, manifests); len(here) < imagesAtOnce {
					return fmt.Errorf("node %d has %d", i, len(here))
				}
				return nil
			})
		}
		var running admin.SyncStatus
		c.await("a sync that is in the middle", func() (err error) {
			if running, err = c.syncStatus(0, repo); err == nil && (running.State != admin.SyncRunning || len(s.Counts().Sent) < downloadsPerNode) {
				err = fmt.Errorf("%+v, %+v", running, s.Counts())
			}
			return err
		})
		coordinator := slices.IndexFunc(c.nodes, func(n *Node) bool { return n.cfg.Name == running.Node })
		ring, coordinatorID := c.nodes[coordinator].members.Ring(), c.nodes[coordinator].id()
		c.nodes[coordinator].crash()
		sentAtCrash := s.Counts().Sent
		defer close(hold) // not before: the registry would send the rest to a node that has gone, and count it
		s.Break(registrytest.Fault{})
		others := c.others(coordinator)
		c.await("another coordinator has done the rest", func() error {
			for _, i := range others {
				c.nodes[i].mirror.StartSyncs(t.Context())
			}
			got, err := c.syncStatus(others[0], repo)
			if err == nil && (got.State != admin.SyncCurrent || got.TagsDone != images) {
				err = fmt.Errorf("%+v", got)
			}
			return err
		})
		counts := s.Counts()
		for ref, n := range counts.Pulls {
			if n > 1 {
				t.Errorf("manifest %s came %d times", ref, n)
			}
		}
		for d, n := range counts.Sent {
			// The limit allows for half a blob that is lost in the crash. More is lost if the download had
			// timed out and resumed by then, because the registry sends half of each response.
			if ring.Rank(d)[0].ID == coordinatorID {
				n -= max(0, sentAtCrash[d]-0.5)
			}
			if n > 1.6 {
				t.Errorf("blob %s came %v times", d, n)
			}
		}
		c.restart(coordinator)
		s.Reset()
		for _, n := range c.nodes {
			n.mirror.StartSyncs(t.Context())
		}
		if n := s.Counts().Requests; len(n) > 0 {
			t.Errorf("a sync that is not due asked %v", n)
		}
	})
}

// TestSyncLeavesPulls: a sync waits where clients need what is left of the budget, and
// goes on when there is more.
func TestSyncLeavesPulls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		hub := c.outside(0, registrytest.DockerHub)
		name := hub.Name("app")
		const images, limit = 25, 20
		for i := range images {
			hub.Image(name, "amd64", []int{i}, fmt.Sprint("v", i))
		}
		wanted := hub.Image(name, "arm64", []int{1000}, "wanted")
		hub.Pulls(limit)
		repo := hub.Host + "/" + name
		c.sync(0, admin.Sync{Repo: "docker.io/app", Tags: []string{"v*"}})
		c.await("a sync that waits", func() error {
			got, err := c.syncStatus(0, repo)
			if err == nil && (got.State != admin.SyncWaiting || !strings.Contains(got.Why, "the last tenth is reserved for clients")) {
				err = fmt.Errorf("%+v", got)
			}
			return err
		})
		if err := c.pullMirrored(0, asNamed(hub.Host, name), "wanted", wanted.Digest); err != nil {
			t.Errorf("a client meanwhile: %v", err)
		}
		if n := len(hub.Counts().Pulls); n > limit {
			t.Errorf("%d pulls", n)
		}
		hub.Pulls(10 * limit)
		if got := c.synced(0, repo); got.State != admin.SyncCurrent || got.Moved != images {
			t.Errorf("status %+v", got)
		}
		once(t, hub)
	})
}

// TestSyncWithoutCatalog: a registry that does not list its repositories has those synced
// that the mesh knows, and the status says what to do about the others.
func TestSyncWithoutCatalog(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		hub := c.outside(0, registrytest.DockerHub)
		known, other := hub.Name("known"), hub.Name("other")
		image := hub.Image(known, "amd64", []int{1000}, "1", "2")
		hub.Image(other, "amd64", []int{1001}, "1")
		if err := c.pullMirrored(0, asNamed(hub.Host, known), "1", image.Digest); err != nil {
			t.Fatal(err)
		}
		repo := "docker.io/library/*"
		c.sync(0, admin.Sync{Repo: repo})
		got := c.synced(0, repo)
		if got.State != admin.SyncBehind || got.Moved != 1 || len(got.Failures) != 1 || !strings.Contains(got.Failures[0].Why, "does not list its repositories") {
			t.Errorf("status %+v", got)
		}
	})
}

// TestSyncOfSilence: where the upstream gives no answer, a run ends soon, says why, and is
// repeated before its time.
func TestSyncOfSilence(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		for i := range 50 {
			s.Image("app", "amd64", []int{i}, fmt.Sprint("v", i))
		}
		s.Break(registrytest.Fault{Down: true, On: []string{"manifests"}})
		repo := s.Host + "/app"
		c.sync(0, admin.Sync{Repo: repo})
		got := c.synced(0, repo)
		if got.State != admin.SyncBehind || !strings.Contains(got.Why, "cannot be reached") || got.TagsDone == 50 || got.Next.Sub(got.Ended) >= got.Every {
			t.Errorf("status %+v", got)
		}
		s.Break(registrytest.Fault{})
		if got := c.again(0, repo); got.State != admin.SyncCurrent || got.Moved != 50 {
			t.Errorf("status %+v", got)
		}
	})
}

// TestSyncBehindAMesh: an upstream for all names has its repositories synced under the same
// names, but for those that are the mesh's own.
func TestSyncBehindAMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		own := newImage(1000)
		c.push(0, "team/own", "v", own)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = "*" })
		image := s.Image("team/app", "amd64", []int{1000}, "v")
		s.Image("team/own", "amd64", []int{1001}, "v")
		c.sync(0, admin.Sync{Repo: "team/*"})
		if got := c.synced(0, "team/*"); got.State != admin.SyncCurrent || got.Moved != 1 || got.Repositories != 1 {
			t.Errorf("status %+v", got)
		}
		c.sync(0, admin.Sync{Repo: "team/app"})
		if got := c.synced(0, "team/app"); got.State != admin.SyncCurrent || got.Tags != 1 || got.Moved != 0 {
			t.Errorf("status %+v", got)
		}
		s.Break(registrytest.Fault{Down: true})
		if err := c.pullManifest(0, func(rest string) string { return "/v2/team/app" + rest }, image.Digest); err != nil {
			t.Error(err)
		}
		c.pull(0, "team/own", "v", own)
	})
}
