package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// sync adds a sync through node i, which begins it.
func (c *cluster) sync(i int, s Sync) {
	c.t.Helper()
	body, err := json.Marshal(s)
	if err != nil {
		c.t.Fatal(err)
	}
	var done SyncChange
	if err := json.Unmarshal(c.operate(i, http.StatusCreated, http.MethodPost, "syncs", body...).body, &done); err != nil || !done.Everywhere {
		c.t.Fatalf("%+v, %v", done, err)
	}
}

// syncStatus returns the status at node i of the sync of these repositories. It returns an error during an
// election, which callers wait out.
func (c *cluster) syncStatus(i int, repo string) (SyncStatus, error) {
	a, err := c.try(i, http.MethodGet, "/flotilla/v1/syncs/status", nil, "Authorization", "Bearer "+c.token(time.Now()))
	if err != nil {
		return SyncStatus{}, err
	}
	if a.status != http.StatusOK {
		return SyncStatus{}, fmt.Errorf("status of the syncs at node %d: %d, %s", i, a.status, a.body)
	}
	var s SyncsStatus
	if err := json.Unmarshal(a.body, &s); err != nil {
		return SyncStatus{}, err
	}
	for _, one := range s.Syncs {
		if one.Repo == repo {
			return one, nil
		}
	}
	return SyncStatus{}, fmt.Errorf("no sync of %s: %+v", repo, s)
}

// synced waits for the end of a sync's run, and returns its status. The wait begins anew whenever
// more tags are done, because a large sync can take minutes on a busy machine.
func (c *cluster) synced(i int, repo string) (s SyncStatus) {
	c.t.Helper()
	hasEnded := func() bool { return s.State == SyncCurrent || s.State == SyncBehind }
	for !hasEnded() {
		const tagsPerWait = 100
		next := s.TagsDone + tagsPerWait
		c.await("the end of the sync of "+repo, func() (err error) {
			s, err = c.syncStatus(i, repo)
			if err == nil && !hasEnded() && s.TagsDone < next {
				err = fmt.Errorf("%+v", s)
			}
			return err
		})
	}
	return s
}

// again runs a sync once more.
func (c *cluster) again(i int, repo string) SyncStatus {
	c.t.Helper()
	before := c.synced(i, repo)
	c.operate(i, http.StatusAccepted, http.MethodPost, "syncs/run?"+url.Values{"repo": {repo}}.Encode())
	c.await("another run of "+repo, func() error {
		s, err := c.syncStatus(i, repo)
		if err == nil && !s.Began.After(before.Began) {
			err = errors.New("the last run is told of")
		}
		return err
	})
	return c.synced(i, repo)
}

// mustPull pulls a mirrored image through each node, by its tag.
func (c *cluster) mustPull(s *registrytest.Server, name, tag string, want digest.Digest) {
	c.t.Helper()
	for i := range c.nodes {
		if err := c.pullMirrored(i, asNamed(s.Host, name), tag, want); err != nil {
			c.t.Errorf("node %d: %v", i, err)
		}
	}
}

// TestSync: tags that match are copied and held like pushed images, and come once. When
// one moves, the next run brings what is new. All is served while the upstream is down.
func TestSync(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		first, other := s.Image("app", "amd64", []int{1 << 20, 1000}, "3.1", "3"), s.Image("app", "arm64", []int{500}, "2.0")
		repo := s.Host + "/app"
		c.sync(1, Sync{Repo: repo, Tags: []string{"3", "3.*"}})
		if got := c.synced(2, repo); got.State != SyncCurrent || got.Tags != 2 || got.Moved != 2 || got.Failed != 0 || got.Succeeded.IsZero() {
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
		if got := c.again(0, repo); got.State != SyncCurrent || got.Moved != 1 || got.TagsDone != 2 {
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
