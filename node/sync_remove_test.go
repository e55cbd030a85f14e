package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// noSettings returns an error if node i has a setting whose key has this prefix.
func (c *cluster) noSettings(i int, prefix string) error {
	stored, err := c.nodes[i].catalog.Settings(prefix)
	if err == nil && len(stored) > 0 {
		err = fmt.Errorf("%s is %s", stored[0].Key, stored[0].Value)
	}
	return err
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
		c.sync(0, Sync{Repo: repo, Prune: true})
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
