package api_test

import (
	"context"
	"net/http"
	"net/url"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// A second rotation would end the secret that the first one has just shown.
func TestReloadDoesNotRepeatAForm(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		_, err := n.auth.Add(t.Context(), "test", admin.NewAccount{Name: "ci", Kind: admin.RobotAccount})
		requireSuccess(t, err)
		h := servePages(t, n.cfg)
		form := url.Values{"form": {"rotate"}, "version": {n.auth.AccountVersion("ci")}}.Encode()

		submitForm(h, "/robots/ci", n.sessionOf(t, root), form).want(t, 200, nil)
		submitForm(h, "/robots/ci", n.sessionOf(t, root), form).want(t, 409, nil)
	})
}

func TestLoginReturnsToThePageOfAForm(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		submitForm(servePages(t, n.cfg), "/account", nil, "form=password").want(t, 303, head{"Location": "/login?to=%2Faccount"})
	})
}

// A second click ends the first request, which must still finish, because the second one gets its response.
func TestAFormOutlastsItsBrowser(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		h := servePages(t, n.cfg)
		session := n.sessionOf(t, root)
		const form = "form=add-robot&name=ci&once=A"

		gone, leave := context.WithCancel(t.Context())
		leave()
		abandoned := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(w, r.WithContext(gone)) })
		first := submitForm(abandoned, "/teams", session, form).want(t, 200, nil)

		if second := submitForm(h, "/teams", session, form).want(t, 200, nil); second.body != first.body {
			t.Errorf("the second click got %s, want the first one's page %s", second.body, first.body)
		}
	})
}
