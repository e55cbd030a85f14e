package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func TestStoredUnsafeSettingsStayAndWarn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		apply := func(status int, document string) {
			t.Helper()
			c.operate(0, status, http.MethodPut, "policy", []byte(document)...)
		}
		awaitWarnings := func(subjects ...string) {
			t.Helper()
			c.await(fmt.Sprintf("warnings of %q", subjects), func() error {
				var messages []string
				for _, w := range c.nodes[0].Status(t.Context()).Warnings {
					if w.Code == string(health.SettingsUnsafe) {
						messages = append(messages, w.Message)
					}
				}
				if !slices.EqualFunc(messages, subjects, strings.Contains) {
					return fmt.Errorf("the warnings are %q", messages)
				}
				return nil
			})
		}

		const policy = `{"anonymous": {"pull": ["**"]}, "rules": [
			{"who": ["*"], "repositories": ["team/**"], "allow": ["pull"]},
			{"who": ["guest"], "repositories": ["team/secret/**"], "allow": []}]}`
		apply(http.StatusOK, "upstreams: [{host: hub.example, offline: true, username: ann, password: secret}]")
		apply(http.StatusBadRequest, "anonymous: {pull: ['hub.example/**']}")
		apply(http.StatusBadRequest, policy)

		// This is what an upgrade or a restore leaves.
		_, err := api.Settings(c.nodes[0].catalog).Change(t.Context(), "test",
			settings.Change{Key: "auth/policy", Value: []byte(policy)},
			settings.Change{Key: "auth/login", Value: []byte(`{"issuer": "https://127.0.0.1:1", "client": "registry"}`)},
		)
		if err != nil {
			t.Fatal(err)
		}
		awaitWarnings("hub.example", "rules[1]", "login.who")
		apply(http.StatusOK, c.getDocument("?all"))

		apply(http.StatusOK, "upstreams: [{host: hub.example, offline: true, username: ann, allow: ['library/*']}]")
		apply(http.StatusOK, "rules: []")
		awaitWarnings("login.who")
		apply(http.StatusOK, "login: {issuer: 'https://127.0.0.1:1', client: registry, who: ['*']}")
		awaitWarnings()
	})
}
