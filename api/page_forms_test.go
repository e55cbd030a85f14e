package api_test

import (
	"net/url"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
