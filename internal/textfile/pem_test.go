package textfile_test

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

func TestKeyPairsAsPeopleSaveThem(t *testing.T) {
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	certDER, err := x509.CreateCertificate(strings.NewReader(strings.Repeat("1", 64)), &x509.Certificate{}, &x509.Certificate{}, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	block := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	indented := func(text string) string { return "  " + strings.ReplaceAll(text, "\n", "\n  ") }
	cert, key := block("CERTIFICATE", certDER), block("PRIVATE KEY", keyDER)

	for name, row := range map[string]struct {
		cert, key string
		chain     int
		refusal   string
	}{
		"plain":                     {cert, key, 1, ""},
		"DER":                       {string(certDER), string(keyDER), 1, ""},
		"indented":                  {cert + indented(cert), indented(key), 2, ""},
		"joined without a line end": {strings.TrimSpace(cert) + cert, key, 2, ""},
		"both in one file":          {"Bag Attributes\n" + key + cert, cert + key, 1, ""},
		"swapped":                   {key, cert, 0, `cert holds no certificate in PEM, but a block of the type "PRIVATE KEY"`},
		"on one line":               {strings.ReplaceAll(cert, "\n", " "), key, 0, "with its line breaks"},
		"cut off":                   {cert[:100], key, 0, "incomplete"},
		"empty":                     {"", key, 0, "holds no certificate"},
		"with a passphrase":         {cert, block("ENCRYPTED PRIVATE KEY", keyDER), 0, "key holds a key with a passphrase"},
		"without a key":             {cert, cert, 0, "key holds no private key"},
	} {
		dir := t.TempDir()
		save := func(name, text string) string {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			return filepath.Join(dir, name)
		}
		pair, err := textfile.ReadKeyPair(save("cert", row.cert), save("key", row.key))
		if len(pair.Certificate) != row.chain || (err != nil && !strings.Contains(err.Error(), row.refusal)) {
			t.Errorf("%s: %d certificates, %v", name, len(pair.Certificate), err)
		}
	}
}
