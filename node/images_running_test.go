package node

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// awaitMachines waits until node i's JSON list, followed by its summary, has all texts.
func (c *cluster) awaitMachines(i int, texts ...string) {
	c.t.Helper()
	c.await("the list of machines", func() error {
		var list admin.MachineList
		a, _ := c.try(i, http.MethodGet, "/flotilla/v1/machines", nil, "Authorization", "Bearer "+c.token(time.Now()))
		_ = json.Unmarshal(a.body, &list) // a refusal lacks the texts
		for _, text := range texts {
			if got := string(a.body) + list.Summary.String(); !strings.Contains(got, text) {
				return fmt.Errorf("no %q in %s", text, got)
			}
		}
		return nil
	})
}

// pullOthers pulls n images of 400 KiB that nothing runs, and calls between after each.
func (c *cluster) pullOthers(s *registrytest.Server, n int, between func()) {
	c.t.Helper()
	for i := range n {
		name := fmt.Sprint("other", i)
		if err := c.pullMirrored(0, asNamed(s.Host, name), "v", s.Image(name, "amd64", []int{400 << 10}, "v").Digest); err != nil {
			c.t.Fatal(err)
		}
		between()
	}
}

// The images ran before the mesh existed, and one tag has moved since. They outlast the upstream and the leader, although
// the mesh keeps one copy of other blobs.
func TestRunningImagesSurviveUpstreamAndNode(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas = 1 })
		s := c.outside(0, registrytest.Plain)
		unused := s.Image("app", "amd64", []int{500})
		old := s.Index("app", []oci.Descriptor{s.Image("app", "s390x", []int{1000, 1001}), unused})
		moved := s.Index("app", []oci.Descriptor{s.Image("app", "s390x", []int{2000, 2001})}, "latest")
		db := s.Image("db", "amd64", []int{10, 20, 30, 40, 50}, "1")
		c.reportRunning(1, "m1", admin.RunningImage{Name: s.Host + "/app", Digest: old.Digest, Platform: "linux/s390x"})
		c.reportRunning(2, "m2", admin.RunningImage{Name: s.Host + "/db:1"})
		const summary = "2 of 2 running images are stored; 2 of 2 Kubernetes nodes pull through the mesh"
		c.awaitMachines(0, summary)
		wantText(t, c.do(0, http.StatusOK, http.MethodGet, "/", nil, "Accept", "text/html").body, summary)
		if _, err := c.nodes[0].catalog.ManifestHere(s.Host+"/app", unused.Digest); err == nil {
			t.Error("a platform that no machine has was fetched")
		}
		leader := c.leader(0, 1, 2)
		c.await("the metrics", func() error {
			if text := c.do(leader, http.StatusOK, http.MethodGet, "/metrics", nil).body; !strings.Contains(string(text), "flotilla_running_images_held 2") {
				leader = c.leader(0, 1, 2)
				return errors.New("they lack the held images")
			}
			return nil
		})

		s.Break(registrytest.Fault{Down: true})
		c.nodes[leader].crash()
		left := c.others(leader)[0]
		c.expectMirrored(left, s, "app", old.Digest.String(), old)
		c.expectMirrored(left, s, "app", "latest", moved)
		c.expectMirrored(left, s, "db", "1", db)

		s.Break(registrytest.Fault{})
		s.Image("late", "amd64", []int{60}, "v")
		c.restart(leader)
		c.reportRunning(left, "m1", admin.RunningImage{Name: s.Host + "/late:v"})
		c.reportRunning(left, "m2")
		c.awaitMachines(leader, "1 of 1 running images are stored", "/late:v")
	})
}

