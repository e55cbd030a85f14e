package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestSync: tags that match are copied and held like pushed images, and come once. When
// one moves, the next run brings what is new. All is served while the upstream is down.
func TestSync(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		first, other := s.Image("app", "amd64", []int{1 << 20, 1000}, "3.1", "3"), s.Image("app", "arm64", []int{500}, "2.0")
		repo := s.Host + "/app"
		c.sync(1, admin.Sync{Repo: repo, Tags: []string{"3", "3.*"}})
		if got := c.synced(2, repo); got.State != admin.SyncCurrent || got.Tags != 2 || got.Moved != 2 || got.Failed != 0 || got.Succeeded.IsZero() {
			t.Errorf("status %+v", got)
		}
		for d := range s.Counts().Sent {
			c.await("as many copies as of pushed blobs", func() error {
				if n := len(c.holders(d, c.others())); n < c.nodes[0].catalog.Cluster().Replicas {
					return fmt.Errorf("%d", n)
				}
				return nil
			})
		}
		once(t, s)

		second := s.Image("app", "amd64", []int{1 << 20, 2000}, "3")
		s.Reset()
		if got := c.again(0, repo); got.State != admin.SyncCurrent || got.Moved != 1 || got.TagsDone != 2 {
			t.Errorf("status %+v", got)
		}
		once(t, s)
		s.Reset()
		if got := c.again(0, repo); got.Moved != 0 || len(s.Counts().Pulls) != 0 || len(s.Counts().Sent) != 0 {
			t.Errorf("status %+v, counts %+v", got, s.Counts())
		}

		s.Break(registrytest.Fault{Down: true})
		c.mustPull(s, "app", "3.1", first.Digest)
		c.mustPull(s, "app", "3", second.Digest)
		if err := c.pullMirrored(0, asNamed(s.Host, "app"), "2.0", other.Digest); err == nil {
			t.Error("a tag was copied that does not match")
		}
		metrics := string(c.do(1, http.StatusOK, http.MethodGet, "/metrics", nil).body)
		if !strings.Contains(metrics, `flotilla_sync_last_success_timestamp_seconds{sync="`+repo+`"}`) || !strings.Contains(metrics, `flotilla_sync_failed_tags{sync="`+repo+`"} 0`) {
			t.Error("metrics lack the sync")
		}
		bytes := int64(0)
		for _, n := range c.nodes {
			for _, count := range n.mirror.Counts() {
				bytes += count.Received["sync"]
				if count.Received["pull"] > 0 {
					t.Errorf("counted as pulls: %+v", count)
				}
			}
		}
		if bytes < 1<<20 {
			t.Errorf("%d bytes counted for syncs", bytes)
		}
	})
}

// noSyncRuns returns an error while node i runs a sync, even one that has been removed.
func (c *cluster) noSyncRuns(i int) error {
	w := httptest.NewRecorder()
	c.nodes[i].peerRoutes().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/node/mirror/syncs", strings.NewReader("{}")))
	if running := strings.TrimSpace(w.Body.String()); running != "{}" {
		return fmt.Errorf("running: %s", running)
	}
	return nil
}

// TestRemovedSyncStops: a run whose sync is removed prunes no tag, copies no image, and stores no outcome.
func TestRemovedSyncStops(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		image := s.Image("app", "amd64", []int{1000}, "stays", "gone")
		c.sync(0, admin.Sync{Repo: repo, Prune: true})
		c.synced(0, repo)
		c.await("the end of the first run", func() error { return c.noSyncRuns(0) })

		s.Tag("app", "gone", "")
		added := s.Image("app", "amd64", []int{1001}, "new")
		hold := make(chan struct{})
		release := sync.OnceFunc(func() { close(hold) })
		defer release()
		s.Reset()
		s.Break(registrytest.Fault{Hold: hold, On: []string{"tags"}})
		query := url.Values{"repo": {repo}}.Encode()
		c.operate(0, http.StatusAccepted, http.MethodPost, "syncs/run?"+query)
		c.await("the request for the tags", func() error {
			if got := s.Counts().Requests; got["GET tags"] == 0 {
				return fmt.Errorf("%v", got)
			}
			return nil
		})
		c.operate(0, http.StatusOK, http.MethodDelete, "syncs?"+query)
		release()
		c.await("the end of the second run", func() error { return c.noSyncRuns(0) })
		if err := c.tagged(repo, "gone", image.Digest); err != nil {
			t.Errorf("the tag was pruned: %v", err)
		}
		if c.tagged(repo, "new", added.Digest) == nil {
			t.Error("a tag was copied")
		}
		if err := c.noSettings(0, "synced/"); err != nil {
			t.Error(err)
		}

		// Earlier versions left such outcomes behind.
		if _, err := c.nodes[0].catalog.Change(t.Context(), "", metadata.Change{Key: "synced/0123", Value: []byte("{}")}); err != nil {
			t.Fatal(err)
		}
		c.nodes[0].mirror.StartSyncs(t.Context())
		if err := c.noSettings(0, "synced/"); err != nil {
			t.Error(err)
		}
	})
}
