package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestRetention applies rules as serve --apply does, and follows them through the hold to their
// deletions, with immutable, cached and synced tags.
func TestRetention(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = time.Minute }) // rules wait for 2.5 s
		n, upstream := c.nodes[0], c.outside(0, registrytest.Plain)
		mirrored := upstream.Host + "/app"
		synced, cached := upstream.Image("app", "amd64", []int{100}, "synced"), upstream.Image("app", "amd64", []int{101}, "cached")
		c.sync(0, admin.Sync{Repo: mirrored, Tags: []string{"synced"}})
		c.synced(0, mirrored)
		c.mustPull(upstream, "app", "cached", cached.Digest)
		for _, tag := range []string{"v1", "pr-1", "pr-2"} {
			index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"tag":%q}}`, oci.TypeIndex, tag)
			c.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/"+tag, []byte(index), "Content-Type", oci.TypeIndex)
		}
		document := fmt.Sprintf(`
immutable: [{repositories: [app], tags: ["v*"]}]
retention: [{repositories: [%q], for: 3s, mirrored: true, ignore: [pulls]}, {repositories: ["**"], newest: 1}]`, mirrored)
		if _, _, err := api.Document(n.catalog, n.auth, n.featureSections()).Apply(t.Context(), []byte(document), settings.ApplyOptions{IsUnattended: true}); err != nil {
			t.Fatal(err)
		}
		awaitText := func(path, want string) {
			t.Helper()
			c.await(want, func() error {
				if got := string(c.do(0, http.StatusOK, http.MethodGet, path, nil, "Accept", "text/html").body); !strings.Contains(got, want) {
					return fmt.Errorf("%s has %.3000s", path, got)
				}
				return nil
			})
		}
		awaitText("/metrics", "flotilla_retention_held_tags 2")
		awaitText("/", "deletes nothing until")
		awaitText("/retention", "flotilla retention confirm 2")
		awaitText("/images/app", "newest (the rule keeps 1), rule 2")

		if _, err := n.retention.ConfirmRetention(t.Context(), "ann", admin.RetentionConfirmation{Tags: 2}); err != nil {
			t.Fatal(err)
		}
		awaitText("/metrics", "flotilla_retention_removed_tags_total 2")
		awaitText("/v2/app/tags/list", `["pr-2","v1"]`)
		if changes, err := n.catalog.HistoryHere(t.Context(), 1, nil); err != nil || changes[0].By != "retention" {
			t.Errorf("the history has %+v, %v", changes, err)
		}
		if err := c.tagged(mirrored, "synced", synced.Digest); err != nil {
			t.Error(err)
		}
		if tag, err := n.catalog.TagHere(mirrored, "cached"); err != nil || tag.Digest != "" {
			t.Errorf("the cached tag is left: %v", err)
		}
	})
}

// TestRetentionSparesWhatShopsAndClientsUse: of four applications without a release for longer than the rule's
// period, one is pinned for a shop, one for a zone, and one is only pulled.
func TestRetentionSparesWhatShopsAndClientsUse(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		if testing.Short() {
			t.Skip("waits for tags and images to age")
		}
		h := newHeadOffice(t, func(cfg *Config) { cfg.Unused = unused })
		n, shop := h.nodes[0], h.newShop(1)
		stable := map[string]image{}
		for i, repo := range []string{"pos/till", "pos/pay", "pos/menu", "pos/retired"} {
			stable[repo] = newImage(100 + i)
			h.publish(repo, "stable", stable[repo])
			h.publish(repo, "v0", newImage(200+i)) // so that stable is not the last image
		}
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/till","tag":"stable"}`)
		h.administer(http.MethodPost, "pins", `{"zone":"default","repo":"pos/pay","tag":"stable"}`)
		h.awaitShop(admin.SiteComplete, "", stable["pos/till"])
		pull := func(repo string) {
			t.Helper()
			h.do(0, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/stable", nil, "Authorization", ciLogin)
		}
		pull("pos/menu")
		const document = `retention: [{repositories: ["**"], tags: ["v*", latest]}, {repositories: ["**"], for: 6s, untagged: 3s}]`
		if _, _, err := api.Document(n.catalog, n.auth, n.featureSections()).Apply(t.Context(), []byte(document), settings.ApplyOptions{IsUnattended: true}); err != nil {
			t.Fatal(err)
		}
		h.heal("the unused image to go", []int{0}, func() error {
			pull("pos/menu")
			if status, err := n.retention.RetentionStatus(t.Context()); err == nil && status.State == admin.RetentionHeld {
				_, _ = n.retention.ConfirmRetention(t.Context(), "ann", admin.RetentionConfirmation{Tags: status.Due}) // the next round tries again
			}
			if _, err := n.catalog.ManifestHere("pos/retired", stable["pos/retired"].digest); !oci.IsManifestUnknown(err) {
				return fmt.Errorf("it is stored: %v", err)
			}
			return nil
		})
		for repo, want := range map[string]string{"pos/till": "pinned for sites shop-*", "pos/pay": "pinned for zone default", "pos/menu": "pulled on"} {
			wantText(t, h.administer(http.MethodGet, "inspect?ref=stable&repo="+repo, ""), want)
			pull(repo)
		}
		h.expectLocalPull(shop, "pos/till", "stable", stable["pos/till"])
	})
}

func TestTakeOverOrdersTagsByVersion(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = "old.example" })
		oldestFirst := []string{"1.2.0", "1.9.0", "1.10.0-rc1", "1.10.0", "latest"}
		for i, tag := range oldestFirst {
			s.Image("app", "amd64", []int{100 + i}, tag)
		}
		c.sync(0, admin.Sync{Repo: "old.example/**"})
		c.synced(0, "old.example/**")
		c.operate(0, http.StatusOK, http.MethodPut, "upstreams/takeover?host=old.example")
		c.awaitAdopted("old.example/app")
		var previous time.Time
		for _, name := range oldestFirst {
			tag, err := c.nodes[0].catalog.TagHere("old.example/app", name)
			if err != nil || !tag.Set.After(previous) {
				t.Errorf("%s is from %v, and the version before it from %v: %v", name, tag.Set, previous, err)
			}
			previous = tag.Set
		}
	})
}
