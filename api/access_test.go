package api_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The accounts of a guarded node; each has its name three times for a password.
const (
	root  = "root"  // may do everything
	alice = "alice" // pull, push, list and delete in team-a; pull in team-b/shared
	bob   = "bob"   // pull and push in team-b
	carol = "carol" // nothing
)

const policy = `
rules:
  - who: [alice]
    repositories: ["team-a/**"]
    allow: [pull, push, list, delete]
  - who: [alice]
    repositories: ["team-b/shared"]
    allow: [pull]
  - who: [bob]
    repositories: ["team-b/**"]
    allow: [pull, push]
anonymous:
  pull: ["public/**"]
immutable:
  - repositories: ["team-a/**"]
    tags: ["v*"]
    except: ["*-rc*"]
`

// guarded is a node with these accounts, and its audit log.
func guarded(t testing.TB) (*node, *lines) {
	t.Helper()
	return guardedWithMemory(t, 0)
}

// guardedWithMemory is guarded with a Config.RequestMemory.
func guardedWithMemory(t testing.TB, memory int64) (*node, *lines) {
	t.Helper()
	audit := new(lines)
	n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Audit, cfg.RequestMemory = slog.New(slog.NewJSONHandler(audit, nil)), memory
	})
	for _, name := range []string{root, alice, bob, carol} {
		if _, _, err := n.auth.AddUser(t.Context(), "test", name, strings.Repeat(name, 3), name == root); err != nil {
			t.Fatal(err)
		}
	}
	n.apply(t, policy)
	return n, audit
}

// apply puts a policy in force.
func (n *node) apply(t testing.TB, text string) {
	t.Helper()
	d, err := auth.ParseDocument([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	n.replacePolicy(t, d)
}

func (n *node) replacePolicy(t testing.TB, d auth.Document) {
	t.Helper()
	text, err := settings.EncodeYAML(d.WithAllFields())
	if err != nil {
		t.Fatal(err)
	}
	policy := settings.Document{Store: api.Settings(n.catalog), Sections: []settings.Section{n.auth.PolicySection()}}
	if _, _, err := policy.Apply(t.Context(), text, settings.ApplyOptions{Actor: "test"}); err != nil {
		t.Fatal(err)
	}
}

// as is the header that shows the account's password; "" shows nothing.
func as(name string) head {
	if name == "" {
		return head{}
	}
	return head{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+strings.Repeat(name, 3)))}
}

// with is as, and a type for a manifest.
func with(name, mediaType string) head {
	h := as(name)
	h["Content-Type"] = mediaType
	return h
}

// token gets a token for the scopes, as a client would.
func (n *node) token(t testing.TB, name string, scopes ...string) head {
	t.Helper()
	path := "/token?service=flotilla"
	for _, s := range scopes {
		path += "&scope=" + s
	}
	var got struct{ Token string }
	if err := json.Unmarshal([]byte(n.do(t, "GET", path, as(name), nil).want(t, 200, nil).body), &got); err != nil {
		t.Fatal(err)
	}
	return head{"Authorization": "Bearer " + got.Token}
}

