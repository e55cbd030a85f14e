package fleet

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const formType = "application/x-www-form-urlencoded"

// allCredentials returns the site's password, and tokens for which it asked for everything.
func (s *testSite) allCredentials() map[string]string {
	scopes := url.Values{"scope": {
		"repository:pos/till:*", "repository:hr/pay:*", "repository:public/app:*", "repository:up.example/app:*", "registry:catalog:*",
	}}
	bearer := func(got reply) (header, refresh string) {
		var answer struct {
			Token   string
			Refresh string `json:"refresh_token"`
		}
		s.m.must(json.Unmarshal([]byte(s.m.want(got, 200, `"scope":"registry:catalog:* repository:pos/till:pull"`).body), &answer))
		return "Bearer " + answer.Token, answer.Refresh
	}
	post := func(form url.Values) reply {
		return s.m.send(0, "POST", "/token", "", form.Encode()+"&"+scopes.Encode(), "Content-Type", formType)
	}
	username, password := sitelist.Credentials(s.name, s.secret)
	all := map[string]string{"password": s.credentials()}
	var refresh string
	all["token"], _ = bearer(s.m.send(0, "GET", "/token?"+scopes.Encode(), s.credentials(), ""))
	all["OAuth token"], refresh = bearer(post(url.Values{"grant_type": {"password"}, "access_type": {"offline"}, "username": {username}, "password": {password}}))
	all["refreshed token"], _ = bearer(post(url.Values{"grant_type": {"refresh_token"}, "refresh_token": {refresh}}))
	return all
}

// routesIn returns the paths that a route table of package api declares, so that new routes are tested too.
func routesIn(m *testMesh, file, pattern string, atLeast int) (paths []string) {
	source, err := os.ReadFile("../../../api/" + file)
	m.must(err)
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(source), -1) {
		path := strings.NewReplacer("{name}", "pos/till", "{reference}", "v1").Replace(match[1])
		paths = append(paths, regexp.MustCompile(`\{[^}]*\}`).ReplaceAllString(path, "shop-1"))
	}
	if len(paths) < atLeast {
		m.Fatalf("found only %d routes in %s", len(paths), file)
	}
	return paths
}

