package upstreams_test

import (
	"cmp"
	"encoding/json"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// storeUnchecked writes a setting as an upgrade or a restore leaves it.
func storeUnchecked(t *testing.T, store settings.Store, key string, value any) {
	t.Helper()
	encoded, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := store.Change(t.Context(), "test", settings.Change{Key: key, Value: encoded}); err != nil {
		t.Fatal(err)
	}
}

func storeAnonymous(t *testing.T, store settings.Store, patterns ...string) {
	t.Helper()
	storeUnchecked(t, store, "auth/policy", auth.Document{Anonymous: auth.Anonymous{Pull: patterns}})
}

func wantExposure(t *testing.T, what string, err error, isRefused bool) {
	t.Helper()
	if settings.IsUnsafe(err) != isRefused || (err != nil && !isRefused) {
		t.Errorf("%s: got %v, want a refusal: %t", what, err, isRefused)
	}
}

func TestAnonymousClientsDoNotGetAllPrivateImages(t *testing.T) {
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	siteUser, _ := sitelist.Credentials("", "")
	ann := admin.Upstream{Username: "ann"}

	for _, row := range []struct {
		u         admin.Upstream
		anonymous string
		isRefused bool
	}{
		{ann, "hub.example/**", true},
		{ann, "**", true},
		{ann, "*/**", true},
		{ann, "**/*", true},
		{ann, "hub.*/**", true},
		{ann, "hub.example/*", true},
		{ann, "hub.example/*/*/*", true},
		{admin.Upstream{Helper: "ecr-login"}, "**", true},
		{admin.Upstream{ClientCert: certificate, ClientKey: key}, "**", true},
		{admin.Upstream{Username: "ann", Deny: []string{"acme/**"}}, "**", true},
		{admin.Upstream{Username: "ann", Offline: true, ExpectLogin: true}, "**", true},
		{admin.Upstream{Username: siteUser}, "**", true},
		{admin.Upstream{Host: "hub.example:5000", Username: "ann"}, "hub.example_5000/**", true},
		{admin.Upstream{Host: "docker.io", Username: "ann"}, "docker.io/*/*", true},
		{admin.Upstream{Host: "*", URL: "https://hq.example", Username: "ann"}, "*/*", true},

		{admin.Upstream{}, "**", false},
		{ann, "hub.example/library/**", false},
		{ann, "hub.example.org/**", false},
		{ann, "hub.example", false},
		{ann, "*", false},
		{admin.Upstream{Username: "ann", Allow: []string{"**"}}, "**", false},
		{admin.Upstream{Username: "ann", TakenOver: true}, "**", false},
		{admin.Upstream{Host: "docker.io", Username: "ann"}, "docker.io/*", false},
		{admin.Upstream{Host: "*", URL: "https://hq.example", Username: "ann"}, "apps/**", false},
		{admin.Upstream{Host: "*", URL: "https://hq.example", Username: siteUser}, "**", false},
	} {
		row.u.Host = cmp.Or(row.u.Host, "hub.example")
		m := newMemoryMesh()
		storeAnonymous(t, m.cfg.Settings, "public/**", row.anonymous)

		_, err := m.Store.Add(t.Context(), "test", row.u, admin.EditOf[admin.UpstreamEdit](row.u))
		wantExposure(t, row.u.Describe()+" beside "+row.anonymous, err, row.isRefused)
	}
}

func TestExposureIsRefusedInEitherOrder(t *testing.T) {
	const (
		private = "upstreams: [{host: hub.example, username: ann}]\n"
		limited = "upstreams: [{host: hub.example, username: ann, allow: [app]}]\n"
		public  = "anonymous: {pull: ['hub.example/**']}\n"
	)
	for _, row := range []struct {
		stored, next string
		isRefused    bool
	}{
		{private, public, true},
		{public, private, true},
		{"{}", public + private, true},
		{public + limited, private, true},
		{private, public + limited, false},
		{public, private + "anonymous: {}", false},
	} {
		m := newMemoryMesh()
		authority, err := auth.New(auth.Config{
			Settings: m.cfg.Settings,
			Mesh:     func() string { return "" },
			Cost:     4,
			Log:      slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		sections := []settings.Section{authority.PolicySection(), m.Section()}
		document := settings.Document{Store: m.cfg.Settings, Sections: sections}

		_, _, err = document.Apply(t.Context(), []byte(row.stored), settings.ApplyOptions{})
		wantExposure(t, row.stored, err, false)
		_, _, err = document.Apply(t.Context(), []byte(row.next), settings.ApplyOptions{})
		wantExposure(t, row.next+" after "+row.stored, err, row.isRefused)
	}
}

func TestEditsDoNotExposePrivateImages(t *testing.T) {
	const host = "hub.example"
	anonymous := admin.Upstream{Host: host}
	limited := admin.Upstream{Host: host, Username: "ann", Allow: []string{"app"}}
	exposed := admin.Upstream{Host: host, Username: "ann", Deny: []string{"acme/**"}}

	for name, row := range map[string]struct {
		stored    admin.Upstream
		edit      admin.UpstreamEdit
		isRefused bool
	}{
		"adding credentials":        {anonymous, admin.UpstreamEdit{Username: new("ann")}, true},
		"clearing allow":            {limited, admin.UpstreamEdit{Allow: []string{}}, true},
		"another user":              {exposed, admin.UpstreamEdit{Username: new("bob")}, true},
		"another URL":               {exposed, admin.UpstreamEdit{URL: new("https://other.example")}, true},
		"clearing deny":             {exposed, admin.UpstreamEdit{Deny: []string{}}, true},
		"a new password":            {exposed, admin.UpstreamEdit{Password: new("renewed")}, false},
		"going offline":             {exposed, admin.UpstreamEdit{Offline: new(true)}, false},
		"publishing all on purpose": {exposed, admin.UpstreamEdit{Allow: []string{"**"}}, false},
	} {
		m := newMemoryMesh()
		m.add(t, row.stored)
		storeAnonymous(t, m.cfg.Settings, "**")
		lines, err := settings.DescribeUnsafe(m.cfg.Settings, m.Store.FindUnsafe)
		if isExposed := row.stored.Deny != nil; err != nil || (len(lines) == 1) != isExposed {
			t.Errorf("%s: the status says %q and %v, want a warning: %t", name, lines, err, isExposed)
		}

		_, err = m.Edit(t.Context(), "test", host, row.edit)
		wantExposure(t, name, err, row.isRefused)
	}
}

func TestOpenMeshExposesPrivateImages(t *testing.T) {
	for _, isOpen := range []bool{false, true} {
		m := newMemoryMesh()
		cfg := m.cfg
		cfg.IsOpenIn = func(settings.Reader) (bool, error) { return isOpen, nil }

		private := admin.Upstream{Host: "hub.example", Username: "ann"}
		_, err := upstreams.New(cfg).Add(t.Context(), "test", private, admin.UpstreamEdit{})

		if settings.IsUnsafe(err) != isOpen || (isOpen && !strings.Contains(err.Error(), "open opens all of hub.example")) {
			t.Errorf("adding a private upstream: got %v, want a refusal: %t", err, isOpen)
		}
	}
}

func TestStatusDoesNotAdviseToPublishPrivateImages(t *testing.T) {
	m := newMemoryMesh()
	m.anonymous = nil
	m.add(t, admin.Upstream{Host: "hub.example", Username: "ann"})
	if got := strings.Join(m.Warnings(), "\n"); strings.Contains(got, "anonymous.pull") || !says(got, "--expect-login") {
		t.Errorf("the status says %q, want only the advice to log in", got)
	}
}
