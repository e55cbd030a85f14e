package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// doAtHost is do at node 0, for a client that reaches it under another host name.
func (c *cluster) doAtHost(host string, want int, method, path string, body []byte, authorization string) answer {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), method, c.url(0, path), bytes.NewReader(body))
	if err != nil {
		c.t.Fatal(err)
	}
	req.Host, req.Header = host, http.Header{"Content-Type": {oci.TypeImage}}
	if authorization != "" {
		req.Header.Set("Authorization", authorization)
	}
	resp, err := simnet.Of(c.t).Client().Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != want {
		c.t.Fatalf("%s %s%s: %d, want %d: %s, %v", method, host, path, resp.StatusCode, want, b, err)
	}
	return answer{resp.StatusCode, resp.Header, b}
}

// TestTakeOver: the old names lead to one repository in every spelling, and only its rules apply.
func TestTakeOver(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const old, mesh = "old.example", "mesh.example"
		c := newCluster(t, 1, func(cfg *Config) { cfg.PublicURL = "http://" + mesh })
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host, u.CheckAfter = old, time.Hour })
		synced, untagged := s.Image("team/app", "amd64", []int{1000}, "v1"), s.Image("team/app", "amd64", []int{2000})
		s.Image("hr/pay", "amd64", []int{3000}, "v1")
		own := newImage(100)
		c.push(0, "team/app", "v1", own)
		wantText(t, c.operate(0, http.StatusConflict, http.MethodPut, "upstreams/takeover?host="+old).body, "no sync")
		for _, part := range []admin.Sync{{Repo: old + "/typo/**"}, {Repo: old + "/**", Tags: []string{"v2"}}, {Repo: old + "/**", Platforms: []string{"linux/amd64"}}} {
			c.sync(0, part)
			c.synced(0, part.Repo)
			wantText(t, c.operate(0, http.StatusConflict, http.MethodPut, "upstreams/takeover?host="+old).body, "only a part", part.Repo)
		}
		c.sync(0, admin.Sync{Repo: old + "/**"})
		c.synced(0, old+"/**")
		for ref, d := range map[string]digest.Digest{"v1": synced.Digest, untagged.Digest.String(): untagged.Digest} {
			if err := c.pullMirrored(0, asNamed(old, "team/app"), ref, d); err != nil {
				t.Fatal(err)
			}
		}
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/takeover?host="+old)
		s.Break(registrytest.Fault{Down: true})
		c.awaitAdopted(old + "/team/app")
		c.nodes[0].Stop()
		c.restart(0)
		wantText(t, c.operate(0, http.StatusOK, http.MethodGet, "syncs").body, `"syncs":[]`)
		for _, d := range []digest.Digest{synced.Digest, untagged.Digest} {
			if err := c.pullManifest(0, asNamed(old, "team/app"), d); err != nil {
				t.Error(err)
			}
		}

		c.restrictTo("public/**")
		c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"name":"bob","kind":"user","password":"a long password"}`)...)
		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"anonymous":{"pull":["team/**"]},"immutable":[{"repositories":["old.example/**"],"tags":["v1"]}],
		"rules":[{"who":["bob"],"repositories":["old.example/team/**","hr/**"],"allow":["pull","push","list"]}]}`)...)
		const bob = "Basic Ym9iOmEgbG9uZyBwYXNzd29yZA=="
		c.doAtHost(old, http.StatusUnauthorized, http.MethodGet, "/v2/team/app/manifests/v1", nil, "")
		c.doAtHost(old, http.StatusForbidden, http.MethodGet, "/v2/hr/pay/manifests/v1", nil, bob)
		c.doAtHost(old, http.StatusForbidden, http.MethodPost, "/v2/hr/pay/blobs/uploads/", nil, bob)

		// Docker asks the public URL for a token, with the names that it knows.
		challenge := c.doAtHost(old, http.StatusUnauthorized, http.MethodGet, "/v2/", nil, "").header.Get("WWW-Authenticate")
		query := url.Values{
			"service": regexp.MustCompile(`service="([^"]*)"`).FindStringSubmatch(challenge)[1:],
			"scope":   {"repository:team/app:pull,push", "repository:team/new:pull,push", "repository:hr/pay:pull"},
		}
		var issued struct{ Token string }
		if err := json.Unmarshal(c.doAtHost(mesh, http.StatusOK, http.MethodGet, "/token?"+query.Encode(), nil, bob).body, &issued); err != nil {
			t.Fatal(err)
		}
		token, img := "Bearer "+issued.Token, newImage(500)
		c.doAtHost(old, http.StatusForbidden, http.MethodGet, "/v2/hr/pay/manifests/v1", nil, token)
		c.doAtHost(old, http.StatusUnauthorized, http.MethodPost, "/v2/team/other/blobs/uploads/", nil, token)
		for d, blob := range img.blobs {
			location := c.doAtHost(old, http.StatusAccepted, http.MethodPost, "/v2/team/app/blobs/uploads/", nil, token).header.Get("Location")
			location = c.doAtHost(old, http.StatusCreated, http.MethodPut, location+"?digest="+d.String(), blob, token).header.Get("Location")
			c.doAtHost(old, http.StatusOK, http.MethodGet, location, nil, token)
		}
		c.doAtHost(old, http.StatusCreated, http.MethodPut, "/v2/team/app/manifests/v2", img.manifest, token)
		c.doAtHost(old, http.StatusForbidden, http.MethodPut, "/v2/team/app/manifests/v1", img.manifest, token)
		for _, at := range [][2]string{
			{old + ":80", "/v2/team/app/manifests/v2"}, {old, "/v2/team/app/manifests/v2?ns=" + old}, {mesh, "/v2/team/app/manifests/v2?ns=" + old},
			{old, "/v2/old.example/team/app/manifests/v2"}, {mesh, "/v2/old.example/team/app/manifests/v2"}, {mesh, "/old.example/v2/team/app/manifests/v2"},
		} {
			wantText(t, c.doAtHost(at[0], http.StatusOK, http.MethodGet, at[1], nil, token).body, string(img.manifest))
		}
		wantText(t, c.doAtHost(mesh, http.StatusOK, http.MethodGet, "/v2/team/app/tags/list", nil, "").body, `["v1"]`)
		wantText(t, c.doAtHost(old, http.StatusOK, http.MethodGet, "/v2/team/app/manifests/v1?ns="+mesh, nil, "").body, string(own.manifest))
		location := c.doAtHost(old, http.StatusAccepted, http.MethodPost, "/v2/hr/x/blobs/uploads/?ns="+mesh, nil, bob).header.Get("Location")
		c.doAtHost(old, http.StatusNoContent, http.MethodGet, location, nil, bob)

		mount := func(want int, from string, d digest.Digest) {
			t.Helper()
			c.doAtHost(old, want, http.MethodPost, "/v2/team/new/blobs/uploads/?mount="+d.String()+"&from="+from, nil, token)
		}
		var pay struct{ Layers []oci.Descriptor }
		if err := json.Unmarshal(c.doAtHost(old, http.StatusOK, http.MethodGet, "/v2/hr/pay/manifests/v1", nil, annLogin).body, &pay); err != nil {
			t.Fatal(err)
		}
		mount(http.StatusCreated, "team/app", img.largest())
		mount(http.StatusAccepted, "hr/pay", pay.Layers[0].Digest)

		wantText(t, c.doAtHost(old, http.StatusOK, http.MethodGet, "/v2/team/app/tags/list", nil, bob).body, `{"name":"team/app","tags":["v1","v2"]}`)
		wantText(t, c.doAtHost(old, http.StatusOK, http.MethodGet, "/v2/_catalog?n=1", nil, bob).body, `["team/app"]`)
		first := c.doAtHost(old, http.StatusOK, http.MethodGet, "/v2/_catalog?n=1", nil, annLogin)
		wantText(t, first.body, `["hr/pay"]`)
		next, _, _ := strings.Cut(strings.TrimPrefix(first.header.Get("Link"), "<"), ">")
		wantText(t, c.doAtHost(old, http.StatusOK, http.MethodGet, next, nil, annLogin).body, `["team/app"]`)

		// The old registry's manifest names a private layer of the mesh, which it has never sent.
		secret := newImage(5000)
		for d, blob := range secret.blobs {
			c.doAtHost(mesh, http.StatusCreated, http.MethodPost, "/v2/hr/own/blobs/uploads/?digest="+d.String(), blob, bob)
		}
		c.lyingUpstream("portal.test", secret)
		c.doAtHost(mesh, http.StatusOK, http.MethodGet, "/v2/portal.test/a/manifests/v", nil, annLogin)
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/takeover?host=portal.test&force=")
		c.awaitAdopted("portal.test/a")
		c.doAtHost("portal.test", http.StatusNotFound, http.MethodGet, "/v2/a/blobs/"+secret.largest().String(), nil, annLogin)
	})
}

