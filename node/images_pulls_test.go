package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// collectPulls has all nodes commit their pulls.
func (c *cluster) collectPulls() {
	c.t.Helper()
	c.await("the pulls of all nodes", func() error {
		unreachable, err := c.nodes[0].pulls.Collect(c.t.Context())
		if len(unreachable) > 0 {
			return fmt.Errorf("%v did not answer", unreachable)
		}
		return err
	})
}

// isPulled reports whether node 0 has a record of a pull of the manifest d.
func (c *cluster) isPulled(repo string, d digest.Digest) bool {
	c.t.Helper()
	var use metadata.Use
	if err := c.nodes[0].catalog.ViewTags(func(view *metadata.TagView) (err error) {
		use, err = view.Use(repo, d)
		return err
	}); err != nil {
		c.t.Fatal(err)
	}
	return !use.Pulled.IsZero()
}

// withoutMidnight makes the period of pulls so long that none ends during a test.
func withoutMidnight(cfg *Config) { cfg.Unused = 1000 * 24 * time.Hour }

func TestManyPullsMakeOneLogEntry(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, steady, withoutMidnight)
		img := newImage(100)
		c.push(0, "app", "v1", img)
		c.collectPulls()
		countEntries := func(during func()) uint64 {
			before := c.nodes[0].catalog.Status().Proposals
			during()
			c.collectPulls()
			return c.nodes[0].catalog.Status().Proposals - before
		}
		if n := countEntries(func() {}); n != 0 {
			t.Errorf("an idle mesh made %d entries", n)
		}
		if n := countEntries(func() {
			for i := range 10_000 {
				c.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v1", nil)
				if i%1000 == 0 {
					c.collectPulls()
				}
			}
		}); n != 1 || !c.isPulled("app", img.digest) {
			t.Errorf("10,000 pulls made %d entries", n)
		}
		if n := countEntries(func() { c.pull(1, "app", "v1", img) }); n != 0 {
			t.Errorf("a pull at another node made %d more entries", n)
		}
	})
}

func TestEveryFormOfPullCounts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		for _, row := range []struct {
			name, method string
			ref          func(signedIndex) string
		}{
			{"HEAD of a tag", http.MethodHead, func(signedIndex) string { return "v1" }},
			{"digest", http.MethodGet, func(s signedIndex) string { return s.index.digest.String() }},
			{"one platform", http.MethodGet, func(s signedIndex) string { return s.platforms[1].digest.String() }},
		} {
			s := c.pushSignedIndex("v1")
			c.do(0, http.StatusOK, row.method, "/v2/app/manifests/"+row.ref(s), nil)
			c.collectPulls()
			if c.readTagInfo(0, "app", "v1").LastPull.IsZero() {
				t.Errorf("%s does not count", row.name)
			}
		}
		upstream := c.outside(0, registrytest.Plain)
		cached := upstream.Image("app", "amd64", []int{100}, "v1")
		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+upstream.Host+"/app/manifests/v1", nil)
		c.collectPulls()
		if !c.isPulled(upstream.Host+"/app", cached.Digest) {
			t.Error("the pull that fills the cache does not count")
		}
	})
}

func TestPullsInACutOffZoneCount(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, firewall := newFirewalledCluster(t, "ab", 1)
		beforeRestart, afterRestart := newImage(100), newImage(100)
		c.push(0, "app", "before", beforeRestart)
		c.push(0, "app", "after", afterRestart)
		if err := c.nodes[1].catalog.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		pullCutOff := func(tag string) {
			c.await("a pull without a leader", func() error {
				a, err := c.try(1, http.MethodGet, "/v2/app/manifests/"+tag, nil)
				if err == nil && a.status != http.StatusOK {
					err = errors.New(string(a.body))
				}
				return err
			})
		}
		firewall.block("a>b", "b>a")
		pullCutOff("before")
		if unreachable, _ := c.nodes[0].pulls.Collect(t.Context()); len(unreachable) != 1 || c.isPulled("app", beforeRestart.digest) {
			t.Fatalf("the zone is not cut off: %v", unreachable)
		}
		c.nodes[1].Stop()
		c.nodes[1] = c.start(c.cfgs[1])
		pullCutOff("after")
		firewall.block()
		c.await("the pulls to be recorded", func() error {
			if !c.isPulled("app", beforeRestart.digest) || !c.isPulled("app", afterRestart.digest) {
				return errors.New("they are not")
			}
			if _, err := os.Stat(c.nodes[1].dataDir.Path("pulls.json")); err == nil {
				return errors.New("their file is left")
			}
			return nil
		})
	})
}

