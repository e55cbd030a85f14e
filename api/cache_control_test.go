package api_test

import (
	"context"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestSharedCachesStoreOnlyPublicContent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		for _, row := range []struct{ repo, account, byDigest, changing string }{
			{"team-a/app", alice, "private", "private, no-cache"},
			{"public/app", alice, "", "no-cache"},
			{"public/app", "", "", "no-cache"},
		} {
			manifest, layer := n.stock(t, row.repo, "latest")
			base := "/v2/" + row.repo
			for _, login := range []head{as(row.account), n.token(t, row.account, "repository:"+row.repo+":pull")} {
				for _, method := range []string{"GET", "HEAD"} {
					for _, path := range []string{"/blobs/" + layer.String(), "/manifests/" + manifest.String()} {
						n.do(t, method, base+path, login, nil).want(t, 200, head{"Cache-Control": row.byDigest})
					}
					for _, path := range []string{"/manifests/latest", "/referrers/" + manifest.String(), "/tags/list", "/tags/list?n=1", "/_oci/ext/discover"} {
						n.do(t, method, base+path, login, nil).want(t, 200, head{"Cache-Control": row.changing})
					}
					n.do(t, method, base+"/manifests/absent", login, nil).want(t, 404, head{"Cache-Control": "no-store"})
				}
				login["Range"] = "bytes=1-2"
				n.do(t, "GET", base+"/blobs/"+layer.String(), login, nil).want(t, 206, head{"Cache-Control": row.byDigest})
				login["Range"] = "bytes=1000-"
				n.do(t, "GET", base+"/blobs/"+layer.String(), login, nil).want(t, 416, head{"Cache-Control": "no-store"})
			}
		}
	})
}

// The requests name a public repository, because its details differ from account to account.
func TestNoCacheStoresOtherRoutes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.stock(t, "public/app", "latest")
		upload := n.do(t, "POST", "/v2/public/app/blobs/uploads/", as(root), nil).want(t, 202, nil).header.Get("Location")
		routes := []string{
			"GET /v2/", "GET /v2/_catalog", "GET /v2/token", "GET /v2/_oci/ext/discover", "GET /v2/_flotilla/mesh/status", "GET /v2/_flotilla/mesh/probe",
			"GET /v2/public/app/_flotilla/push/check", "GET " + upload, "GET /metrics", "GET /healthz", "GET /readyz", "GET /download", "GET /unknown",
		}
		variable := regexp.MustCompile(`\{\w+\}`)
		for route := range openapi.Operations() {
			routes = append(routes, variable.ReplaceAllString(route, "x"))
		}
		for _, route := range routes {
			method, path, _ := strings.Cut(route, " ")
			accounts := []string{"", carol}
			if method == "GET" {
				accounts = append(accounts, root)
			}
			for _, account := range accounts {
				got := n.do(t, method, path+"?repo=public/app&ref=latest", as(account), nil)
				if value := got.header.Get("Cache-Control"); value != "no-store" {
					t.Errorf("%s as %q: %d with Cache-Control %q", route, account, got.status, value)
				}
			}
		}
	})
}

// http.ServeContent writes these errors itself, and either keeps the content's Cache-Control or removes it.
func TestNoCacheStoresErrorsOfReusableContent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
			cfg.Web = func(ctx context.Context) web.Mesh { panic("static files need no status") }
		})
		manifest, layer := n.stock(t, "public/app", "latest")
		version := strings.Trim(n.do(t, "GET", "/web/style.css", nil, nil).want(t, 200, nil).header.Get("ETag"), `"`)
		for _, path := range []string{
			"/v2/public/app/blobs/" + layer.String(), "/v2/public/app/manifests/" + manifest.String(), "/web/style.css?v=" + version,
		} {
			for status, request := range map[int]head{412: {"If-Match": `"other"`}, 416: {"Range": "bytes=9999999-"}} {
				got := n.do(t, "GET", path, request, nil)
				if got.status != status || got.header.Get("Cache-Control") != "no-store" {
					t.Errorf("%s with %v: %d %v", path, request, got.status, got.header)
				}
			}
		}
	})
}
