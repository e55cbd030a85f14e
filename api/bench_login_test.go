package api_test

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxCachedLoginRatio bounds the time of a manifest GET with a cached login, relative to one without a login.
const maxCachedLoginRatio = 1.05

// BenchmarkCachedLogin compares manifest GETs over a kept-alive connection on loopback, where a login has
// its greatest share. The kinds of request take turns, so that all see the same noise, and the medians are compared.
func BenchmarkCachedLogin(b *testing.B) {
	n := newNode(b, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
		cfg.Observe = func(api.Served) {}
	})
	n.pushImage(b, "public/app", "app", "v1")
	n.pushImage(b, "secret/app", "app", "v1")
	password, token := loginAsWorkload(b, n)
	rows := []struct {
		name, repo, header, value string
		isBounded                 bool
		times                     []time.Duration
	}{
		{name: "none", repo: "public/app"},
		{name: "password", repo: "secret/app", header: "Authorization", value: password, isBounded: true},
		{name: "token", repo: "secret/app", header: "Authorization", value: token, isBounded: true},
		// The node ignores this header. It shows how much of the cost is that of carrying the bytes.
		{name: "padding", repo: "public/app", header: "X-Padding", value: password},
	}
	for turn := 0; b.Loop(); turn++ {
		for i := range rows {
			row := &rows[(i+turn)%len(rows)]
			req, err := http.NewRequestWithContext(b.Context(), http.MethodGet, n.url+"/v2/"+row.repo+"/manifests/v1", nil)
			if err != nil {
				b.Fatal(err)
			}
			if row.header != "" {
				req.Header.Set(row.header, row.value)
			}
			row.times = append(row.times, timeRequest(b, n.client, req))
		}
	}
	median := func(times []time.Duration) float64 { return float64(slices.Sorted(slices.Values(times))[len(times)/2]) }
	baseline := median(rows[0].times)
	b.Logf("without a login: %.1f µs", baseline/1000)
	for _, row := range rows[1:] {
		ratio := median(row.times) / baseline
		b.Logf("%s, %d bytes: %.3f times as long", row.name, len(row.value), ratio)
		if row.isBounded && ratio > maxCachedLoginRatio {
			b.Errorf("a cached %s exceeds the bound of %.2f", row.name, maxCachedLoginRatio)
		}
	}
}

func timeRequest(b *testing.B, client *http.Client, req *http.Request) time.Duration {
	start := time.Now()
	resp, err := client.Do(req)
	if err != nil {
		b.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		b.Fatal(resp.Status, err)
	}
	return time.Since(start)
}

// loginAsWorkload trusts a CI system, and returns the Authorization headers with a job's token as the
// password, and with the mesh's token for it. The job's token has about 1.5 KiB, like those of GitHub Actions.
func loginAsWorkload(b *testing.B, n *node) (password, token string) {
	ci := idptest.New(b, nil)
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		b.Fatal(err)
	}
	ci.RotateTo(key, "RS256")
	document := fmt.Appendf(nil, `
rules: [{who: [ci], repositories: ["secret/**"], allow: [pull]}]
anonymous: {pull: ["public/**"]}
limits: {accountRequests: 1000000, addressRequests: 1000000}
robots: [{name: ci}]
trust: [{issuer: %q, ca: %q, audience: r, robots: [{robot: ci, claims: {repository_id: "74"}}]}]`, ci.URL, ci.CA)
	if _, _, err := api.Document(n.catalog, n.auth, nil).Apply(b.Context(), document, settings.ApplyOptions{}); err != nil {
		b.Fatal(err)
	}
	job := ci.Sign(idptest.Claims{"aud": "r", "sub": "repo:acme/app:ref:refs/heads/main", "repository_id": "74", "others": strings.Repeat("x", 680)})
	password = "Basic " + base64.StdEncoding.EncodeToString([]byte("ci:"+job))
	var issued struct{ Token string }
	body := n.do(b, "GET", "/token?scope=repository:secret/app:pull", head{"Authorization": password}, nil).want(b, 200, nil).body
	if err := json.Unmarshal([]byte(body), &issued); err != nil {
		b.Fatal(err)
	}
	return password, "Bearer " + issued.Token
}