func TestSiteCredential(t *testing.T) {
	m := newTestMesh(t, 0)
	policy := []byte(`{rules: [{who: ["*"], repositories: ["**"], allow: [pull, push, delete, list, admin]}], anonymous: {pull: ["public/**"]}}`)
	_, _, err := api.Document(m.catalog, m.nodes[0].auth, nil).Apply(t.Context(), policy, settings.ApplyOptions{})
	m.must(err)
	own, secret := m.push("pos/till", "v1", "till", ""), m.push("hr/pay", "v1", "pay", "")
	ownBlob, secretBlob := m.pushBlob("pos/till", "till").String(), m.pushBlob("hr/pay", "pay").String()
	m.push("public/app", "v1", "app", "")
	shop, office := m.addSite("shop-1", "pos/**"), m.addSite("office", "hr/**")
	m.pin(admin.SitePin{Site: "*", Repo: "**"})
	credentials := shop.allCredentials()
	run := func(name string, check func(get func(method, path string, headers ...string) reply)) {
		simnet.RunRow(t, name, func(t *testing.T) {
			for kind, authorization := range credentials {
				t.Log("with the", kind)
				check(func(method, path string, headers ...string) reply {
					got := m.send(1, method, path, authorization, "", headers...)
					got.body = method + " " + path + ": " + got.body
					return got
				})
			}
		})
	}
	type getter = func(method, path string, headers ...string) reply

	run("pulls what it may", func(get getter) {
		for _, path := range []string{"manifests/v1", "blobs/" + ownBlob, "tags/list", "referrers/" + own.String()} {
			m.want(get("GET", "/v2/pos/till/"+path), 200, "")
		}
	})
	run("reaches no other repository", func(get getter) {
		for _, repo := range []string{"hr/pay", "public/app", "up.example/app", "nothing"} {
			for _, path := range []string{"manifests/v1", "manifests/" + secret.String(), "blobs/" + secretBlob, "tags/list", "referrers/" + secret.String(), "_oci/ext/discover"} {
				m.want(get("GET", "/v2/"+repo+"/"+path), 403, "may not")
				m.want(get("HEAD", "/v2/"+repo+"/"+path), 403, "")
			}
		}
		m.want(get("GET", "/v2/pos/till/manifests/v1?ns=up.example"), 403, "up.example/pos/till")
		m.want(get("GET", "/v2/pos/till/manifests/"+secret.String()), 404, "")
		m.want(get("GET", "/v2/pos/till/blobs/"+secretBlob), 404, "")
		m.want(get("GET", "/v2/_catalog"), 200, `["pos/till"]`)
		for base, want := range map[string]string{ownBlob: "true", secretBlob: "false"} {
			if got := get("GET", "/v2/pos/till/blobs/"+ownBlob, "A-IM", "flotilla-delta-1", "Base", base).header.Get("Base-Readable"); got != want {
				m.Errorf("%s as the base of a delta: %s", base, got)
			}
		}
	})
	run("cannot push, mount or delete", func(get getter) {
		for _, request := range []string{
			"POST blobs/uploads/", "POST blobs/uploads/?mount=" + secretBlob + "&from=hr/pay", "POST blobs/uploads/?mount=" + secretBlob,
			"GET blobs/uploads/x", "PATCH blobs/uploads/x", "PUT blobs/uploads/x", "DELETE blobs/uploads/x",
			"PUT manifests/v2", "DELETE manifests/v1", "DELETE blobs/" + ownBlob,
		} {
			method, path, _ := strings.Cut(request, " ")
			m.want(get(method, "/v2/pos/till/"+path, "Content-Type", oci.TypeImage), 403, "")
		}
	})
	run("reaches no account, status or other admin route", func(get getter) {
		for _, path := range routesIn(m, "routes.go", `"((?:/flotilla/v1|/v2/_flotilla)/[^"]+)"`, 40) {
			if path == admin.ProbePath { // public, and only describes the request
				continue
			}

			refusal := "site:shop-1 may only"
			if path == "/flotilla/v1/failover" {
				refusal = "a failover needs the mesh's secret"
			}
			for _, method := range []string{"GET", "POST", "PUT", "PATCH", "DELETE"} {
				got := get(method, path)
				if got.status == 400 { // the route's template has a parameter that this change does not take
					got = get(method, strings.TrimSuffix(path, "&ref=v1"))
				}
				if got.status != 405 {
					m.want(got, 403, refusal)
				}
			}
		}
	})
	run("reaches no web page", func(get getter) {
		pages := append(routesIn(m, "page_routes.go", `"(/[a-z/]*)": +\{"GET"`, 7), "/images/pos/till", "/images/pos/till:v1")
		for _, path := range pages {
			m.want(get("GET", path+"?repo=pos/till&ref=v1", "Accept", "text/html"), 403, "may only")
		}
		for _, path := range routesIn(m, "page_routes.go", `"(/[a-z/]*)": +\{"POST": s.require`, 3) {
			m.want(get("POST", path+"?repo=pos/till&ref=v1", "Accept", "text/html"), 403, "may only")
		}
		username, password := sitelist.Credentials(shop.name, shop.secret)
		login := m.send(0, "POST", "/login", "", url.Values{"username": {username}, "password": {password}}.Encode(), "Accept", "text/html", "Content-Type", formType)
		if m.want(login, 401, "").header.Get("Set-Cookie") != "" {
			m.Error("a site got a session")
		}
	})
	office.update()
	office.reportComplete(0)
	run("reaches no other site's list or report", func(get getter) {
		got := m.want(get("GET", sitelist.ListPath+"?site=office&name=office&have="+office.list.Hash), 200, "pos/till")
		if strings.Contains(got.body, "hr/pay") || strings.Contains(got.body, "public/app") || strings.Contains(got.body, `"base"`) {
			m.Errorf("the list is %s", got.body)
		}
		m.want(m.send(0, "PUT", sitelist.ReportPath+"?site=office", shop.credentials(), `{"instance":"x","name":"office","reason":"disk_full"}`), 204, "")
		office.wantState(admin.SiteComplete)
		m.want(m.send(0, "GET", sitelist.ListPath, basic(sitelist.Credentials("office", shop.secret)), ""), 401, "")
		m.want(m.send(0, "GET", sitelist.ListPath, basic("root", rootPassword), ""), 403, "not a site")
		m.want(m.send(0, "GET", sitelist.ListPath, "", ""), 401, "")
	})
	_, err = m.admin.RemoveSite(t.Context(), shop.name)
	m.must(err)
	m.addSite(shop.name, "pos/**")
	run("ends with its removal, also if the name returns", func(get getter) {
		m.want(get("GET", "/v2/pos/till/manifests/v1"), 401, "revoked")
		m.want(get("GET", sitelist.ListPath), 401, "revoked")
	})

	for range 60 { // more than the burst of wrong passwords
		m.want(shop.poll(0, "0"), 401, "revoked")
	}
	m.want(m.send(0, "GET", "/v2/", basic("root", "mistyped"), ""), 401, "")
	audit := m.audit.String()
	for _, want := range []string{`"action":"enrol"`, `"subject":"site shop-1"`, `"account":"site:shop-1"`, `"tried":"site:shop-1"`} {
		if !strings.Contains(audit, want) {
			t.Errorf("the audit log lacks %s", want)
		}
	}
	if strings.Contains(audit, "fls_") || strings.Contains(audit, "fle_") || strings.Contains(audit, `"route":"site report"`) {
		t.Error("the audit log has a secret or a report")
	}
}

func TestLimitsAndRevocationOfWaitingRequests(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 8) // six polls and one download
		content := strings.Repeat("large", 5<<20)
		blobPath := "/v2/pos/till/blobs/" + m.pushBlob("pos/till", content).String()
		shop, other := m.addSite("shop-1", "pos/**"), m.addSite("shop-2", "pos/**")
		shop.update()
		other.update()

		request, err := http.NewRequestWithContext(t.Context(), "GET", m.nodes[1].url+blobPath, nil)
		m.must(err)
		request.Header.Set("Authorization", shop.credentials())
		download, err := m.client.Do(request)
		m.must(err)
		defer download.Body.Close()
		revoked := shop.startPoll(1)
		stopped := []<-chan reply{other.startPoll(1), other.startPoll(1), other.startPoll(1), other.startPoll(1), other.startPoll(1)}

		m.want(other.poll(1, "5m"), 429, "6 polls")
		m.want(m.send(1, "GET", blobPath, other.credentials(), ""), 429, "1 downloads")
		m.want(m.send(1, "GET", blobPath, basic("root", rootPassword), "", "Range", "bytes=0-4"), 206, "large")

		_, err = m.admin.RemoveSite(t.Context(), shop.name)
		m.must(err)
		m.want(<-revoked, 401, "revoked")
		m.await("the end of the download, which nobody reads", func() bool {
			return m.send(1, "GET", blobPath, other.credentials(), "", "Range", "bytes=0-4").status == 206
		})
		if n, err := io.Copy(io.Discard, download.Body); err == nil {
			t.Errorf("the revoked site got all %d bytes", n)
		}

		m.nodes[1].Stop(t.Context())
		for _, answer := range stopped {
			m.want(<-answer, 204, "")
		}
		m.want(other.poll(1, "5m"), 503, "stopping")
	})
}
