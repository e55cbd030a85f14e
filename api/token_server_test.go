package api_test

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// trustTokenServer applies a section tokenServer, and returns a function that makes the header with a
// token of that server. Its scopes have the form TYPE:NAME:ACTIONS.
func (n *node) trustTokenServer(t testing.TB) func(subject string, scopes ...string) head {
	t.Helper()
	key, encode := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), base64.RawURLEncoding.EncodeToString
	n.do(t, "PUT", "/flotilla/v1/policy", as(root), fmt.Sprintf(
		`tokenServer: {realm: "https://auth.example/auth", service: registry, issuer: acme, jwks: '{"kid":"1","kty":"OKP","crv":"Ed25519","x":%q}'}`,
		encode(key.Public().(ed25519.PublicKey)))).want(t, 200, nil)
	return func(subject string, scopes ...string) head {
		var access []any
		for _, scope := range scopes {
			parts := strings.Split(scope, ":")
			access = append(access, map[string]any{"type": parts[0], "name": parts[1], "actions": strings.Split(parts[2], ",")})
		}
		claims, err := json.Marshal(map[string]any{"iss": "acme", "aud": "registry", "sub": subject, "exp": n.now().Add(time.Hour).Unix(), "access": access})
		if err != nil {
			t.Fatal(err)
		}
		text := encode([]byte(`{"alg":"EdDSA","kid":"1"}`)) + "." + encode(claims)
		return head{"Authorization": "Bearer " + text + "." + encode(ed25519.Sign(key, []byte(text))), "Content-Type": oci.TypeImage}
	}
}

func TestTokenServerDecidesForRegistryAPI(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := guarded(t)
		_, layer := n.stock(t, "team-a/app", "v1")
		_, hidden := n.stock(t, "team-b/app", "v1")
		token := n.trustTokenServer(t)
		const challenge = `Bearer realm="https://auth.example/auth",service="registry"`
		full := token(root, "repository:team-a/app:*")

		simnet.RunRow(t, "challenges", func(t *testing.T) {
			n.do(t, "GET", "/v2/", nil, nil).want(t, 401, head{"WWW-Authenticate": challenge})
			n.do(t, "GET", "/v2/", token("eve"), nil).want(t, 200, nil)
			n.do(t, "GET", "/v2/team-b/app/tags/list", full, nil).
				want(t, 401, head{"WWW-Authenticate": challenge + `,scope="repository:team-b/app:pull",error="insufficient_scope"`})
			n.do(t, "GET", "/v2/_catalog", full, nil).want(t, 401, head{"WWW-Authenticate": challenge + `,scope="registry:catalog:*",error="insufficient_scope"`})
			if got := n.do(t, "GET", "/v2/_catalog", token("eve", "registry:catalog:*"), nil).want(t, 200, nil).body; !strings.Contains(got, `["team-a/app","team-b/app"]`) {
				t.Errorf("the catalog is %s", got)
			}
		})
		simnet.RunRow(t, "mounts", func(t *testing.T) {
			const mount = "/v2/team-c/app/blobs/uploads/?mount="
			both := token("eve", "repository:team-c/app:pull,push", "repository:team-a/app:pull")
			n.do(t, "POST", mount+layer.String()+"&from=team-a/app", both, nil).want(t, 201, nil)
			n.do(t, "POST", mount+hidden.String()+"&from=team-b/app", both, nil).
				want(t, 401, head{"WWW-Authenticate": challenge + `,scope="repository:team-c/app:pull,push repository:team-b/app:pull",error="insufficient_scope"`})
			n.do(t, "POST", mount+hidden.String(), both, nil).want(t, 202, nil)
		})
		simnet.RunRow(t, "uploads belong to the subject", func(t *testing.T) {
			location := strings.TrimPrefix(n.do(t, "POST", "/v2/team-a/app/blobs/uploads/", full, nil).want(t, 202, nil).header.Get("Location"), n.url)
			n.do(t, "PATCH", location, as(root), "x").want(t, 404, nil)
			n.do(t, "PATCH", location, token("eve", "repository:team-a/app:*"), "x").want(t, 404, nil)
			n.do(t, "PATCH", location, token(root, "repository:team-a/app:pull,push"), "x").want(t, 202, nil)
		})
		simnet.RunRow(t, "immutable tags, history and audit log", func(t *testing.T) {
			manifest := n.do(t, "GET", "/v2/team-a/app/manifests/v1", full, nil).want(t, 200, nil).body
			n.do(t, "PUT", "/v2/team-a/app/manifests/next", full, manifest+" ").want(t, 201, nil)
			for _, method := range []string{"PUT", "DELETE"} {
				if got := n.do(t, method, "/v2/team-a/app/manifests/v1", full, manifest+" "); got.status < 400 || !strings.Contains(got.body, "immutable") {
					t.Errorf("%s of an immutable tag: %d %s", method, got.status, got.body)
				}
			}
			n.do(t, "DELETE", "/v2/team-a/app/manifests/next", token("eve", "repository:team-a/app:pull,push"), nil).want(t, 401, nil)
			n.do(t, "DELETE", "/v2/team-a/app/manifests/next", token("eve", "repository:team-a/app:delete"), nil).want(t, 202, nil)
			history := n.do(t, "GET", "/flotilla/v1/history", as(root), nil).want(t, 200, nil).body
			for _, name := range []string{`"token:root"`, `"token:eve"`} {
				if !strings.Contains(history, name) || !strings.Contains(audit.String(), `"account":`+name) {
					t.Errorf("%s is missing from the history or the audit log:\n%s\n%s", name, history, audit)
				}
			}
		})
		simnet.RunRow(t, "the admin API keeps the accounts", func(t *testing.T) {
			for _, path := range []string{"/flotilla/v1/accounts", "/flotilla/v1/status", "/v2/_flotilla/mesh/status", "/flotilla/v1/images", "/flotilla/v1/tags?repo=team-a/app"} {
				n.do(t, "GET", path, full, nil).want(t, 401, nil)
				n.do(t, "GET", path, as(root), nil).want(t, 200, nil)
			}
			n.do(t, "GET", "/token?scope=repository:team-a/app:pull", full, nil).want(t, 401, nil)
			n.do(t, "GET", "/v2/token?scope=repository:team-a/app:pull", full, nil).want(t, 401, nil)
			n.do(t, "GET", "/v2/team-a/app/manifests/v1", as(alice), nil).want(t, 200, nil)
		})
	})
}
