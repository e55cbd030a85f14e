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

func TestValidateWarnsOfBucketVariables(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, row := range []struct{ id, secret, bundle, flag, want string }{
		{"", "", "", "--strict", ""},
		{"id", "secret", "", "--strict", ""},
		{"id", "", "", "--strict", "set both"},
		{"", "secret", "", "--skip-files", "set both"},
		{"id", `"secret "`, "", "--strict", "AWS_SECRET_ACCESS_KEY begins or ends with a space"},
		{" id", `'secret'`, `""`, "--strict", ""}, // systemd removes these blanks and quotes
		{"id", "secret", "absent.crt", "--strict", "AWS_CA_BUNDLE: open absent.crt"},
		{"id", "secret", "absent.crt", "--skip-files", ""},
	} {
		lines := ""
		for name, value := range map[string]string{"AWS_ACCESS_KEY_ID": row.id, "AWS_SECRET_ACCESS_KEY": row.secret, "AWS_CA_BUNDLE": row.bundle} {
			t.Setenv(name, "") // restores the variable, which the command sets
			lines += name + "=" + value + "\n"
		}
		if err := os.WriteFile("node.env", []byte(lines), 0o600); err != nil {
			t.Fatal(err)
		}

		var warnings strings.Builder
		c := configValidateCommand()
		c.SetErr(&warnings)
		err := clitest.Execute(t.Context(), c, row.flag, "node.env")
		if got := warnings.String(); err != nil || !strings.Contains(got, row.want) || (got == "") != (row.want == "") {
			t.Errorf("%+v: error %v and the warnings %q", row, err, got)
		}
	}
}
