package auth_test

import (
	"io"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

type unreadableSettings struct {
	settings.Store
	prefix string
}

func (s unreadableSettings) List(prefix string) ([]settings.Record, error) {
	if strings.HasPrefix(prefix, s.prefix) {
		return nil, io.ErrUnexpectedEOF
	}
	return s.Store.List(prefix)
}

// The mesh has no accounts, so it would allow everything.
func TestUnreadableSettingsAllowNothing(t *testing.T) {
	for _, prefix := range []string{"auth/", "session/", "account-block/"} {
		n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Settings = unreadableSettings{cfg.Settings, prefix} })
		_, identifyErr := n.Identify(basic("ann", annPassword))
		_, catalogErr := n.Catalog(auth.Principal{})
		for _, err := range []error{identifyErr, catalogErr, n.Enter(auth.Principal{}), n.Allow(auth.Principal{}, "app", auth.Pull)} {
			wantErr(t, prefix, err, oci.ErrUnavailable)
		}
		if !n.HasAccounts() || n.IsPublic("app") || !n.Immutable("app", "v1") || !n.HasImmutable("app") {
			t.Errorf("without %s, the repository is open or mutable", prefix)
		}
	}
}

func TestPublicAndImmutableRepositoriesFollowThePolicy(t *testing.T) {
	n := house(t)
	for _, repo := range []string{"public/app", "shared/app", "team-a/release/app"} {
		if n.IsPublic(repo) != (repo == "public/app") || n.HasImmutable(repo) != (repo == "team-a/release/app") {
			t.Errorf("%s: public is %t, and immutable %t", repo, n.IsPublic(repo), n.HasImmutable(repo))
		}
	}
	n.put("auth/policy", `{"fieldOfALaterVersion":1}`)
	if n.IsPublic("public/app") || !n.HasImmutable("public/app") {
		t.Error("under an unknown policy, a repository is public or mutable")
	}
	if !newNode(t, newAgreed(), morning(), nil).IsPublic("app") {
		t.Error("a mesh without accounts has a private repository")
	}
}
