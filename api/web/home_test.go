package web_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

func TestHomeTellsHowToPush(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		host := strings.TrimPrefix(r.url, "http://")
		page := r.browser().get("/").want(200, "Images can be pulled and pushed", "docker push "+host+"/alpine", "n1", "oslo", "leader").
			lacks("insecure-registries", "docker login") // docker needs no setting for this machine, and there are no accounts

		if policy := page.header.Get("Content-Security-Policy"); !strings.Contains(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") {
			t.Errorf("content security policy %q", policy)
		}
		if kind := page.header.Get("Content-Type"); kind != "text/html; charset=utf-8" {
			t.Errorf("type %q", kind)
		}

		ask := func(host string) reply {
			return r.send(r.plainClient(), http.MethodGet, "/", map[string]string{"Accept": accepts, "Host": host}, "")
		}
		ask("registry.example:5000").want(200, "docker push registry.example:5000/alpine", "insecure-registries")
		ask(`a"><script>alert(1)</script>`).lacks("<script>alert")
	})
}

func TestOthersGetWhatTheyGotBefore(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		shown, hidden := newRegistry(t, nil), newRegistry(t, func(cfg *node.Config) { cfg.NoWeb = true })
		want := shown.send(shown.plainClient(), http.MethodGet, "/nothing", nil, "").want(404, `"errors"`)
		for _, accept := range []string{"", "*/*", "application/json"} {
			got := shown.send(shown.plainClient(), http.MethodGet, "/", map[string]string{"Accept": accept}, "")
			if got.status != want.status || got.body != want.body || got.header.Get("Content-Type") != want.header.Get("Content-Type") {
				t.Errorf("Accept: %q: got %d %s, want %d %s", accept, got.status, got.body, want.status, want.body)
			}
		}
		if got := hidden.browser().get("/"); got.status != want.status || got.body != want.body {
			t.Errorf("without pages a browser gets %d %s", got.status, got.body)
		}
		hidden.browser().get("/web/style.css").want(404)
	})
}

func TestHomeHidesTheMeshFromStrangers(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		r.addUser("ann")
		page := r.browser().get("/").want(200, "Images can be pulled and pushed", "docker login", "docker push").lacks("oslo", "leader")
		if got := page.header.Get("WWW-Authenticate"); got != "" {
			t.Errorf("a browser would ask for a password: %s", got)
		}
	})
}

func TestPagesTellOtherMachinesThatThereAreNoAccounts(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		b := newRegistry(t, nil).browser()
		proxied := map[string]string{"Accept": accepts, "X-Forwarded-For": "192.0.2.7"}

		b.send(b.client, "GET", "/", proxied, "").want(200, "flotilla user add NAME --admin").lacks("Log in", "docker push", "oslo")
		b.send(b.client, "GET", "/images", proxied, "").want(401, "flotilla user add NAME --admin")
	})
}

// TestHomeTellsWhatNeedsAPerson: the worst of it is in the title, what needs no action is
// not, and pages that the client may not see are not linked.
func TestHomeTellsWhatNeedsAPerson(t *testing.T) {
	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}
	pins := web.More{Page: "/pins", Name: "Pins", Command: "flotilla pin status"}
	notes := []web.Note{
		{Text: "2 blobs are lost: push <b>", Wrong: "2 blobs are lost", More: web.More{Command: "flotilla where IMAGE"}},
		{Text: "A pinned blob is missing", More: pins},
	}
	home := func(notes []web.Note, admin bool) reply {
		w := httptest.NewRecorder()
		if err := pages.Write(w, 200, web.Home{Frame: web.Frame{Admin: admin}, Mesh: &web.Mesh{Notes: notes}}); err != nil {
			t.Fatal(err)
		}
		return reply{t, w.Code, w.Header(), w.Body.String()}
	}
	home(notes, true).want(200, "pulled and pushed, but 2 blobs are lost.</h1>", "<strong>2 blobs are lost:</strong> push &lt;b&gt;",
		"flotilla where IMAGE", `href="/pins">Pins</a></li>`).lacks("flotilla pin status")
	home(notes[1:], false).want(200, "pulled and pushed.</h1>", "flotilla pin status").lacks("todo", `href="/pins"`)
	home(nil, true).want(200, "pulled and pushed.</h1>").lacks("What needs attention")
}
