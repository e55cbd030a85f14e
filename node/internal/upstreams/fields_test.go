package upstreams_test

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// memoryMesh commits settings in memory, and seals with the first of its secrets.
type memoryMesh struct {
	*upstreams.Store
	cfg       upstreams.Config
	records   map[string]settings.Record
	version   uint64
	secrets   []string
	anonymous []string
}

func newMemoryMesh() *memoryMesh {
	m := &memoryMesh{records: map[string]settings.Record{}, secrets: []string{"first"}, anonymous: []string{"**"}}
	m.cfg = upstreams.Config{
		Settings: memorySettings{memoryMesh: m}, Catalog: emptyMesh{},
		AnonymousPatterns: func() []string { return m.anonymous },
		Seal: func(use, text string) ([]byte, error) {
			return []byte(m.secrets[0] + use + hex.EncodeToString([]byte(text))), nil
		},
		Unseal: func(use string, sealed []byte) (string, bool, error) {
			for i, secret := range m.secrets {
				if rest, ok := strings.CutPrefix(string(sealed), secret+use); ok {
					text, err := hex.DecodeString(rest)
					return string(text), i == 0, err
				}
			}
			return "", false, errors.New("another secret")
		},
	}
	m.Store = upstreams.New(m.cfg)
	return m
}

// memorySettings is the settings.Store of a memoryMesh.
type memorySettings struct {
	settings.Store
	memoryMesh *memoryMesh
}

func (memorySettings) ListRepositories(string) ([]string, error) { return nil, errors.ErrUnsupported }

func (s memorySettings) Version() uint64            { return s.memoryMesh.version }
func (s memorySettings) Sync(context.Context) error { return nil }

func (s memorySettings) List(prefix string) ([]settings.Record, error) {
	isOther := func(r settings.Record) bool { return !strings.HasPrefix(r.Key, prefix) }
	return slices.DeleteFunc(slices.Collect(maps.Values(s.memoryMesh.records)), isOther), nil
}

func (s memorySettings) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	s.memoryMesh.version++
	for _, c := range changes {
		s.memoryMesh.records[c.Key] = settings.Record{Key: c.Key, Value: c.Value, Revision: s.memoryMesh.version}
	}
	return true, nil
}

// add returns the warnings or the error of adding an upstream, as text.
func (m *memoryMesh) add(t *testing.T, u admin.Upstream) string {
	result, err := settings.Update(t.Context(), memorySettings{memoryMesh: m}, "test", func(p *settings.Plan) error {
		normalized, err := m.Store.Normalize(p, u)
		if err != nil {
			return err
		}
		return m.Store.Put(t.Context(), p, normalized)
	})
	if err != nil {
		return "error: " + err.Error()
	}
	return strings.Join(result.Warnings, "\n")
}

func says(got, want string) bool { return strings.Contains(got, want) && (got == "") == (want == "") }

func TestPrefixForms(t *testing.T) {
	const origin = "https://harbor.example"
	for _, row := range []struct{ host, url, prefix, stored, says string }{
		{"docker.io", origin, "/hub/", origin + " hub", ""},
		{"docker.io", origin + "/v2/hub", "", origin + " hub", ""},
		{"docker.io", origin + "/v2/project/hub/", "project/hub", origin + " project/hub", ""},
		{"docker.io", origin + "/v2/", "", origin + "/v2/ ", ""},
		{"docker.io", origin + "/api", "hub", origin + "/api hub", ""},
		{"docker.io", origin + "/hub", "", origin + "/hub ", "--url " + origin + " --prefix hub"},
		{"docker.io", origin + "/api/v2/hub", "", origin + "/api/v2/hub ", "--url " + origin + "/api --prefix hub"},
		{"docker.io", origin + "/api/v2/", "", origin + "/api/v2/ ", "with --url " + origin + "/api"},
		{"docker.io", origin + "/v2/hub", "other", "", "give only one"},
		{"docker.io", origin, "../hub", "", "is not the start of a repository name"},
		{"docker.io", origin + "?ns=hub", "", "", "no query"},
		{"docker.io", "", "hub", "", "needs the URL"},
		{"*", origin + "/v2/hub", "", "", "takes no prefix"},
	} {
		m := newMemoryMesh()
		got, stored := m.add(t, admin.Upstream{Host: row.host, URL: row.url, Prefix: row.prefix}), ""
		if u := m.Current().ByFolder(row.host); u != nil {
			stored = u.URL + " " + u.Prefix
		}
		if !says(got, row.says) || stored != row.stored {
			t.Errorf("%+v: stored %q, says %q", row, stored, got)
		}
	}
}

