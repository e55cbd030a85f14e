package node

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestWorkloadLoginAcrossTheMesh: a follower learns a rotated key through the leader, and shares the
// robot's last use. It keeps the keys when the issuer and the quorum are gone, also across a restart.
func TestWorkloadLoginAcrossTheMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ci := idptest.New(t, nil)
		c := newCluster(t, 3)
		img := newImage(64)
		c.await("a push", func() error { return c.tryPush(0, "app", "v1", img) })
		follower := c.others(c.leader(0, 1, 2))[0]
		document := fmt.Appendf(nil, `
rules: [{who: [ci], repositories: [app], allow: [pull]}]
limits: {wrongPasswords: 1000}
robots: [{name: ci}]
trust: [{issuer: %q, ca: %q, audience: flotilla, robots: [{robot: ci, claims: {sub: subject}}]}]`, ci.URL, ci.CA)
		c.await("the document", func() error {
			n := c.nodes[follower]
			_, _, err := api.Document(n.catalog, n.auth, n.featureSections()).Apply(t.Context(), document, settings.ApplyOptions{})
			return err
		})
		manifest := "/v2/app/manifests/" + img.digest.String()
		token := ci.Sign(nil)
		login := func() string { return "Basic " + base64.StdEncoding.EncodeToString([]byte("ci:"+token)) }
		pull := func() error {
			a, err := c.try(follower, http.MethodGet, manifest, nil, "Authorization", login())
			if err == nil && a.status != http.StatusOK {
				err = fmt.Errorf("%d: %s", a.status, a.body)
			}
			return err
		}
		c.await("a pull", pull)
		c.do(follower, http.StatusUnauthorized, http.MethodGet, manifest, nil)
		ci.Rotate()
		token = ci.Sign(nil)
		c.await("a pull with the new key", pull)

		tasks := c.nodes[follower].authFeature().jobs
		saveLastUse := tasks[slices.IndexFunc(tasks, func(task job) bool { return task.name == "note used accounts" })]
		c.await("the robot's last use at another node", func() error {
			saveLastUse.run(t.Context())
			accounts, err := c.nodes[c.others(follower)[0]].auth.Accounts()
			if err == nil && (len(accounts) != 1 || accounts[0].LastUsed.IsZero()) {
				err = fmt.Errorf("the accounts are %+v", accounts)
			}
			return err
		})

		c.await("the first token key", func() error {
			keys, err := api.Settings(c.nodes[follower].catalog).List("auth/token-keys")
			if err == nil && len(keys) == 0 {
				err = errors.New("the leader has created none")
			}
			return err
		})

		ci.SetDown(true)
		for _, i := range c.others(follower) {
			c.nodes[i].crash()
		}
		c.await("a pull without a quorum", pull)
		c.nodes[follower].crash()
		c.nodes[follower] = c.start(c.cfgs[follower])
		c.await("a pull after a restart", pull)
		c.do(follower, http.StatusOK, http.MethodGet, "/token?scope=repository:app:pull", nil, "Authorization", login())
	})
}