func TestRunningImagesAreNotCache(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]func(*Config){
		"capacity": func(cfg *Config) { cfg.Capacity = "4MiB" },
		"floor":    func(cfg *Config) { cfg.MinFree = "100%" },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1, steady, limit)
				s := c.outside(0, registrytest.Plain)
				db := s.Image("db", "amd64", []int{1100 << 10}, "1")
				c.reportRunning(0, "m1", admin.RunningImage{Name: s.Host + "/db:1", Digest: db.Digest})
				c.awaitMachines(0, "1 of 1 running images are stored")
				once(t, s)
				c.nodes[0].Stop()
				c.restart(0)
				if name == "floor" { // smaller blobs are spared for ten seconds
					c.expectMirrored(0, s, "large", "v", s.Image("large", "amd64", []int{1200 << 10}, "v"))
				} else {
					c.pullOthers(s, 10, func() {})
				}
				c.await("an eviction", func() error {
					if c.nodes[0].blobs.Stats().Evicted == 0 {
						return errors.New("nothing was evicted")
					}
					return nil
				})
				s.Break(registrytest.Fault{Down: true})
				c.expectMirrored(0, s, "db", "1", db)
				c.awaitMachines(0, "1 of 1 running images are stored; no Kubernetes node has reported recently")
			})
		})
	}
}

func TestRunningImagesLeaveRoom(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, steady, func(cfg *Config) { cfg.Capacity = "4MiB" })
		s := c.outside(0, registrytest.Plain)
		s.Image("a", "amd64", []int{1700 << 10}, "v")
		s.Image("b", "amd64", []int{1700 << 10}, "v")
		c.reportRunning(0, "m1", admin.RunningImage{Name: s.Host + "/a:v"}, admin.RunningImage{Name: s.Host + "/b:v"})
		c.awaitMachines(0, "1 of 2 running images are stored", "more than 75 %")
		img := newImage(1 << 20)
		c.await("a push", func() error { return c.tryPush(0, "own", "v", img) })
	})
}

func TestRetentionSparesRunningImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = unused })
		n, first, second, idle := c.nodes[0], newImage(100), newImage(101), newImage(102)
		c.push(0, "app", "b1", first)
		running := admin.RunningImage{Name: n.Addr() + "/app:b1", Digest: first.digest}
		c.reportRunning(0, "m1", running)
		c.awaitMachines(0, "1 of 1 running images are stored")
		c.push(0, "app", "b1", second)
		c.push(0, "app", "b2", idle)
		c.push(0, "app", "b3", newImage(103))
		const document = `retention: [{repositories: ["**"], newest: 1, untagged: 3s, ignore: [pulls]}]`
		if _, _, err := api.Document(n.catalog, n.auth, n.featureSections()).Apply(t.Context(), []byte(document), settings.ApplyOptions{IsUnattended: true}); err != nil {
			t.Fatal(err)
		}
		c.heal("the idle image to go", []int{0}, func() error {
			c.reportRunning(0, "m1", running)
			if status, err := n.retention.RetentionStatus(t.Context()); err == nil && status.State == admin.RetentionHeld {
				_, _ = n.retention.ConfirmRetention(t.Context(), "ann", admin.RetentionConfirmation{Tags: status.Due}) // the next round tries again
			}
			if _, err := n.catalog.ManifestHere("app", idle.digest); !oci.IsManifestUnknown(err) {
				return fmt.Errorf("it is stored: %v", err)
			}
			return nil
		})
		c.pull(0, "app", "b1", second)
		c.pull(0, "app", first.digest.String(), first)
		wantText(t, c.operate(0, http.StatusOK, http.MethodGet, "inspect?repo=app&ref="+first.digest.String()).body, "in use by a cluster")
	})
}

