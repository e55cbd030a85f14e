package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestRetention applies rules as serve --apply does, and follows them through the hold to their
// deletions, with immutable, cached and synced tags.
func TestRetention(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = time.Minute }) // rules wait for 2.5 s
	n, upstream := c.nodes[0], c.outside(0, registrytest.Plain)
	mirrored := upstream.Host + "/app"
	synced, cached := upstream.Image("app", "amd64", []int{100}, "synced"), upstream.Image("app", "amd64", []int{101}, "cached")
	c.sync(0, Sync{Repo: mirrored, Tags: []string{"synced"}})
	c.synced(0, mirrored)
	c.mustPull(upstream, "app", "cached", cached.Digest)
	for _, tag := range []string{"v1", "pr-1", "pr-2"} {
		index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"tag":%q}}`, oci.TypeIndex, tag)
		c.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/"+tag, []byte(index), "Content-Type", oci.TypeIndex)
	}
	document := fmt.Sprintf(`
immutable: [{repositories: [app], tags: ["v*"]}]
retention: [{repositories: [%q], for: 3s, mirrored: true}, {repositories: ["**"], newest: 1}]`, mirrored)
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
	awaitText("/images/app", "newest of 1, rule 2")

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
}
