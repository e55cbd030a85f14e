package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestRealmIsBelowV2AndBothPathsIssueTokens(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.restrictTo("public/**")
		awaitRealm := func(i int, path string) {
			t.Helper()
			c.await("the realm "+path, func() error {
				got, err := c.try(i, http.MethodGet, "/v2/", nil)
				if challenge := got.header.Get("WWW-Authenticate"); !strings.Contains(challenge, `"`+c.url(i, path)+`"`) {
					return fmt.Errorf("challenge %q, error %v", challenge, err)
				}
				return nil
			})
		}
		awaitRealm(0, "/v2/token")
		awaitRealm(1, "/v2/token")

		c.nodes[1].Stop()
		c.nodes[0].Stop()
		c.restart(0)
		awaitRealm(0, "/v2/token")
		c.leader(0)
		for _, path := range []string{"/v2/token", "/token"} {
			var issued struct{ Token string }
			got := c.do(0, http.StatusOK, http.MethodGet, path+"?scope=repository:token:push", nil, "Authorization", annLogin)
			if err := json.Unmarshal(got.body, &issued); err != nil || got.header.Get("Cache-Control") != "no-store" {
				t.Fatalf("%s: %v, %v", path, got.header, err)
			}
			c.do(0, http.StatusAccepted, http.MethodPost, "/v2/token/blobs/uploads/", nil, "Authorization", "Bearer "+issued.Token)
		}
	})
}

func mountPath(to, from string, d digest.Digest) string {
	return "/v2/" + to + "/blobs/uploads/?mount=" + d.String() + "&from=" + from
}

func TestCachedLayerIsMounted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.add()
		hub := c.outside(0, registrytest.DockerHub)
		base := newImage(10_000)
		for _, blob := range base.blobs {
			hub.Blob(hub.Name("redis"), "application/octet-stream", blob)
		}
		hub.Manifest(hub.Name("redis"), oci.TypeImage, base.manifest, "7")
		from := hub.Host + "/" + hub.Name("redis")

		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+from+"/manifests/7", nil)
		c.do(0, http.StatusAccepted, http.MethodPost, mountPath("svc/one", from, base.largest()), nil) // only the upstream has it

		c.pull(0, from, "7", base)
		_ = hub.Close()
		c.do(1, http.StatusAccepted, http.MethodPost, mountPath("svc/one", from+"-other", base.largest()), nil)
		for d := range base.blobs {
			c.do(1, http.StatusCreated, http.MethodPost, mountPath("svc/one", from, d), nil)
		}
		c.do(1, http.StatusCreated, http.MethodPut, "/v2/svc/one/manifests/1", base.manifest, "Content-Type", oci.TypeImage)
		c.pull(0, "svc/one", "1", base)

		c.restrictTo("public/**")
		c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"name":"bob","kind":"user","password":"a long password"}`)...)
		const bobLogin = "Basic Ym9iOmEgbG9uZyBwYXNzd29yZA=="
		for readable, want := range map[string]int{"other": http.StatusAccepted, from: http.StatusCreated} {
			policy := fmt.Appendf(nil, "rules: [{who: [bob], repositories: [svc/two, %q], allow: [pull, push]}]", readable)
			c.operate(0, http.StatusOK, http.MethodPut, "policy", policy...)
			c.do(0, want, http.MethodPost, mountPath("svc/two", from, base.largest()), nil, "Authorization", bobLogin)
		}
	})
}

func TestMountOpensNoRestrictedBlob(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.add(func(cfg *Config) { cfg.Weight = 0 })
		secret := newImage(10_000)
		c.push(0, "hr/pay", "v", secret)
		c.lyingUpstream("portal.test", secret)
		c.restrictTo("portal.test/**")
		for i := range c.nodes {
			c.do(i, http.StatusOK, http.MethodGet, "/v2/portal.test/a/manifests/v", nil)
			c.do(i, http.StatusAccepted, http.MethodPost, mountPath("mine", "portal.test/a", secret.largest()), nil, "Authorization", annLogin)
		}
	})
}