// stock pushes an image to repo as root, and returns its digest and its layer's.
func (n *node) stock(t testing.TB, repo, tag string) (manifest, layer digest.Digest) {
	t.Helper()
	config, content := "config of "+repo, "layer of "+repo
	for _, b := range []string{config, content} {
		n.do(t, "POST", "/v2/"+repo+"/blobs/uploads/?digest="+digest.FromString(b).String(), as(root), b).want(t, 201, nil)
	}
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]}`, oci.TypeImage,
		descriptor("application/vnd.oci.image.config.v1+json", config),
		descriptor("application/vnd.oci.image.layer.v1.tar", content))
	n.do(t, "PUT", "/v2/"+repo+"/manifests/"+tag, with(root, oci.TypeImage), body).want(t, 201, nil)
	return digest.FromString(body), digest.FromString(content)
}

func TestWhoMayDoWhat(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		m, layer := n.stock(t, "team-a/app", "latest")
		n.stock(t, "team-b/shared", "latest")
		n.stock(t, "public/app", "latest")
		const ok, login, denied = 0, 401, 403
		for _, row := range []struct {
			what, method, path      string
			root, alice, bob, carol int
			nobody                  int
		}{
			{"pull by tag", "GET", "/v2/team-a/app/manifests/latest", ok, ok, denied, denied, login},
			{"head by tag", "HEAD", "/v2/team-a/app/manifests/latest", ok, ok, denied, denied, login},
			{"pull by digest", "GET", "/v2/team-a/app/manifests/" + m.String(), ok, ok, denied, denied, login},
			{"pull a blob", "GET", "/v2/team-a/app/blobs/" + layer.String(), ok, ok, denied, denied, login},
			{"referrers", "GET", "/v2/team-a/app/referrers/" + m.String(), ok, ok, denied, denied, login},
			{"tags", "GET", "/v2/team-a/app/tags/list", ok, ok, denied, denied, login},
			{"what is not there", "GET", "/v2/team-b/nothing/manifests/latest", 404, denied, 404, denied, login},
			{"pull without list", "GET", "/v2/team-b/shared/manifests/latest", ok, ok, ok, denied, login},
			{"list without right", "GET", "/v2/team-b/shared/tags/list", ok, denied, denied, denied, login},
			{"public", "GET", "/v2/public/app/manifests/latest", ok, ok, ok, ok, ok},
			{"public tags", "GET", "/v2/public/app/tags/list", ok, ok, ok, ok, ok},
			{"push to public", "POST", "/v2/public/app/blobs/uploads/", ok, denied, denied, denied, login},
			{"push", "POST", "/v2/team-a/app/blobs/uploads/", ok, ok, denied, denied, login},
			{"delete unasked for", "DELETE", "/v2/team-b/shared/manifests/nothing", 404, denied, denied, denied, login},
			{"the root", "GET", "/v2/", ok, ok, ok, ok, login},
			{"status", "GET", "/flotilla/v1/status", ok, ok, ok, ok, login},
			{"accounts", "GET", "/flotilla/v1/accounts", ok, denied, denied, denied, login},
			{"teams", "GET", "/flotilla/v1/teams", ok, denied, denied, denied, login},
			{"a team", "POST", "/flotilla/v1/teams", 400, denied, denied, denied, login},
			{"a team to remove", "DELETE", "/flotilla/v1/teams/a", 404, denied, denied, denied, login},
			{"a team's rules", "PUT", "/flotilla/v1/teams/a/rules", 400, denied, denied, denied, login},
			{"a second secret", "POST", "/flotilla/v1/accounts/a/secrets", 400, denied, denied, denied, login},
			{"old secrets to end", "DELETE", "/flotilla/v1/accounts/a/secrets/old", 404, denied, denied, denied, login},
			{"groups", "PUT", "/flotilla/v1/accounts/a/groups", 400, denied, denied, denied, login},
			{"one's own password, without a body", "POST", "/flotilla/v1/password", 400, 400, 400, 400, login},
			{"an exchange of a password", "POST", "/flotilla/v1/tokens/exchange", denied, denied, denied, denied, login},
			{"what GitLab asks before it deletes a tag", "OPTIONS", "/v2/name/manifests/tag", ok, ok, ok, ok, ok},
			{"one's own access", "GET", "/flotilla/v1/access?repo=team-a/app", ok, ok, ok, ok, login},
			{"bob's access", "GET", "/flotilla/v1/access?repo=team-a/app&account=bob", ok, denied, ok, denied, login},
			{"the policy", "GET", "/flotilla/v1/policy", ok, denied, denied, denied, login},
			{"passwords to revoke", "DELETE", "/flotilla/v1/accounts/nobody/passwords", 404, denied, denied, denied, login},
			{"a name to block", "POST", "/flotilla/v1/blocked-names", 400, denied, denied, denied, login},
			{"a name to unblock", "DELETE", "/flotilla/v1/blocked-names?name=nobody", 404, denied, denied, denied, login},
			{"a name to release", "POST", "/flotilla/v1/released-names", 400, denied, denied, denied, login},
			{"pins", "GET", "/flotilla/v1/pins", ok, denied, denied, denied, login},
			{"a pin", "POST", "/flotilla/v1/pins", 400, denied, denied, denied, login},
			{"a pin to remove", "DELETE", "/flotilla/v1/pins?zone=nowhere", 404, denied, denied, denied, login},
			{"whether pins hold", "GET", "/flotilla/v1/pins/status", ok, denied, denied, denied, login},
			{"retention, which this node lacks", "GET", "/flotilla/v1/retention", 400, denied, denied, denied, login},
			{"a mass deletion to confirm", "POST", "/flotilla/v1/retention/confirm", 400, denied, denied, denied, login},
			{"a deletion without a body", "POST", "/flotilla/v1/deletions", 400, 400, 400, 400, 400},
			{"the registries to mirror", "GET", "/flotilla/v1/registries", ok, ok, ok, ok, ok},
			{"machines, which this node cannot list", "GET", "/flotilla/v1/machines", 400, 400, 400, 400, login},
			{"the state of an unknown transfer", "GET", "/flotilla/v1/transfer", 404, 404, 404, 404, login},
			{"the rest of an unknown transfer", "POST", "/flotilla/v1/transfer", 404, 404, 404, 404, login},
			{"the end of an unknown transfer", "DELETE", "/flotilla/v1/transfer", 404, 404, 404, 404, login},
			{"a machine's report", "POST", "/flotilla/v1/machines", 400, denied, denied, denied, login},
			{"scan targets, which this node cannot list", "GET", "/flotilla/v1/scan-targets", 400, 400, 400, 400, login},
			{"vulnerabilities, which this node cannot list", "GET", "/flotilla/v1/vulnerabilities", 400, 400, 400, 400, login},
			{"broken images, which this node cannot list", "GET", "/flotilla/v1/broken", 400, denied, denied, denied, login},
			{"the status of a site, which this node is not", "GET", "/flotilla/v1/edge/status", 400, denied, denied, denied, login},
			{"the link of a site", "GET", "/flotilla/v1/edge/link", 400, denied, denied, denied, login},
			{"a change of that link", "PUT", "/flotilla/v1/edge/link", 400, denied, denied, denied, login},
			{"a forecast, which this node cannot make", "GET", "/flotilla/v1/site-forecast?image=app:v1", 400, denied, denied, denied, login},
			{"a check of a list without images", "POST", "/flotilla/v1/pins/check", 400, denied, denied, denied, login},
			{"a rollback", "POST", "/flotilla/v1/broken/rollback", 400, denied, denied, denied, login},
			{"blocks", "GET", "/flotilla/v1/blocks", 400, denied, denied, denied, login},
			{"a block", "POST", "/flotilla/v1/blocks", 400, denied, denied, denied, login},
			{"a block to remove", "DELETE", "/flotilla/v1/blocks", 400, denied, denied, denied, login},
			{"a bundle to export", "POST", "/flotilla/v1/bundles/export", 400, denied, denied, denied, login},
			{"a bundle to import", "POST", "/flotilla/v1/bundles/import", 400, denied, denied, denied, login},
			{"the inventory", "GET", "/flotilla/v1/bundles/inventory", 400, denied, denied, denied, login},
			{"the signing key", "POST", "/flotilla/v1/bundles/key", 400, denied, denied, denied, login},
			{"the status of secrets", "GET", "/flotilla/v1/secrets", 400, denied, denied, denied, login},
			{"a theft", "POST", "/flotilla/v1/secrets/theft", 400, denied, denied, denied, login},
			{"stolen values to accept", "POST", "/flotilla/v1/secrets/accepted", 400, denied, denied, denied, login},
			{"the trusted keys", "GET", "/flotilla/v1/bundles/trust", 400, denied, denied, denied, login},
			{"a key to trust", "PUT", "/flotilla/v1/bundles/trust", 400, denied, denied, denied, login},
			{"a key to distrust", "DELETE", "/flotilla/v1/bundles/trust", 400, denied, denied, denied, login},
			{"an upstream to set offline", "PUT", "/flotilla/v1/upstreams/offline?host=a.example", 400, denied, denied, denied, login},
			{"an upstream to set online", "DELETE", "/flotilla/v1/upstreams/offline?host=a.example", 400, denied, denied, denied, login},
			{"an image to admit", "POST", "/flotilla/v1/upstreams/admit?repo=a.example/app", 400, denied, denied, denied, login},
			{"a take-over", "PUT", "/flotilla/v1/upstreams/takeover?host=a.example", 400, denied, denied, denied, login},
			{"a take-over to undo", "DELETE", "/flotilla/v1/upstreams/takeover?host=a.example", 400, denied, denied, denied, login},
			{"syncs", "GET", "/flotilla/v1/syncs", ok, denied, denied, denied, login},
			{"a sync", "POST", "/flotilla/v1/syncs", 400, denied, denied, denied, login},
			{"a sync to run", "POST", "/flotilla/v1/syncs/run?repo=docker.io/a", 404, denied, denied, denied, login},
			{"a sync to remove", "DELETE", "/flotilla/v1/syncs?repo=docker.io/a", 404, denied, denied, denied, login},
			{"whether syncs are behind", "GET", "/flotilla/v1/syncs/status", ok, denied, denied, denied, login},
			{"webhooks, which this node lacks", "GET", "/flotilla/v1/webhooks", 400, denied, denied, denied, login},
			{"a webhook", "POST", "/flotilla/v1/webhooks", 400, denied, denied, denied, login},
			{"a webhook to remove", "DELETE", "/flotilla/v1/webhooks?name=a", 400, denied, denied, denied, login},
			{"an upstream to add", "POST", "/flotilla/v1/upstreams", 400, denied, denied, denied, login},
			{"an upstream to change", "PATCH", "/flotilla/v1/upstreams?host=a.example", 400, denied, denied, denied, login},
			{"a sync to change", "PATCH", "/flotilla/v1/syncs?repo=docker.io/a", 400, denied, denied, denied, login},
			{"a webhook to change", "PATCH", "/flotilla/v1/webhooks?name=a", 400, denied, denied, denied, login},
			{"a webhook to replay", "POST", "/flotilla/v1/webhooks/replay?name=a", 400, denied, denied, denied, login},
			{"a webhook to test", "POST", "/flotilla/v1/webhooks/test?name=a", 400, denied, denied, denied, login},
			{"whether webhooks fail", "GET", "/flotilla/v1/webhooks/status", 400, denied, denied, denied, login},
			{"where it is", "GET", "/flotilla/v1/where?repo=team-a/app&ref=latest", ok, ok, denied, denied, login},
			{"where a public one is", "GET", "/flotilla/v1/where?repo=public/app&ref=latest", ok, ok, ok, ok, ok},
			{"fetch it there", "POST", "/flotilla/v1/where?repo=team-a/app&ref=latest&zone=a", 400, 400, denied, denied, login}, // the test's node has no zones
			{"fetch a public one there", "POST", "/flotilla/v1/where?repo=public/app&ref=latest&zone=a", 400, 400, 400, 400, login},
			{"where nothing is", "GET", "/flotilla/v1/where?repo=team-b/nothing&ref=latest", 404, denied, 404, denied, login},
			{"where, by no name", "GET", "/flotilla/v1/where?ref=latest", 400, 400, 400, 400, 400},
			{"where, by no reference", "GET", "/flotilla/v1/where?repo=team-a/app", 400, 400, denied, denied, login},
			{"images", "GET", "/flotilla/v1/images", ok, ok, ok, ok, ok},
			{"what it is", "GET", "/flotilla/v1/inspect?repo=team-a/app&ref=latest", ok, ok, denied, denied, login},
			{"what it is, without the right to list", "GET", "/flotilla/v1/inspect?repo=team-b/shared&ref=latest", ok, ok, ok, denied, login},
			{"a file of it", "GET", "/flotilla/v1/inspect/file?repo=team-a/app&ref=" + m.String() + "&digest=" + layer.String(), ok, ok, denied, denied, login},
			{"its file through another repository", "GET", "/flotilla/v1/inspect/file?repo=public/app&ref=" + m.String() + "&digest=" + layer.String(), 404, 404, 404, 404, 404},
			{"the audit trail", "GET", "/flotilla/v1/audit", ok, denied, denied, denied, login},
			{"history", "GET", "/flotilla/v1/history", ok, ok, ok, ok, ok},
			{"details of tags", "GET", "/flotilla/v1/tags?repo=team-a/app", ok, ok, denied, denied, login},
			{"a tag to set", "PUT", "/flotilla/v1/tags?repo=team-a/app&ref=nothing&tag=x", 404, 404, denied, denied, login},
			{"several tags, which this node cannot set", "POST", "/flotilla/v1/tags/batch", 400, 400, 400, 400, 400},
			{"releases, which this node cannot list", "GET", "/flotilla/v1/releases", 400, 400, 400, 400, 400},
			{"a rollback, which this node cannot plan", "POST", "/flotilla/v1/releases/rollback", 400, 400, 400, 400, 400},
			{"a promotion without a body", "POST", "/flotilla/v1/tags/promote", 400, 400, 400, 400, 400},
			{"space", "GET", "/flotilla/v1/space", ok, ok, ok, ok, ok},
			{"untagged images", "GET", "/flotilla/v1/space/untagged?repo=team-a/app", ok, ok, denied, denied, login},
			{"quotas", "GET", "/flotilla/v1/quotas", ok, denied, denied, denied, login},
			{"required signatures", "GET", "/flotilla/v1/verify", 400, denied, denied, denied, login},
			{"diagnostics", "POST", "/flotilla/v1/diagnostics", 400, denied, denied, denied, login},
			{"the bucket", "GET", "/flotilla/v1/bucket", 400, denied, denied, denied, login},
			{"saved blobs", "GET", "/flotilla/v1/bucket/blobs", 400, denied, denied, denied, login},
			{"a bucket to check", "POST", "/flotilla/v1/bucket/check", 400, denied, denied, denied, login},
			{"a save", "POST", "/flotilla/v1/bucket/saves", 400, denied, denied, denied, login},
			{"a step of a save", "PUT", "/flotilla/v1/bucket/saves", 400, denied, denied, denied, login},
			{"a quota", "PUT", "/flotilla/v1/quotas", 400, denied, denied, denied, login},
			{"a quota to remove", "DELETE", "/flotilla/v1/quotas?repo=a", 400, denied, denied, denied, login},
			{"a tag to remove", "DELETE", "/flotilla/v1/tags?repo=team-a/app&ref=nothing", 404, 404, denied, denied, login},
			{"health", "GET", "/healthz", ok, ok, ok, ok, ok},
		} {
			for name, want := range map[string]int{root: row.root, alice: row.alice, bob: row.bob, carol: row.carol, "": row.nobody} {
				simnet.RunRow(t, row.what+" by "+name, func(t *testing.T) {
					got := n.do(t, row.method, row.path, as(name), nil)
					if (want == ok && got.status/100 != 2) || (want != ok && got.status != want) {
						t.Errorf("got %d %s, want %d", got.status, got.body, want)
					}
					if challenge := got.header.Get("WWW-Authenticate"); (want == login) != strings.HasPrefix(challenge, "Bearer realm=\""+n.url+"/v2/token\"") {
						t.Errorf("challenge %q", challenge)
					}
				})
			}
		}
	})
}

// TestStatusTellsOfDigests only those who may administer: they are of blobs of
// any repository.
func TestStatusTellsOfDigests(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		open := newNode(t, nil)
		if got := open.do(t, "GET", "/flotilla/v1/status", nil, nil).want(t, 200, nil); !strings.Contains(got.body, "digest") {
			t.Errorf("without accounts: %s", got.body)
		}
		n, _ := guarded(t)
		for name, want := range map[string]bool{root: true, alice: false, carol: false} {
			for _, path := range []string{"/flotilla/v1/status", "/v2/_flotilla/mesh/status"} {
				if got := n.do(t, "GET", path, as(name), nil).want(t, 200, nil); strings.Contains(got.body, "digest") != want {
					t.Errorf("%s at %s: %s", name, path, got.body)
				}
			}
		}
	})
}

// TestWhereTellsWhatAPullTells: to ask where an image is says no more about a
// repository than to pull it.
func TestWhereTellsWhatAPullTells(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		m, _ := n.stock(t, "team-a/app", "latest")
		for _, name := range []string{root, alice, bob, carol, ""} {
			for _, row := range []struct{ repo, ref string }{
				{"team-a/app", "latest"}, {"team-a/app", m.String()}, {"team-a/app", "nothing"}, {"team-a/nothing", "latest"}, {"nothing", "latest"},
				{"No", "latest"}, {"team-a/app", "sha256:short"},
			} {
				pull := n.do(t, "GET", "/v2/"+row.repo+"/manifests/"+row.ref, as(name), nil)
				asked := n.do(t, "GET", "/flotilla/v1/where?repo="+row.repo+"&ref="+row.ref, as(name), nil)
				if asked.status != pull.status || asked.header.Get("WWW-Authenticate") != pull.header.Get("WWW-Authenticate") ||
					(pull.status != 200 && asked.body != pull.body) {
					t.Errorf("%s %v: %d %s\na pull: %d %s", name, row, asked.status, asked.body, pull.status, pull.body)
				}
			}
		}
	})
}

// TestCatalogueShowsWhatOneMaySee: names of other repositories show neither in
// the list nor in how it is cut into pages.
func TestCatalogueShowsWhatOneMaySee(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		for _, repo := range []string{"a-hidden", "public/app", "team-a/app", "team-a/base", "team-b/shared", "z-hidden"} {
			n.stock(t, repo, "latest")
		}
		for name, want := range map[string]string{
			root: "a-hidden public/app team-a/app team-a/base team-b/shared z-hidden", alice: "public/app team-a/app team-a/base",
			bob: "public/app", "": "public/app",
		} {
			var got []string
			for path := "/v2/_catalog?n=1"; path != ""; {
				r := n.do(t, "GET", path, as(name), nil).want(t, 200, nil)
				var page struct{ Repositories []string }
				if err := json.Unmarshal([]byte(r.body), &page); err != nil {
					t.Fatal(err)
				}
				got = append(got, page.Repositories...)
				path, _, _ = strings.Cut(strings.TrimPrefix(r.header.Get("Link"), "<"), ">")
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%q sees %q, want %s", name, got, want)
			}
		}
	})
}

func TestTokens(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.stock(t, "team-a/app", "latest")
		n.stock(t, "team-a/other", "latest")
		n.stock(t, "public/app", "latest")
		const app, other = "/v2/team-a/app/manifests/latest", "/v2/team-a/other/manifests/latest"
		pull := n.token(t, alice, "repository:team-a/app:pull")
		n.do(t, "GET", app, pull, nil).want(t, 200, nil)
		n.do(t, "GET", "/v2/team-a/app/tags/list", pull, nil).want(t, 200, nil)
		n.do(t, "GET", "/v2/", pull, nil).want(t, 200, nil)
		n.do(t, "GET", "/v2/public/app/manifests/latest", pull, nil).want(t, 200, nil)

		// What it is not for: the client is told what to ask for.
		n.do(t, "GET", other, pull, nil).want(t, 401, head{
			"WWW-Authenticate": `Bearer realm="` + n.url + `/v2/token",service="flotilla",scope="repository:team-a/other:pull",error="insufficient_scope"`,
		})
		n.do(t, "POST", "/v2/team-a/app/blobs/uploads/", pull, nil).refused(t, 401, "UNAUTHORIZED")
		n.do(t, "GET", "/flotilla/v1/accounts", n.token(t, root, "repository:team-a/app:*"), nil).refused(t, 401, "UNAUTHORIZED")

		// What is asked for beyond what is allowed is not in it.
		wide := n.token(t, bob, "repository:team-a/app:pull,push", "registry:catalog:*", "repository:**:*")
		n.do(t, "GET", app, wide, nil).refused(t, 403, "DENIED")

		nobody := n.token(t, "", "repository:public/app:pull", "repository:team-a/app:pull")
		n.do(t, "GET", "/v2/", nobody, nil).want(t, 200, nil)
		n.do(t, "GET", "/flotilla/v1/status", nobody, nil).refused(t, 401, "UNAUTHORIZED")
		n.do(t, "GET", "/v2/_flotilla/mesh/status", nobody, nil).refused(t, 401, "UNAUTHORIZED")
		n.do(t, "GET", "/v2/public/app/manifests/latest", nobody, nil).want(t, 200, nil)
		n.do(t, "GET", app, nobody, nil).refused(t, 401, "UNAUTHORIZED")

		// A token ends with its account's password, and with the rule behind it.
		if _, err := n.auth.SetPassword(t.Context(), "test", alice, "another one"); err != nil {
			t.Fatal(err)
		}
		n.do(t, "GET", app, pull, nil).refused(t, 401, "UNAUTHORIZED")
		bobs := n.token(t, bob, "repository:team-b/shared:pull")
		n.do(t, "GET", "/v2/team-b/shared/manifests/latest", bobs, nil).refused(t, 404, "NAME_UNKNOWN")
		n.replacePolicy(t, auth.Document{})
		n.do(t, "GET", "/v2/team-b/shared/manifests/latest", bobs, nil).refused(t, 403, "DENIED")
	})
}

// TestPolicyOfAnotherRevision: whoever puts back an old policy that they have
// edited does not undo what others changed meanwhile.
func TestPolicyOfAnotherRevision(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		const path = "/flotilla/v1/policy"
		old := n.do(t, "GET", path, as(root), nil).want(t, 200, nil)
		if line, _, _ := strings.Cut(old.body, "\n"); line != auth.RevisionComment+old.header.Get("ETag") {
			t.Errorf("the first line is %s", line)
		}
		put := func(revision, body string) reply {
			h := as(root)
			h["If-Match"] = revision
			return n.do(t, "PUT", path, h, body)
		}
		const empty = "rules: []\naddUpRules: false\nanonymous: {}\nimmutable: []\nlimits: {}\n"
		put(old.header.Get("ETag"), empty).want(t, 200, nil)
		put(old.header.Get("ETag"), old.body).refused(t, 412, "CONFLICT")
		now := n.do(t, "GET", path, as(root), nil).want(t, 200, nil)
		if !strings.HasSuffix(now.body, "\n"+empty) {
			t.Errorf("the policy is %s", now.body)
		}
		put(now.header.Get("ETag"), old.body).want(t, 200, nil)
		put("*", empty).want(t, 200, nil)
		n.do(t, "PUT", path, as(root), old.body).want(t, 200, nil)
	})
}

func TestRulesCanNameAnAddress(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		const document = `{rules: [{who: [joe@example.org], repositories: ["x"], allow: [pull]}]}`
		n.do(t, "PUT", "/flotilla/v1/policy", as(root), document).want(t, 200, nil)
	})
}

func TestImmutableTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		d, _ := n.stock(t, "team-a/app", "v1")
		body := n.do(t, "GET", "/v2/team-a/app/manifests/v1", as(alice), nil).want(t, 200, nil).body
		other := body + "\n"
		put := func(tag, body string) reply {
			return n.do(t, "PUT", "/v2/team-a/app/manifests/"+tag, with(alice, oci.TypeImage), body)
		}
		put("v1", body).want(t, 201, nil) // the same again
		put("v1", other).refused(t, 403, "DENIED")
		put("latest?tag=v1", other).refused(t, 403, "DENIED")
		n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(alice), nil).refused(t, 404, "MANIFEST_UNKNOWN") // all or nothing
		n.do(t, "DELETE", "/v2/team-a/app/manifests/v1", as(alice), nil).refused(t, 403, "DENIED")
		n.do(t, "DELETE", "/v2/team-a/app/manifests/"+d.String(), as(alice), nil).refused(t, 403, "DENIED")
		n.do(t, "DELETE", "/v2/team-a/app/manifests/v1", as(root), nil).refused(t, 403, "DENIED") // nobody is above it
		put("v2-rc1", body).want(t, 201, nil)
		put("v2-rc1", other).want(t, 201, nil)
		put("latest", other).want(t, 201, nil)
		put("v3", other).want(t, 201, nil)
		n.do(t, "GET", "/v2/team-a/app/manifests/v1", as(alice), nil).want(t, 200, head{"Docker-Content-Digest": d.String()})
	})
}

// TestAuditTellsWhatWasDone: who dropped this tag, who still uses an old password.
func TestAuditTellsWhatWasDone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := guarded(t)
		old, _ := n.stock(t, "team-a/app", "latest")
		body := n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(root), nil).want(t, 200, nil).body + "\n"
		n.do(t, "PUT", "/v2/team-a/app/manifests/latest", with(alice, oci.TypeImage), body).want(t, 201, nil)
		now := digest.FromString(body)
		n.do(t, "DELETE", "/v2/team-a/app/manifests/"+now.String(), as(alice), nil).want(t, 202, nil)
		n.do(t, "GET", "/v2/", nil, nil).want(t, 401, nil) // the handshake
		n.do(t, "GET", "/v2/", head{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte("alice:old one"))}, nil).want(t, 401, nil)
		n.do(t, "POST", "/token", head{"Content-Type": "application/x-www-form-urlencoded"}, "grant_type=password&username=bob&password=older").want(t, 401, nil)
		n.do(t, "PUT", "/flotilla/v1/policy", as(root), "rules: []").want(t, 200, nil)
		n.do(t, "GET", "/healthz", nil, nil).want(t, 200, nil)
		n.observed(t, 10) // all before the last: each has written its line

		text := audit.String()
		for _, want := range []string{
			`"digest":"` + now.String() + `","replaced":"` + old.String() + `"`,
			`"digest":"` + now.String() + `","tags":["latest"]`,
			`"tried":"alice","reason":"`, `"tried":"bob","reason":"`, "wrong name or password",
			`"changes":"- rule: who [alice]`, `"revision":`,
		} {
			if !strings.Contains(text, want) {
				t.Errorf("no %s in %s", want, text)
			}
		}
		if refused := strings.Count(text, `"status":401`); refused != 2 || strings.Contains(text, "older") || strings.Contains(text, "old one") {
			t.Errorf("%d refusals, want 2 without passwords: %s", refused, text)
		}
	})
}