func TestReportsGrantNoAccess(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.DockerHub)
		for _, name := range []string{"app", "secret", "private"} {
			s.Image(s.Name(name), "amd64", []int{100}, "v")
		}
		s.Private(s.Name("private"))
		c.applyDocument(`rules: [{who: [machines, ci], repositories: ["docker.io/library/app"], allow: [pull]}, {who: [machines], repositories: ["docker.io/library/private"], allow: [pull]}]`)
		for _, name := range []string{"ann", "ci", "machines"} {
			c.addUser(name, name == "ann")
		}
		const path = "/flotilla/v1/machines"
		machineLogin := "Basic " + base64.StdEncoding.EncodeToString([]byte("machines:a long password"))
		report := encodeReport("m1", admin.RunningImage{Name: "app:v"}, admin.RunningImage{Name: "app:typo"}, admin.RunningImage{Name: "secret:v"},
			admin.RunningImage{Name: "private:v"}, admin.RunningImage{Name: "other.example/x"}, admin.RunningImage{Name: "\x1b[2J"})
		c.do(0, http.StatusUnauthorized, http.MethodPost, path, report)
		c.do(0, http.StatusForbidden, http.MethodPost, path, report, "Authorization", ciLogin)
		c.do(0, http.StatusBadRequest, http.MethodPost, path, encodeReport("m1", make([]admin.RunningImage, admin.MaxReportedImages+1)...), "Authorization", machineLogin)
		c.do(0, http.StatusAccepted, http.MethodPost, path, report, "Authorization", machineLogin)
		c.awaitMachines(0, "1 of 6 running images are stored", "machines may not pull docker.io/library/secret", "no upstream other.example",
			"may need a login", "its upstream does not have it", `"name":" [2J"`)
		if tag, _ := c.nodes[0].catalog.TagHere("docker.io/library/secret", "v"); tag.Digest != "" {
			t.Error("an image was fetched that the account may not pull")
		}
		seen := string(c.do(0, http.StatusOK, http.MethodGet, path, nil, "Authorization", ciLogin).body)
		if !strings.Contains(seen, "app:typo") || slices.ContainsFunc([]string{"secret", "private", "other.example", "m1"}, func(name string) bool { return strings.Contains(seen, name) }) {
			t.Errorf("ci sees %s", seen)
		}
		c.await("the warning", func() error {
			if notes := c.nodes[0].Status(t.Context()).Notes; !slices.Contains(notes, "5 running images are not stored; see flotilla machines") {
				return fmt.Errorf("%q", notes)
			}
			return nil
		})

		c.applyDocument("settings: {machineAccounts: [ci]}")
		c.do(0, http.StatusForbidden, http.MethodPost, path, report, "Authorization", machineLogin)
		c.do(0, http.StatusAccepted, http.MethodPost, path, []byte(`{"machine":"m1","verdict":"no","expected":3}`), "Authorization", ciLogin)
		c.awaitMachines(0, "1 of 6 running images are stored; 1 of 4 Kubernetes nodes pull through the mesh", `"bypassing":1`, `"unreported":2`)
		c.applyDocument("settings: {machineAccounts: []}")
		c.do(0, http.StatusForbidden, http.MethodPost, path, report, "Authorization", machineLogin)
	})
}

func TestRuntimeThatOnlyResolvesHasItsImageCached(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.runtimePullDelay = time.Millisecond })
		s := c.outside(0, registrytest.Plain)
		index := s.Index("app", []oci.Descriptor{s.Image("app", runtime.GOARCH, []int{1000, 2000}), s.Image("app", "mips", []int{10})}, "v")
		isUncached := func(list string) bool {
			return strings.Contains(string(c.operate(0, http.StatusOK, http.MethodGet, list+"?repo="+s.Host+"/app").body), `"uncached":true`)
		}
		c.do(0, http.StatusOK, http.MethodHead, "/v2/"+s.Host+"/app/manifests/v", nil)
		if !isUncached("tags") || !isUncached("images") {
			t.Error("an image without layers is not marked")
		}
		c.do(0, http.StatusOK, http.MethodHead, asNamed(s.Host, "app")("/manifests/v"), nil)
		c.await("the layers", func() error {
			if isUncached("tags") || isUncached("images") {
				return errors.New("they are not cached")
			}
			return nil
		})
		s.Break(registrytest.Fault{Down: true})
		c.expectMirrored(0, s, "app", "v", index)
	})
}

func TestRuntimeThatOnlyResolvesKeepsItsImageCached(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, steady, func(cfg *Config) { cfg.Capacity = "3MiB" })
		s := c.outside(0, registrytest.Plain)
		db := s.Image("db", "amd64", []int{400 << 10}, "1")
		c.expectMirrored(0, s, "db", "1", db)
		c.pullOthers(s, 11, func() { c.do(0, http.StatusOK, http.MethodHead, asNamed(s.Host, "db")("/manifests/1"), nil) })
		s.Break(registrytest.Fault{Down: true})
		if err := c.pullMirrored(0, asNamed(s.Host, "db"), "1", db.Digest); err != nil || c.nodes[0].blobs.Stats().Evicted == 0 {
			t.Errorf("after %d evictions: %v", c.nodes[0].blobs.Stats().Evicted, err)
		}
	})
}

