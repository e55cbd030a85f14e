package node

import (
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// A mesh with public repositories lists those to an anonymous client, without a challenge.
func TestMigrationFromAMeshCopiesPrivateRepositories(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old, c := newCluster(t, 1), newCluster(t, 1)
		images := map[string]image{"public/a": newImage(100), "team/b": newImage(100), "team/c": newImage(100)}
		for repo, img := range images {
			old.push(0, repo, "v1", img)
		}
		old.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"anonymous":{"pull":["public/**"]}}`)...)
		old.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"name":"ann","kind":"user","password":"a long password"}`)...)

		c.addUpstream(0, Upstream{Host: "old.test", URL: old.url(0, ""), Username: "ann", Password: "a long password"})
		c.sync(0, Sync{Repo: "old.test/**"})
		c.synced(0, "old.test/**")
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/takeover?host=old.test")
		old.nodes[0].Stop()
		for repo, img := range images {
			c.pull(0, "old.test/"+repo, "v1", img)
		}
	})
}
