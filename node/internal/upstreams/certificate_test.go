package upstreams_test

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestStoredKeyStaysOnlyWithItsCertificate(t *testing.T) {
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	other, otherKey := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	m := newMemoryMesh()
	for _, step := range []struct{ name, meshSecret, certificate, key, want string }{
		{name: "a new upstream without the key", meshSecret: "first", certificate: certificate, want: "needs its key"},
		{name: "no certificate", meshSecret: "first"},
		{name: "a first certificate without its key", meshSecret: "first", certificate: certificate, want: "needs its key"},
		{name: "a first certificate", meshSecret: "first", certificate: certificate, key: key},
		{name: "another pair", meshSecret: "first", certificate: other, key: otherKey},
		{name: "its certificate after a restore", meshSecret: "restored", certificate: other, want: "the client key for a.example cannot be read"},
		{name: "another certificate after a restore", meshSecret: "restored", certificate: certificate, want: "needs its key"},
	} {
		m.secrets = []string{step.meshSecret}
		if got := m.add(t, admin.Upstream{Host: "a.example", ClientCert: step.certificate, ClientKey: step.key}); !says(got, step.want) {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}

	m.secrets = []string{"first"}
	if got, err := m.ClientKey(m.Current().ByFolder("a.example")); got != otherKey {
		t.Errorf("with the former secret of the mesh, the key is %.40q (%v), want that of the other pair", got, err)
	}
}
