package upstreams_test

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// post adds an upstream as a request with its non-empty fields does, and returns the warnings or the error.
func (m *memoryMesh) post(t *testing.T, u admin.Upstream) string {
	result, err := m.Add(t.Context(), "test", u, admin.EditOf[admin.UpstreamEdit](u))
	if err != nil {
		return "error: " + err.Error()
	}
	return strings.Join(result.Warnings, "\n")
}

func TestSecondAddKeepsWhatItOmits(t *testing.T) {
	t.Parallel()
	first := privateUpstream()
	first.URL = "https://proxy.example/v2/hub"
	first.Offline = true
	m := newMemoryMesh()
	m.post(t, first)
	want := m.Current().ByFolder("a.example").Spec()

	got := m.post(t, admin.Upstream{Host: "A.example", Password: "new"})

	u := m.Current().ByFolder("a.example")
	if password, err := m.Password(u); !reflect.DeepEqual(u.Spec(), want) || password != "new" || err != nil {
		t.Errorf("a new password leaves %+v with the password %q, %v; want %+v", u.Spec(), password, err, want)
	}
	if !says(got, "stays offline") {
		t.Errorf("adding an offline upstream again says %q, want a note that it stays so", got)
	}

	got = m.post(t, admin.Upstream{Host: "a.example", URL: "https://proxy.example/v2/other"})
	if prefix := m.Current().ByFolder("a.example").Prefix; prefix != "other" {
		t.Errorf("a URL with another prefix says %q and leaves the prefix %q, want other", got, prefix)
	}
}

func TestSecondAddMovesNoSecretToAnotherServer(t *testing.T) {
	t.Parallel()
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	for _, first := range []admin.Upstream{privateUpstream(), {Host: "a.example", ClientCert: certificate, ClientKey: key}} {
		for _, url := range []string{"https://b.example", "https://a.example.invalid", "https://a.example:5000", "http://a.example"} {
			m := newMemoryMesh()
			m.post(t, first)

			got := m.post(t, admin.Upstream{Host: "a.example", URL: url, Username: first.Username})

			if stored := m.Current().ByFolder("a.example").URL; !says(got, "error: ") || stored != "" {
				t.Errorf("adding it again with %s says %q and stores %q, want a refusal", url, got, stored)
			}
		}
	}
}
