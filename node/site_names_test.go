package node

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// listReadablePaths returns every path of the API and of the pages that takes GET, with arguments that name pos/app:stable.
func listReadablePaths(img image) (routes, pages []string) {
	query := "?repo=pos/app&ref=stable&tag=stable&image=pos/app:stable&was=" + img.digest.String()
	for _, operation := range slices.Sorted(maps.Keys(openapi.Operations())) {
		if path, isGet := strings.CutPrefix(operation, "GET "); isGet {
			routes = append(routes, strings.ReplaceAll(path, "{site}", "shop-1")+query+"&site=*")
		}
	}
	routes = append(routes, "/flotilla/v1/tags?repo=pos/app", "/flotilla/v1/history", "/metrics", "/readyz", "/v2/_flotilla/mesh/status")
	pages = strings.Fields(`/ /images /images/pos/app /images/pos/app:stable /images/pos/app:next /activity /space /space/pos/app /pins /blocks
		/retention /releases /sites /upstreams /webhooks /access /account /audit /teams /vulnerabilities`)
	return routes, append(pages, "/tags/delete/preview"+query, "/tags/set/preview"+query)
}

func TestOnlyAuditorsLearnTheNamesOfSites(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPut, "policy", `{scanning: {robot: scanner}, retention: [{repositories: ["pos/**"], newest: 1}],
			rules: [{who: [ci], repositories: ["pos/**"], allow: [pull, push, list, delete]}]}`)
		img := newImage(100)
		untagged := newImage(99)
		h.publish("pos/app", "stable", untagged)
		h.publish("pos/app", "stable", img)
		h.administer(http.MethodPost, "site-pins", `{"site":"branch-zurich-3","repo":"pos/app","tag":"`+untagged.digest.String()+`"}`)
		time.Sleep(time.Second) // retention then keeps stable only for its pin
		h.publish("pos/app", "next", newImage(101))
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-1","repo":"pos/**","tag":"stable"}`)
		h.administer(http.MethodPost, "sites", `{"name":"branch-zurich","allow":["bank/**"]}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"branch-zurich","repo":"bank/absent","tag":"v1"}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"branch-zurich-2","repo":"pos/app","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		shop.nodes[0].Stop()
		time.Sleep(10 * time.Minute) // the shop counts as offline

		var namedToAdmin []string
		check := func(method, path, body, accept string) {
			namesSite := func(login string) bool {
				a, err := h.try(0, method, path, []byte(body), "Authorization", login, "Accept", accept)
				if err != nil {
					t.Fatal(path, err)
				}
				return strings.Contains(string(a.body), "shop-1") || strings.Contains(string(a.body), "branch-zurich")
			}
			if namesSite(ciLogin) {
				t.Errorf("%s %s names a site to an account that may push", method, path)
			}
			if namesSite(annLogin) {
				path, _, _ := strings.Cut(path, "?")
				namedToAdmin = append(namedToAdmin, path)
			}
		}
		routes, pages := listReadablePaths(img)
		for _, path := range routes {
			check(http.MethodGet, path, "", "application/json")
		}
		for _, path := range pages {
			check(http.MethodGet, path, "", "text/html")
		}
		check(http.MethodPost, "/flotilla/v1/deletions", `{"targets":[{"repository":"pos/app","tag":"stable"}]}`, "application/json")
		for _, path := range strings.Fields(`/flotilla/v1/vulnerabilities /flotilla/v1/site-where /flotilla/v1/inspect /flotilla/v1/tags
			/flotilla/v1/deletions /flotilla/v1/space/untagged /space/pos/app /vulnerabilities /images/pos/app:stable /tags/delete/preview`) {
			if !slices.Contains(namedToAdmin, path) {
				t.Errorf("%s names no site to an administrator; these do: %s", path, namedToAdmin)
			}
		}
		counted := h.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/vulnerabilities", nil, "Authorization", ciLogin)
		wantText(t, counted.body, `"servedAt":{"count":1}`)
	})
}
