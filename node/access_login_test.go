package node

import (
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestSayWhoMay: a node that others reach says what anybody may do there, of the
// mesh that it joins and not of what it knew before.
func TestSayWhoMay(t *testing.T) {
	t.Parallel()
	const anybody, plain = "other machines get only what anonymous.pull lists", "accepts passwords over plain HTTP"
	for _, row := range []struct {
		name       string
		accounts   bool
		says, lies string
	}{
		{"a mesh without accounts", false, anybody, plain},
		{"a mesh with accounts", true, plain, anybody},
	} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1)
				if row.accounts {
					if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", true); err != nil {
						t.Fatal(err)
					}
				}
				var log logRecord
				c.add(func(cfg *Config) {
					cfg.Listen, cfg.Log = "0.0.0.0:0", slog.New(slog.NewTextHandler(&log, nil))
				})
				c.await("what the node says", func() error {
					if len(log.with(row.says)) == 0 {
						return errors.New("it has not said " + row.says)
					}
					return nil
				})
				if got := log.with(row.lies); len(got) > 0 {
					t.Errorf("it says %q", got)
				}
			})
		})
	}
}

// TestMountFromAnyRepository: a node mounts a blob that another node took a moment ago,
// though the account has to be allowed to read it and the client names no repository.
func TestMountFromAnyRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", true); err != nil {
			t.Fatal(err)
		}
		login := []string{"Authorization", "Basic " + base64.StdEncoding.EncodeToString([]byte("root:rootrootroot"))}
		c.await("the account at every node", func() error {
			for i := range c.nodes {
				if a, err := c.try(i, http.MethodGet, "/v2/", nil, login...); err != nil || a.status != http.StatusOK {
					return fmt.Errorf("node %d answers %d (%v)", i, a.status, err)
				}
			}
			return nil
		})
		for i := range 30 {
			blob := fmt.Appendf(nil, "blob %d", i)
			d := digest.FromBytes(blob).String()
			c.do(i%3, http.StatusCreated, http.MethodPost, "/v2/team/base/blobs/uploads/?digest="+d, blob, login...)
			c.do((i+1)%3, http.StatusCreated, http.MethodPost, "/v2/team/app/blobs/uploads/?mount="+d, nil, login...)
		}
	})
}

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