func TestRuntimePullUsesTheCopiesOfOtherNodes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, steady, func(cfg *Config) { cfg.runtimePullDelay = time.Millisecond })
		s := c.outside(0, registrytest.Plain)
		db := s.Image("db", "amd64", []int{1000}, "1")
		plain := func(rest string) string { return "/v2/" + s.Host + "/db" + rest }
		if err := c.pullMirrored(0, plain, "1", db.Digest); err != nil {
			t.Fatal(err)
		}
		layer, pulled := c.parts(0, plain, db.Digest)[1].Digest, time.Now()
		c.await("a use of the layer", func() error {
			c.do(1, http.StatusOK, http.MethodHead, asNamed(s.Host, "db")("/manifests/1"), nil)
			var last time.Time
			err := c.nodes[0].disk.Walk(t.Context(), "", func(d digest.Digest, _ int64, used time.Time) bool {
				if d == layer {
					last = used
				}
				return true
			})
			if err != nil || last.Before(pulled.Add(time.Second)) { // later than anything that the pull has started
				return fmt.Errorf("the last was at %v: %v", last, err)
			}
			return nil
		})
	})
}

func TestSyncPrunesNoRunningTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo, img := s.Host+"/app", s.Image("app", "amd64", []int{100}, "running", "idle", "new")
		c.sync(0, admin.Sync{Repo: repo, Prune: true})
		c.synced(0, repo)
		c.reportRunning(0, "m1", admin.RunningImage{Name: repo + ":running"})
		c.awaitMachines(0, "1 of 1 running images are stored")
		s.Tag("app", "running", "")
		s.Tag("app", "idle", "")
		c.again(0, repo)
		for name, want := range map[string]digest.Digest{"running": img.Digest, "idle": ""} {
			if tag, err := c.nodes[0].catalog.TagHere(repo, name); err != nil || tag.Digest != want {
				t.Errorf("%s: %+v, %v", name, tag, err)
			}
		}
	})
}

func TestSiteKeepsAndReportsRunningImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop, till, idle, next := h.newShop(1), newImage(100), newImage(101), newImage(102)
		h.publish("pos/till", "v1", till)
		h.publish("pos/till", "v2", idle)
		h.publish("pos/till", "w1", next)
		h.applyDocument(`sitePins: [{site: "shop-*", repo: pos/till, tag: "v*"}]`)
		h.awaitShop(admin.SiteComplete, "", till)
		host := shop.nodes[0].Addr()
		shop.reportRunning(0, "m1", admin.RunningImage{Name: host + "/pos/till:v1", Digest: till.digest}, admin.RunningImage{Name: host + "/pos/till:typo"})
		shop.awaitMachines(0, "1 of 2 running images are stored")
		h.await("the centre", func() error {
			var site admin.SiteDetails
			body := h.administer(http.MethodGet, "sites/shop-1", "")
			_ = json.Unmarshal(body, &site)
			if site.Report.Running != (sitelist.RunningSummary{Images: 2, Held: 1, Machines: 1, UsingMesh: 1}) || !strings.Contains(fmt.Sprint(site.Report.RunningProblems), "till:typo") {
				return fmt.Errorf("%s", body)
			}
			return nil
		})

		h.administer(http.MethodPatch, "sites?site=shop-1", `{"grace":0}`)
		h.applyDocument(`sitePins: [{site: "shop-*", repo: pos/till, tag: "w*"}]`)
		h.awaitShop(admin.SiteComplete, "", next)
		shop.await("the idle tag to go", func() error {
			if tag, err := shop.nodes[0].catalog.TagHere("pos/till", "v2"); err != nil || tag.Digest != "" {
				return fmt.Errorf("%+v, %v", tag, err)
			}
			return nil
		})
		shop.await("the idle image to go", func() error {
			_, _ = shop.nodes[0].siteLists.MakeRoom(t.Context(), 1<<30) // the next round tries again
			if _, err := shop.nodes[0].catalog.ManifestHere("pos/till", idle.digest); !oci.IsManifestUnknown(err) {
				return fmt.Errorf("it is stored: %v", err)
			}
			return nil
		})
		h.expectLocalPull(shop, "pos/till", "v1", till)
	})
}
