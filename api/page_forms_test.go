package api_test

import (
	"net/url"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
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

func TestRolloutFormsNeedAllTheirServices(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.addUser(root)
		header := m.sessionOf(t, root)
		header["Accept"] = "text/html"

		for service, remove := range map[string]func(*api.Config){
			"sites":    func(cfg *api.Config) { cfg.Fleet = nil },
			"releases": func(cfg *api.Config) { cfg.Admin.Releases = nil },
			"blocks":   func(cfg *api.Config) { cfg.Admin.Blocks = nil },
		} {
			cfg := m.cfg
			cfg.Fleet = fakeRightsFleet{}
			remove(&cfg)
			if got := ask(servePages(t, cfg), "GET", "/rollout/pause", header, ""); got.status != 400 {
				t.Errorf("the preview of a pause without %s: got %d, want 400", service, got.status)
			}
		}
	})
}
