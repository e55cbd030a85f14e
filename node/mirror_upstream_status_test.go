package node

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestUpstreamSettingsAndStatus uses one node for the settings that must reach an upstream's client,
// and for the states that must reach the operator.
func TestUpstreamSettingsAndStatus(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		statusOf := func(host string) admin.UpstreamStatus {
			list, err := c.nodes[0].Upstreams(t.Context())
			for _, u := range list {
				if u.Host == host {
					return u
				}
			}
			t.Fatalf("%s is not in %+v: %v", host, list, err)
			return admin.UpstreamStatus{}
		}

		// A cache with a prefix, behind mutual TLS.
		cache := registry(t, registrytest.Plain)
		image := cache.Image("hub/library/alpine", "amd64", []int{1000}, "v")
		target, _ := url.Parse(cache.URL)
		certificate, key := registrytest.ClientCertificate(time.Now().AddDate(0, 0, 3))
		proxy := newProxy(t, target)
		front := simnet.Of(t).NewServer(proxy)
		ca := registrytest.ServeMutualTLS(front, tls.RequireAndVerifyClientCert, certificate)
		t.Cleanup(front.Close)
		c.addUpstream(0, admin.Upstream{Host: "docker.io", URL: front.URL + "/v2/hub", CA: ca, ClientCert: certificate, ClientKey: key})
		if err := c.pullMirrored(0, asNamed("docker.io", "alpine"), "v", image.Digest); err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"upstreams", "policy"} {
			if body := c.operate(0, http.StatusOK, http.MethodGet, path).body; strings.Contains(string(body), "PRIVATE KEY") {
				t.Errorf("%s shows the key: %s", path, body)
			}
		}

		// A mistyped name is the client's mistake, not a failure of the mesh.
		github := c.outside(0, registrytest.GitHub)
		for _, rest := range []string{"/manifests/v1", "/manifests/" + image.Digest.String(), "/tags/list"} {
			if a := c.do(0, http.StatusForbidden, http.MethodGet, "/v2/"+github.Host+"/acme/typo"+rest, nil); !strings.Contains(string(a.body), "does not have") {
				t.Errorf("%s: %s", rest, a.body)
			}
		}

		// An upstream that only a sync asks, and one that no node may ask.
		failing := c.outside(0, registrytest.Plain)
		failing.Break(registrytest.Fault{Status: http.StatusInternalServerError})
		c.sync(0, admin.Sync{Repo: failing.Host + "/app"})
		c.await("the sync's failure in the upstream's status", func() error {
			if u := statusOf(failing.Host); u.Reachable || u.At.IsZero() || !strings.Contains(u.Answer, "500") {
				return fmt.Errorf("%+v", u)
			}
			return nil
		})
		far := c.outside(0, registrytest.Quay, func(u *admin.Upstream) { u.Zones, u.ExpectLogin = []string{"nowhere"}, true })
		if u := statusOf(far.Host); u.Reachable || !strings.Contains(u.Answer, "no node") {
			t.Errorf("%+v", u)
		}

		// The first page names what the other features find wrong.
		expired := c.outside(0, registrytest.Harbor, func(u *admin.Upstream) { u.Username, u.Password = "ann", "expired" })
		expired.Private("library/app")
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/"+expired.Host+"/library/app/manifests/v1", nil)
		c.pin(0, admin.Pin{Zone: c.nodes[0].cfg.Zone, Repo: "nothing"})
		c.await("the warnings on the first page", func() error {
			page := string(c.do(0, http.StatusOK, http.MethodGet, "/", nil, "Accept", "text/html").body)
			for _, want := range []string{"1 pin is incomplete", "1 sync is behind", "has expired or is wrong", "certificate for docker.io expires"} {
				if !strings.Contains(page, want) {
					return fmt.Errorf("it lacks %q", want)
				}
			}
			return nil
		})

		// The first account closes all upstreams to anonymous clients.
		const closed = "lients without a login cannot pull images of "
		if notes := fmt.Sprint(c.nodes[0].Status(t.Context()).Notes); strings.Contains(notes, closed) {
			t.Errorf("without accounts: %s", notes)
		}
		c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"kind":"user","name":"root","password":"long enough","admin":true}`)...)
		report := c.nodes[0].buildStatusReport(t.Context())
		for where, text := range map[string]string{"status": fmt.Sprint(report.Notes), "page": fmt.Sprint(toWebMesh(report).Notes)} {
			if !strings.Contains(text, closed+"docker.io") || strings.Contains(text, closed+far.Host) || !strings.Contains(text, "certificate for docker.io expires") {
				t.Errorf("%s: %s", where, text)
			}
		}
		public := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body)
		if strings.Contains(public, "docker.io") || strings.Contains(public, expired.Host) ||
			!strings.Contains(public, `anonymous_denied{upstream="(private)"} 1`) || !strings.Contains(public, `login_refused{upstream="(private)"} 1`) {
			t.Errorf("the metrics for anonymous clients:\n%s", public)
		}
		metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", "Bearer "+c.token(time.Now())).body)
		for _, want := range []string{
			`anonymous_denied{upstream="docker.io"} 1`, `anonymous_denied{upstream="quay.io"} 0`, `secret_unreadable{upstream="docker.io"} 0`,
			`client_certificate_expiry_timestamp_seconds{upstream="docker.io"}`,
		} {
			if !strings.Contains(metrics, "flotilla_upstream_"+want) {
				t.Errorf("the metrics lack %s", want)
			}
		}
		if !statusOf("docker.io").NeedsLogin {
			t.Error("the list does not say that docker.io needs a login")
		}
	})
}
