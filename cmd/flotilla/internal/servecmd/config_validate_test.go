package servecmd

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

func TestValidateWarnsOfCertificateThatClientsRefuse(t *testing.T) {
	t.Chdir(t.TempDir())
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	savePEM := func(name, kind string, der []byte) error {
		return os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
	}
	for want, edit := range map[string]func(*x509.Certificate){
		"":                            func(*x509.Certificate) {},
		"no subject alternative name": func(c *x509.Certificate) { c.DNSNames = nil },
		"expired at":                  func(c *x509.Certificate) { c.NotAfter = time.Now().AddDate(0, 0, -1) },
		"not valid before":            func(c *x509.Certificate) { c.NotBefore = time.Now().AddDate(0, 0, 1) },
		"serverAuth":                  func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} },
	} {
		template := &x509.Certificate{DNSNames: []string{"a.test"}, NotBefore: time.Unix(0, 0), NotAfter: time.Now().AddDate(1, 0, 0)}
		edit(template)
		certDER, certErr := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
		keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
		if err := cmp.Or(certErr, keyErr, savePEM("crt", "CERTIFICATE", certDER), savePEM("key", "PRIVATE KEY", keyDER)); err != nil {
			t.Fatal(err)
		}
		var warnings strings.Builder
		c := configValidateCommand()
		c.SetErr(&warnings)
		err := clitest.Execute(t.Context(), c, "--strict", "--tls-cert", "crt", "--tls-key", "key")
		if got := warnings.String(); err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("error %v and the warnings %q, want %q", err, got, want)
		}
	}
}