func TestIgnoredAccountsDoNotCountAsPulls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		img := newImage(100)
		c.push(0, "app", "v1", img)
		c.addAnnAndCI()
		for _, ignored := range []string{"ci", "ann"} {
			c.applyDocument("settings: {ignorePullsBy: [" + ignored + "]}\nrules: [{who: [ci], repositories: [app], allow: [pull]}]")
			c.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v1", nil, "Authorization", ciLogin)
			c.do(0, http.StatusOK, http.MethodHead, "/v2/app/manifests/v1", nil, "Authorization", c.fetchPullToken(ciLogin))
			c.do(0, http.StatusUnauthorized, http.MethodGet, "/v2/app/manifests/v1", nil)
			c.collectPulls()
			if got := c.isPulled("app", img.digest); got != (ignored != "ci") {
				t.Errorf("with %s ignored, pulled is %v", ignored, got)
			}
		}
	})
}

// fetchPullToken exchanges a login for the Authorization header with which a client pulls from app.
func (c *cluster) fetchPullToken(login string) string {
	c.t.Helper()
	_, realm, _ := strings.Cut(c.do(0, http.StatusUnauthorized, http.MethodGet, "/v2/", nil).header.Get("Www-Authenticate"), `realm="`)
	realm, _, _ = strings.Cut(realm, `"`)
	var issued struct{ Token string }
	if err := json.Unmarshal(c.do(0, http.StatusOK, http.MethodGet, realm+"?scope=repository:app:pull", nil, "Authorization", login).body, &issued); err != nil {
		c.t.Fatal(err)
	}
	return "Bearer " + issued.Token
}

func TestInternalReadsAreNotPulls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := c.pushSignedIndex("v1")
		d := s.index.digest.String()
		for _, path := range []string{"/", "/images", "/images/app", "/images/app:v1", "/images/app@" + d, "/download?repo=app&ref=" + d + "&digest=" + d} {
			c.readPage(http.StatusOK, path)
		}
		for _, path := range []string{"inspect?repo=app&ref=v1", "tags?repo=app"} {
			c.operate(1, http.StatusOK, http.MethodGet, path)
		}
		c.where(1, "app", "v1")
		c.backup(1, "")
		if _, err := c.webhookClient(1).SetTag(t.Context(), "app", "v1", "v2"); err != nil {
			t.Fatal(err)
		}
		upstream := c.outside(0, registrytest.Plain)
		synced := upstream.Image("app", "amd64", []int{100}, "v1")
		c.sync(0, admin.Sync{Repo: upstream.Host + "/app", Tags: []string{"v1"}})
		c.synced(0, upstream.Host+"/app")
		c.collectPulls()
		for _, m := range s.manifests() {
			if c.isPulled("app", m.digest) {
				t.Errorf("%s counts as pulled", m.manifest)
			}
		}
		if c.isPulled(upstream.Host+"/app", synced.Digest) {
			t.Error("a sync counts as a pull")
		}
	})
}

// BenchmarkManifestGet measures a repeated pull in a whole node, with the recorder of pulls, but without a connection.
func BenchmarkManifestGet(b *testing.B) {
	n, err := Start(b.Context(), Config{
		Name: "n0", Data: b.TempDir(), Listen: "127.0.0.1:0", PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0",
		Weight: 1, Quick: true, Log: slog.New(slog.DiscardHandler), adjustTiming: toleratePauses,
	})
	if err != nil {
		b.Fatal(err)
	}
	defer n.Stop()
	send := func(method, body string) int {
		r, w := httptest.NewRequest(method, "/v2/app/manifests/v1", strings.NewReader(body)), httptest.NewRecorder()
		r.Header.Set("Content-Type", oci.TypeIndex)
		n.publicServer.Handler.ServeHTTP(w, r)
		return w.Code
	}
	for deadline := time.Now().Add(patience); send(http.MethodPut, `{"schemaVersion":2,"manifests":[]}`) != http.StatusCreated; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			b.Fatal("the node accepts no push")
		}
	}
	b.ReportAllocs()
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if status := send(http.MethodGet, ""); status != http.StatusOK {
				b.Error(status)
				return
			}
		}
	})
}
