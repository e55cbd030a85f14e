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
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxCachedLoginPoints bounds what a cached login adds to a manifest GET beyond carrying its header, in
// percent of a request without a login. The mesh does not choose the length of others' tokens.
const maxCachedLoginPoints = 5

// BenchmarkCachedLogin compares manifest GETs over a kept-alive connection on loopback, where a login has
// its greatest share. The kinds of request take turns, so that all see the same noise, and the medians are compared.
func BenchmarkCachedLogin(b *testing.B) {
	n := newNode(b, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
		cfg.Observe = func(api.Served) {}
	})
	n.pushImage(b, "public/app", "app", "v1")
	n.pushImage(b, "secret/app", "app", "v1")
	jobPassword, robotPassword := addRobotWithTrust(b, n)
	secure := httptest.NewUnstartedServer(n.handler)
	secure.EnableHTTP2 = true
	secure.StartTLS()
	defer secure.Close()
	for _, login := range []struct{ name, header string }{
		{"account-token", exchangeForToken(b, n, robotPassword)},
		{"account-password", robotPassword},
		{"workload-token", exchangeForToken(b, n, jobPassword)},
		{"workload-password", jobPassword},
		{"token-server", issueExternalToken(b, n)},
	} {
		b.Run("HTTP1/"+login.name, func(b *testing.B) { compareLogin(b, n.client, n.url, login.header) })
		b.Run("HTTP2+TLS/"+login.name, func(b *testing.B) { compareLogin(b, secure.Client(), secure.URL, login.header) })
	}
}

// compareLogin holds requests with a login to the bound. It also sends the same bytes in a header that the
// node ignores, which separates the cost of checking a login from that of carrying it through net/http.
func compareLogin(b *testing.B, client *http.Client, url, authorization string) {
	rows := []struct {
		repo   string
		header http.Header
		client *http.Client
		times  []time.Duration
	}{
		{repo: "public/app", header: http.Header{}},
		{repo: "public/app", header: http.Header{"X-Padding": {authorization}}},
		{repo: "secret/app", header: http.Header{"Authorization": {authorization}}},
	}
	for i := range rows { // on one HTTP/2 connection, the long headers would evict each other from the compression table
		rows[i].client = &http.Client{Transport: client.Transport.(*http.Transport).Clone()}
		defer rows[i].client.CloseIdleConnections()
	}
	for turn := 0; b.Loop(); turn++ {
		for i := range rows {
			row := &rows[(i+turn)%len(rows)]
			req, err := http.NewRequestWithContext(b.Context(), http.MethodGet, url+"/v2/"+row.repo+"/manifests/v1", nil)
			if err != nil {
				b.Fatal(err)
			}
			req.Header = row.header
			row.times = append(row.times, timeRequest(b, row.client, req))
		}
	}
	median := func(row int) float64 {
		return slices.Sorted(slices.Values(rows[row].times))[len(rows[row].times)/2].Seconds() * 1e6
	}
	anonymous, padded, loggedIn := median(0), median(1), median(2)
	points := 100 * (loggedIn - padded) / anonymous
	b.Logf("%.1f µs without a login; with one of %d bytes %.3f times as long: %+.1f %% for carrying the header, %+.1f %% for checking it",
		anonymous, len(authorization), loggedIn/anonymous, 100*(padded-anonymous)/anonymous, points)
	if points > maxCachedLoginPoints {
		b.Errorf("the login costs more than %d points above its header alone", maxCachedLoginPoints)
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

// addRobotWithTrust adds a robot as which the jobs of a CI system may log in. It returns the Authorization
// headers with a job's token, and with the robot's secret, as the password. The job's token has about 1.5 KiB,
// like those of GitHub Actions.
func addRobotWithTrust(b testing.TB, n *node) (jobPassword, robotPassword string) {
	const secret = "the secret of the benchmark's robot"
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
robots: [{name: ci, secret: %q}]
trust: [{issuer: %q, ca: %q, audience: r, robots: [{robot: ci, claims: {repository_id: "74"}}]}]`, secret, ci.URL, ci.CA)
	if _, _, err := api.Document(n.catalog, n.auth, nil).Apply(b.Context(), document, settings.ApplyOptions{}); err != nil {
		b.Fatal(err)
	}
	job := ci.Sign(idptest.Claims{"aud": "r", "sub": "repo:acme/app:ref:refs/heads/main", "repository_id": "74", "others": strings.Repeat("x", 680)})
	basic := func(password string) string {
		return "Basic " + base64.StdEncoding.EncodeToString([]byte("ci:"+password))
	}
	return basic(job), basic(secret)
}

// issueExternalToken makes the node trust a token server, and returns the Authorization header with one of
// its tokens. Further scopes pad the token to about 1.1 KiB, the size of one that an RSA key of 4,096 bits signs.
func issueExternalToken(b testing.TB, n *node) string {
	if _, _, err := n.auth.AddUser(b.Context(), "test", root, strings.Repeat(root, 3), true); err != nil {
		b.Fatal(err)
	}
	scopes := []string{"repository:secret/app:pull"}
	for i := range 10 {
		scopes = append(scopes, fmt.Sprintf("repository:other/app%d:pull", i))
	}
	return n.trustTokenServer(b)("eve", scopes...)["Authorization"]
}

// exchangeForToken returns the Authorization header that docker and containerd send after they have logged
// in with password.
func exchangeForToken(b testing.TB, n *node, password string) string {
	var issued struct{ Token string }
	body := n.do(b, "GET", "/token?scope=repository:secret/app:pull", head{"Authorization": password}, nil).want(b, 200, nil).body
	if err := json.Unmarshal([]byte(body), &issued); err != nil {
		b.Fatal(err)
	}
	return "Bearer " + issued.Token
}
