package upstreams_test

import (
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestOmittedPasswordStaysOnlyWithItsUserAndURL(t *testing.T) {
	for _, c := range []struct {
		name, stored, user, url   string
		wantPassword, wantWarning string
	}{
		{name: "the same", stored: "old", user: "ann", wantPassword: "old"},
		{name: "another user", stored: "old", user: "bob", wantWarning: "is dropped"},
		{name: "another URL", stored: "old", user: "ann", url: "https://b.example", wantWarning: "is dropped"},
		{name: "no user", stored: "old"},
		{name: "another user, where no password is stored", user: "bob"},
	} {
		m := newMemoryMesh()
		m.add(t, admin.Upstream{Host: "a.example", Username: "ann", Password: c.stored})

		warning := m.add(t, admin.Upstream{Host: "a.example", Username: c.user, URL: c.url})
		password, err := m.Password(m.Current().ByFolder("a.example"))
		if err != nil || password != c.wantPassword || !says(warning, c.wantWarning) {
			t.Errorf("%s: got the password %q (%v) and the warning %q, want %q and %q", c.name, password, err, warning, c.wantPassword, c.wantWarning)
		}
	}
}

func TestEncryptedSecretIsBoundToItsUpstreamAndField(t *testing.T) {
	m := newMemoryMesh()
	certificate, key := registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
	m.add(t, admin.Upstream{Host: "a.example", Username: "ann", Password: "old", ClientCert: certificate, ClientKey: key})
	stored := m.Current().ByFolder("a.example")

	moved := *stored
	moved.Folder = "b.example"
	swapped := *stored
	swapped.Sealed, swapped.SealedKey = stored.SealedKey, stored.Sealed

	for place, u := range map[string]*upstreams.Upstream{"another upstream": &moved, "the other field": &swapped} {
		_, ofPassword := m.Password(u)
		_, ofKey := m.ClientKey(u)
		if !errors.Is(ofPassword, oci.ErrUnavailable) || !errors.Is(ofKey, oci.ErrUnavailable) {
			t.Errorf("reading a password and a key that were copied to %s: got %v and %v, want both unreadable", place, ofPassword, ofKey)
		}
	}
}
