package api_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestSlowPushOfWorkload sends the requests of skopeo, which asks the token endpoint again with its expired password.
func TestSlowPushOfWorkload(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		ci := idptest.New(t, n.now)
		document := fmt.Appendf(nil, `
rules: [{who: [ci, alice], repositories: [app], allow: [pull, push]}]
robots: [{name: ci}]
trust: [{issuer: %q, keys: %q, audience: flotilla, passwordLifetime: 3h, robots: [{robot: ci, claims: {sub: subject}}]}]`, ci.URL, ci.Keys())
		if _, _, err := api.Document(n.catalog, n.auth, nil).Apply(t.Context(), document, settings.ApplyOptions{}); err != nil {
			t.Fatal(err)
		}
		asRobot := func(password string) head {
			return head{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte("ci:"+password))}
		}
		tokenFor := func(login head) head {
			var got struct{ Token string }
			if err := json.Unmarshal([]byte(n.do(t, "GET", "/token?scope=repository:app:pull,push", login, nil).want(t, 200, nil).body), &got); err != nil {
				t.Fatal(err)
			}
			return head{"Authorization": "Bearer " + got.Token}
		}
		locationOf := func(r reply) string { return strings.TrimPrefix(r.want(t, 202, nil).header.Get("Location"), n.url) }

		job := asRobot(ci.Sign(nil))
		var exchanged admin.WorkloadPassword
		body := n.do(t, "POST", "/flotilla/v1/tokens/exchange", job, nil).want(t, 200, head{"Cache-Control": "no-store"}).body
		if err := json.Unmarshal([]byte(body), &exchanged); err != nil {
			t.Fatal(err)
		}
		first, ofAlice := tokenFor(job), tokenFor(as(alice))
		session := locationOf(n.do(t, "POST", "/v2/app/blobs/uploads/", first, nil))
		cancelled := locationOf(n.do(t, "POST", "/v2/app/blobs/uploads/", first, nil))
		sessionOfAlice := locationOf(n.do(t, "POST", "/v2/app/blobs/uploads/", ofAlice, nil))

		n.skew.Store(int64(2 * time.Hour))
		layer := digest.FromString("a slow layer")
		session = locationOf(n.do(t, "PATCH", session, first, "a slow "))
		late := tokenFor(job)
		n.do(t, "GET", session, job, nil).want(t, 204, head{"Range": "0-6"})
		n.do(t, "DELETE", cancelled, late, nil).want(t, 204, nil)
		path, ticket, _ := strings.Cut(session, "?")
		n.do(t, "PUT", path+"?digest="+layer.String(), late, "layer").refused(t, 401, "UNAUTHORIZED")
		n.do(t, "PUT", session+"&digest="+layer.String(), late, "layer").want(t, 201, nil)

		manifest := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[]}`, oci.TypeImage, descriptor("application/vnd.oci.image.config.v1+json", "a slow layer"))
		n.do(t, "POST", "/v2/app/blobs/uploads/?"+ticket, late, nil).refused(t, 401, "UNAUTHORIZED")
		n.do(t, "GET", "/v2/app/blobs/"+layer.String()+"?"+ticket, late, nil).refused(t, 401, "UNAUTHORIZED")
		n.do(t, "PUT", "/v2/app/manifests/v1?"+ticket, late, manifest).refused(t, 401, "UNAUTHORIZED")
		if challenge := n.do(t, "HEAD", "/v2/app/blobs/"+layer.String(), late, nil).want(t, 401, nil).header.Get("WWW-Authenticate"); !strings.Contains(challenge, "log in again") {
			t.Errorf("the challenge does not say what to do: %s", challenge)
		}
		long := tokenFor(asRobot(exchanged.Password))
		long["Content-Type"] = oci.TypeImage
		n.do(t, "PUT", "/v2/app/manifests/v1", long, manifest).want(t, 201, nil)
		n.do(t, "POST", "/flotilla/v1/tokens/exchange", asRobot(exchanged.Password), nil).refused(t, 403, "DENIED")

		// A client with an account's password needs no ticket: it gets a new token.
		n.do(t, "PUT", sessionOfAlice+"?digest="+layer.String(), ofAlice, "a slow layer").refused(t, 401, "UNAUTHORIZED")
		n.do(t, "PUT", sessionOfAlice+"?digest="+layer.String(), tokenFor(as(alice)), "a slow layer").want(t, 201, nil)
		if text := n.log.String(); strings.Contains(text, strings.TrimPrefix(ticket, "ticket=")) || strings.Contains(text, exchanged.Password) {
			t.Error("the log has the ticket or the password")
		}
	})
}

func TestAddressWithSymbolsInPath(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		const name = "o'neil#ext#?@example.com"
		if _, _, err := n.auth.AddUser(t.Context(), "test", name, "a long password", false); err != nil {
			t.Fatal(err)
		}
		n.do(t, "DELETE", "/flotilla/v1/accounts/"+url.PathEscape(name), as(root), nil).want(t, 200, nil)
	})
}