func TestAudit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := guarded(t)
		n.stock(t, "team-a/app", "latest")
		n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(alice), nil).want(t, 200, nil)
		bearer := n.token(t, alice, "repository:team-a/app:push")
		bearer["X-Request-Id"] = "the-push"
		n.do(t, "POST", "/v2/team-a/app/blobs/uploads/", bearer, nil).want(t, 202, nil)
		n.do(t, "DELETE", "/v2/team-a/app/manifests/latest", head{"Authorization": as(bob)["Authorization"], "X-Request-Id": "the-denial"}, nil).want(t, 403, nil)
		n.do(t, "GET", "/v2/team-a/app/manifests/latest", head{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte("alice:a guess")), "X-Request-Id": "the-guess"}, nil).want(t, 401, nil)
		made := n.do(t, "POST", "/flotilla/v1/accounts", as(root), `{"name":"ci","kind":"robot"}`).want(t, 201, nil)
		var robot admin.MadeAccount
		if err := json.Unmarshal([]byte(made.body), &robot); err != nil || robot.Secret == "" {
			t.Fatalf("%v in %s", err, made.body)
		}
		n.observed(t, 8) // the line is written before an answer is counted; the requests above are nine

		type line struct{ Account, Action, Method, Repository, Reference, Subject, Request, Remote string }
		var got []line
		for text := range strings.Lines(audit.String()) {
			var l line
			if err := json.Unmarshal([]byte(text), &l); err != nil || l.Remote == "" {
				t.Fatalf("%v in %s", err, text)
			}
			got = append(got, l)
		}
		has := func(want line) {
			t.Helper()
			for _, l := range got {
				l.Remote = ""
				if want.Request == "" {
					l.Request = ""
				}
				if l == want {
					return
				}
			}
			t.Errorf("no line %+v in %+v", want, got)
		}
		for _, want := range []string{`"request":"the-push"`, `"account":"` + alice + `"`} {
			if !slices.ContainsFunc(slices.Collect(strings.Lines(n.log.String())), func(l string) bool {
				return strings.Contains(l, `"msg":"request"`) && strings.Contains(l, `"request":"the-push"`) && strings.Contains(l, want)
			}) {
				t.Errorf("the request's own line lacks %s", want)
			}
		}
		has(line{Account: alice, Action: "push", Method: "POST", Repository: "team-a/app", Request: "the-push"})
		has(line{Account: bob, Action: "delete", Method: "DELETE", Repository: "team-a/app", Reference: "latest", Request: "the-denial"})
		has(line{Account: "anonymous", Action: "pull", Method: "GET", Repository: "team-a/app", Reference: "latest", Request: "the-guess"})
		has(line{Account: root, Action: "admin", Method: "POST", Subject: "ci"})
		for _, l := range got {
			if l.Action == "pull" && l.Account == alice {
				t.Errorf("a pull has a line: %+v", l)
			}
		}
		for what, secret := range map[string]string{
			"password": strings.Repeat(alice, 3), "guess": "a guess", "Basic": strings.TrimPrefix(as(alice)["Authorization"], "Basic "),
			"token": strings.TrimPrefix(bearer["Authorization"], "Bearer "), "robot's secret": robot.Secret,
		} {
			if strings.Contains(audit.String(), secret) || strings.Contains(n.log.String(), secret) {
				t.Errorf("a log holds the %s", what)
			}
		}
	})
}

