package node

import (
	"encoding/pem"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestUpstreamBecomesOwnMesh points the name of a registry at the mesh before the take-over: goharbor/harbor#14947.
func TestUpstreamBecomesOwnMesh(t *testing.T) {
	t.Parallel()
	for _, form := range []string{"name", "URL", "wildcard"} {
		t.Run(form, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c, old := newCluster(t, 1), registry(t, registrytest.Plain)
				var target atomic.Value
				target.Store(old.URL)
				u, folder := startMovableName(t, form, &target)
				syncName, takeOver := folder+"**", "upstreams/takeover?host="+url.QueryEscape(u.Host)

				early := old.Image("shop/web", "amd64", []int{1000}, "early")
				c.push(0, "hr/payroll", "1", newImage(100))
				c.addUpstream(0, u)
				c.sync(0, admin.Sync{Repo: syncName, Prune: true})
				c.synced(0, syncName)
				catalog := string(c.do(0, http.StatusOK, http.MethodGet, "/v2/_catalog", nil).body)

				late := old.Image("shop/web", "amd64", []int{2000}, "late")
				target.Store(c.url(0, ""))
				if s := c.again(0, syncName); s.State != admin.SyncBehind || !strings.Contains(s.Why, "leads to this mesh itself") {
					t.Errorf("the sync from the mesh itself is %+v, want it behind for that reason", s)
				}
				if got := string(c.do(0, http.StatusOK, http.MethodGet, "/v2/_catalog", nil).body); got != catalog {
					t.Errorf("the sync from the mesh itself left the repositories %s, want %s", got, catalog)
				}

				path := func(rest string) string { return "/v2/" + folder + "shop/web" + rest }
				if err := c.pullMirrored(0, path, "early", early.Digest); err != nil {
					t.Errorf("a copied image is not served as in an outage: %v", err)
				}
				c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/late"), nil)
				wantText(t, c.operate(0, http.StatusOK, http.MethodGet, "upstreams").body, "leads to this mesh itself")
				wantText(t, c.operate(0, http.StatusConflict, http.MethodPut, takeOver).body, "has not copied everything")

				if form == "URL" {
					wantText(t, c.operate(0, http.StatusOK, http.MethodPut, takeOver+"&force").body, "any image of old.example may be missing")
					return
				}

				target.Store(old.URL)
				c.again(0, syncName)
				c.operate(0, http.StatusOK, http.MethodPut, takeOver)
				if err := c.pullMirrored(0, path, "late", late.Digest); err != nil {
					t.Errorf("the last pushed image is missing after the take-over: %v", err)
				}
			})
		})
	}
}

// startMovableName starts a server that stands for a DNS name, and passes requests to the URL in target. It returns an
// upstream of the given form for that server, and the beginning of its repositories' names in the mesh.
func startMovableName(t *testing.T, form string, target *atomic.Value) (u admin.Upstream, folder string) {
	network := simnet.Of(t)
	server := network.NewServer(network.Relay(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		to, _ := url.Parse(target.Load().(string))
		r.SetURL(to)
	}}))
	network.StartTLS(server)
	t.Cleanup(server.Close)

	u.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	u.CheckAfter = time.Nanosecond
	switch form {
	case "name":
		u.Host = server.Listener.Addr().String()
		folder = strings.Replace(u.Host, ":", "_", 1) + "/"
	case "URL":
		u.Host = "old.example"
		u.URL = server.URL
		folder = "old.example/"
	default:
		u.Host = "*"
		u.URL = server.URL
	}
	return u, folder
}