// TestWildcardFromSyncToTakeOver follows a site through a filtered sync of everything, a deleted tag,
// an image that is loaded while it is cut off, and a take-over by the configuration document.
func TestWildcardFromSyncToTakeOver(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "own", "v1", newImage(100))
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host, u.CheckAfter = "*", time.Hour })
		s.Image("own", "amd64", []int{10}, "1.0")
		s.Image("app", "amd64", []int{1000}, "1.9.0")
		newest, cached := s.Image("app", "amd64", []int{1001}, "1.10.0"), s.Image("app", "amd64", []int{1002}, "2.0.0-rc1", "dev", "gone")
		sbom := s.Image("app", "amd64", []int{11}, dashed(newest.Digest)+".sbom")
		signature := s.Image("app", "amd64", []int{12}, dashed(sbom.Digest)+".sig")
		c.addUpstream(0, admin.Upstream{Host: "other.example", Offline: true})
		s.Image("other.example/inner", "amd64", []int{13}, "1.0")
		c.sync(0, admin.Sync{Repo: "**", Newest: 1})
		if got := c.synced(0, "**"); got.State != admin.SyncCurrent || got.Tags != 1 || got.Shadowed != 2 {
			t.Fatalf("status %+v", got)
		}
		wantText(t, c.operate(0, http.StatusConflict, http.MethodPut, "upstreams/takeover?host=*").body, "already uses")
		pull := func(tag string, d digest.Digest) {
			t.Helper()
			if err := c.pullMirrored(0, func(rest string) string { return "/v2/app" + rest }, tag, d); err != nil {
				t.Error(err)
			}
		}
		pull("1.10.0", newest.Digest)
		pull("dev", cached.Digest)
		pull("gone", cached.Digest)

		page := c.do(0, http.StatusOK, http.MethodGet, "/images/app:gone", nil, "Accept", "text/html").body
		wantText(t, page, "cannot be restored")
		if bytes.Contains(page, []byte("you can restore")) {
			t.Error("the page promises an undo")
		}
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/gone", nil)
		wantText(t, c.operate(0, http.StatusOK, http.MethodGet, "history?tag=gone").body, `"final":true`)

		s.Break(registrytest.Fault{Down: true})
		loaded := newImage(100)
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/offline?host=*")
		c.push(0, "app", "1.10.0", loaded)
		c.pull(0, "app", "1.10.0", loaded)
		c.operate(0, http.StatusOK, http.MethodDelete, "upstreams/offline?host=*")
		c.pull(0, "app", "1.10.0", loaded)
		c.do(0, http.StatusForbidden, http.MethodPost, "/v2/app/blobs/uploads/", nil)

		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`upstreams: [{host: "*", url: "`+s.URL+`", takenOver: true}]`)...)
		c.nodes[0].mirror.FinishTakeOvers(t.Context())
		c.awaitAdopted("app")
		pull("dev", cached.Digest)
		pull(dashed(sbom.Digest)+".sig", signature.Digest)
		c.push(0, "team/new", "v1", loaded)
		host := strings.TrimPrefix(s.URL, "http://")
		for _, form := range []func(string) string{asNamed(host, "team/new"), func(rest string) string { return "/v2/" + strings.ReplaceAll(host, ":", "_") + "/team/new" + rest }} {
			if err := c.pullMirrored(0, form, "v1", loaded.digest); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestSyncOfOldRegistry: nothing that a registry cannot deliver stops a run, or passes unreported.
func TestSyncOfOldRegistry(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := registry(t, registrytest.Plain)
		target, err := url.Parse(s.URL)
		if err != nil {
			t.Fatal(err)
		}
		proxy := newProxy(t, target)
		front := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.URL.Path, "/manifests/broken") { // as distribution 3 answers for schema 1
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			proxy.ServeHTTP(w, r)
		}))
		t.Cleanup(front.Close)
		for i := range 30 {
			s.Manifest("b", "application/vnd.docker.distribution.manifest.v1+json", []byte(`{"schemaVersion":1,"fsLayers":[]}`), fmt.Sprint("old", i))
		}
		for i := range 12 {
			s.Image("a", "amd64", []int{10}, fmt.Sprint("broken", i))
		}
		amd, arm := s.Image("c", "amd64", []int{1000}), s.Image("elsewhere", "arm64", []int{1001})
		s.Tag("elsewhere", "v", arm.Digest)
		index := s.Index("c", []oci.Descriptor{amd, arm}, "v")
		c.addUpstream(0, admin.Upstream{Host: "old.example", URL: front.URL})
		c.sync(0, admin.Sync{Repo: "old.example/**"})
		got := c.synced(0, "old.example/**")
		if got.State != admin.SyncBehind || got.Moved != 2 || got.Skipped != 30 || got.Failed != 42 || len(got.Failures) != 42 || got.Partial != 1 {
			t.Errorf("status %+v", got)
		}
		wantText(t, fmt.Append(nil, got.Failures), "schema 1")
		wantText(t, c.operate(0, http.StatusOK, http.MethodGet, "status").body, "1 sync is behind")
		wantText(t, c.do(0, http.StatusOK, http.MethodGet, "/", nil, "Accept", "text/html").body, "1 sync is behind")
		wantText(t, c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body, `flotilla_sync_behind{sync="old.example/**"} 1`, "flotilla_sync_added_timestamp_seconds{")
		wantText(t, c.operate(0, http.StatusConflict, http.MethodPut, "upstreams/takeover?host=old.example").body, "--force")
		if err := c.pullMirrored(0, asNamed("old.example", "c"), "v", index.Digest); err != nil {
			t.Error(err)
		}

		c.sync(0, admin.Sync{Repo: "old.example/**", Tags: []string{"v"}, Platforms: []string{"linux/amd64", "linux/arm64"}})
		if got := c.synced(0, "old.example/**"); got.State != admin.SyncBehind || !strings.Contains(fmt.Sprint(got.Failures), "the image for linux/arm64") {
			t.Errorf("without a selected platform: %+v", got)
		}

		opens := time.Now().UTC().Add(2 * time.Hour)
		c.sync(0, admin.Sync{Repo: "old.example/**", ExcludeTags: []string{"old*", "broken*"}, Platforms: []string{"linux/amd64"}, Hours: opens.Format("15:04-") + opens.Add(time.Hour).Format("15:04")})
		c.nodes[0].mirror.StartSyncs(t.Context())
		if got, err := c.syncStatus(0, "old.example/**"); err != nil || got.State != admin.SyncWaiting || got.Next.Before(opens.Add(-time.Minute)) {
			t.Errorf("outside its hours: %+v, %v", got, err)
		}
		c.operate(0, http.StatusAccepted, http.MethodPost, "syncs/run?repo=old.example/**")
		if got := c.synced(0, "old.example/**"); got.State != admin.SyncCurrent {
			t.Errorf("status %+v", got)
		}
	})
}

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
		old.addUser("ann", true)

		c.addUpstream(0, admin.Upstream{Host: "old.test", URL: old.url(0, ""), Username: "ann", Password: "a long password"})
		c.sync(0, admin.Sync{Repo: "old.test/**"})
		c.synced(0, "old.test/**")
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/takeover?host=old.test")
		old.nodes[0].Stop()
		for repo, img := range images {
			c.pull(0, "old.test/"+repo, "v1", img)
		}
	})
}