func TestTooManyRequests(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		d := auth.Document{Limits: auth.Limits{AccountRequests: 0.5, AddressRequests: 1000}}
		n.replacePolicy(t, d)
		for i := 0; ; i++ {
			got := n.do(t, "GET", "/v2/", as(carol), nil)
			if got.status == http.StatusTooManyRequests {
				got.refused(t, 429, "TOOMANYREQUESTS")
				if after := got.header.Get("Retry-After"); after == "" || after == "0" {
					t.Errorf("Retry-After %q", after)
				}
				break
			}
			got.want(t, 200, nil)
			if i == 100 {
				t.Fatal("no request was refused")
			}
		}
		n.do(t, "GET", "/v2/", as(bob), nil).want(t, 200, nil) // another's are not counted together
	})
}

// TestAccountsBesideManyWithout: the limit for an address holds back those without
// an account there, not the logins of those with one.
func TestAccountsBesideManyWithout(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.apply(t, `{rules: [{who: [alice], repositories: ["team-a/**"], allow: [pull]}], anonymous: {pull: [x]}, limits: {addressRequests: 0.01}}`)
		n.do(t, "GET", "/token?scope=repository:x:pull", nil, nil).want(t, 200, nil)
		n.do(t, "GET", "/token?scope=repository:x:pull", nil, nil).refused(t, 429, "TOOMANYREQUESTS")
		for range 3 {
			n.do(t, "GET", "/v2/", nil, nil).want(t, 401, nil)
			bearer := n.token(t, alice, "repository:team-a/x:pull")
			n.do(t, "GET", "/v2/team-a/x/manifests/1", bearer, nil).want(t, 404, nil)
		}
		if got := n.do(t, "GET", "/v2/team-b/x/manifests/1", as(alice), nil).want(t, 403, nil); !strings.Contains(got.body, "alice may not pull team-b/x") {
			t.Errorf("the refusal is %s", got.body)
		}
	})
}