func TestRepeatedSecretsAreNoChange(t *testing.T) {
	m := newMemoryMesh()
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	document := settings.Document{Store: memorySettings{memoryMesh: m}, Sections: []settings.Section{settings.ListSection("upstreams", m.Store)}}
	for _, step := range []struct {
		fields, meshSecret string
		newSecrets         int
	}{
		{"username: ann, password: one", "first", 2},
		{"username: ann, password: one", "first", 0},
		{"username: ann, password: two", "first", 1},
		{"username: bob, password: two", "first", 1},
		{"username: bob, password: two, url: 'https://b.example'", "first", 2},
		{"username: bob, password: two, url: 'https://b.example'", "after a restore", 2},
		{"username: bob, password: two, url: 'https://b.example'", "after a restore", 0},
	} {
		m.secrets = []string{step.meshSecret}
		text := fmt.Appendf(nil, "upstreams: [{host: a.example, clientCert: %q, clientKey: %q, %s}]", certificate, key, step.fields)
		changes, _, err := document.Apply(t.Context(), text, settings.ApplyOptions{})
		if err != nil || strings.Count(changes, "with a new") != step.newSecrets || (changes == "") != (step.newSecrets == 0) {
			t.Errorf("%+v: %q, %v", step, changes, err)
		}
	}
}

func TestClientKeyIsProtectedLikePassword(t *testing.T) {
	const host = "a.example"
	m := newMemoryMesh()
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	other, otherKey := registrytest.ClientCertificate(time.Now().AddDate(0, 0, 3))
	checkKey := func(when, want string) {
		t.Helper()
		if got, err := m.ClientKey(m.Current().ByFolder(host)); got != want || err != nil {
			t.Fatalf("%s: the key is %.40q, %v", when, got, err)
		}
	}
	for _, step := range []struct {
		u    admin.Upstream
		says string
	}{
		{admin.Upstream{ClientCert: key + certificate, ClientKey: key}, ""},
		{admin.Upstream{ClientCert: certificate, Allow: []string{"app"}}, ""},
		{admin.Upstream{ClientCert: certificate, URL: "https://b.example"}, "needs its key"},
		{admin.Upstream{ClientCert: other}, "needs its key"},
		{admin.Upstream{ClientCert: certificate, ClientKey: otherKey}, "does not belong"},
		{admin.Upstream{ClientCert: certificate, ClientKey: key, URL: "http://a.example"}, "https://"},
		{admin.Upstream{ClientCert: key, ClientKey: certificate}, "holds no certificate"},
		{admin.Upstream{ClientKey: key}, "without a client certificate"},
	} {
		step.u.Host = host
		got := m.add(t, step.u)
		if !says(got, step.says) {
			t.Errorf("%s: %q, want %q", step.u.Describe(), got, step.says)
		}
		checkKey(step.u.Describe(), key)
		listed, _ := m.Store.List(settings.NewPlan(memorySettings{memoryMesh: m}))
		if shown := fmt.Sprintf("%s %s %v %s", got, step.u.Describe(), listed, m.records["upstream/"+host].Value); strings.Contains(shown, strings.Split(key, "\n")[1]) {
			t.Errorf("the key is readable in %s", shown)
		}
	}

	m.secrets = []string{"second", "first"}
	for _, kind := range upstreams.SecretKinds() {
		if err := settings.Reseal(t.Context(), m.cfg.Settings, kind.List, m.cfg.Seal, m.cfg.Unseal); err != nil {
			t.Fatal(err)
		}
	}
	m.secrets = []string{"second"}
	checkKey("after a change of the secret", key)

	m.secrets = []string{"restored"}
	if got := strings.Join(m.Warnings(), "\n"); !says(got, "the client key for a.example cannot be read") {
		t.Errorf("after a restore: %q", got)
	}
	m.add(t, admin.Upstream{Host: host, ClientCert: other, ClientKey: otherKey})
	if got := m.Warnings(); len(got) != 1 || !says(got[0], "the client certificate for a.example expires on") {
		t.Errorf("three days before the expiry: %q", got)
	}
	m.add(t, admin.Upstream{Host: host})
	checkKey("without a certificate", "")
}

func TestWarningOfUpstreamWithoutAnonymousPulls(t *testing.T) {
	hub := admin.Upstream{Host: "docker.io"}
	for _, row := range []struct {
		u               admin.Upstream
		anonymous, says string
	}{
		{hub, "", `add "docker.io/**" to anonymous.pull`},
		{hub, "public/** docker.io ghcr.io/**", "docker.io"},
		{hub, "docker.io/*", "docker.io"},
		{hub, "docker.io/library/alpine", ""},
		{hub, "docker.io/**", ""},
		{hub, "*.io/*/*", ""},
		{hub, "**/alpine", ""},
		{admin.Upstream{Host: "docker.io", ExpectLogin: true}, "", ""},
		{admin.Upstream{Host: "a.example:5000"}, "a.example/**", `"a.example_5000/**"`},
		{admin.Upstream{Host: "a.example:5000"}, "a.example_5000/*", ""},
		{admin.Upstream{Host: "*", URL: "https://hq.example"}, "", `of hq.example`},
		{admin.Upstream{Host: "*", URL: "https://hq.example"}, "apps/**", ""},
	} {
		m := newMemoryMesh()
		m.anonymous = strings.Fields(row.anonymous)
		if got := m.add(t, row.u) + strings.Join(m.Warnings(), "\n"); !says(got, row.says) {
			t.Errorf("%s with %q: %q", row.u.Describe(), row.anonymous, got)
		}
	}
}