// TestTooManyOperatorsTokens: who guesses at the operator's token is counted as
// anybody without an account.
func TestTooManyOperatorsTokens(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.apply(t, "limits: {addressRequests: 0.5}")
		for i := 0; ; i++ {
			got := n.do(t, "DELETE", "/flotilla/v1/tokens", head{"Authorization": "Bearer 1.guess"}, nil)
			if got.status == http.StatusTooManyRequests {
				break
			}
			got.refused(t, 401, "UNAUTHORIZED")
			if i == 100 {
				t.Fatal("no guess was refused for being one too many")
			}
		}
	})
}

// unsyncedSettings are the settings of a process that has yet to hear from its mesh.
type unsyncedSettings struct{ noSettings }

func (unsyncedSettings) Sync(context.Context) error { return oci.ErrUnavailable }

// TestBeforeTheMeshWasHeard: a node that joins takes nobody for one who may, only
// because it knows of no accounts yet: not even at the root of the API, where
// clients try out a password.
func TestBeforeTheMeshWasHeard(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		a, err := auth.New(auth.Config{Settings: unsyncedSettings{}, Mesh: func() string { return "" }, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		var cfg *api.Config
		newNode(t, func(c *api.Config, _ *metadata.Cluster) { cfg = c })
		cfg.Auth = a
		h, err := api.New(*cfg)
		if err != nil {
			t.Fatal(err)
		}
		for path, want := range map[string]int{
			"/v2/": 503, "/v2/_catalog": 503, "/v2/_oci/ext/discover": 503, "/flotilla/v1/pins": 503, "/flotilla/v1/pins/status": 503, "/v2/r/tags/list": 503, "/flotilla/v1/policy": 503,
			"/healthz": 200, "/flotilla/v1/status": 200,
		} {
			w := httptest.NewRecorder()
			r := httptest.NewRequestWithContext(t.Context(), "GET", path, nil)
			r.SetBasicAuth("anybody", "anything")
			h.ServeHTTP(w, r)
			if w.Code != want {
				t.Errorf("%s: got %d %s, want %d", path, w.Code, w.Body, want)
			}
		}
	})
}
