package auth_test

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// readPublicCAs returns two of the authorities that this machine trusts for TLS, in PEM.
func readPublicCAs(t *testing.T) (found []string) {
	t.Helper()
	rest, _ := os.ReadFile("/etc/ssl/certs/ca-certificates.crt")
	for len(found) < 2 {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			t.Skip("this machine has no public authorities")
		}

		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil || !cert.IsCA {
			continue
		}
		if _, err := cert.Verify(x509.VerifyOptions{CurrentTime: morning().now()}); err == nil {
			found = append(found, string(pem.EncodeToMemory(block)))
		}
	}
	return found
}

func TestTokenServerRefusesANewPublicCA(t *testing.T) {
	public := readPublicCAs(t)
	n, own := houseWithTokenServer(t)
	apply := func(bundle string) error {
		document := tokenServerDocument(map[string]any{"rootCertBundle": bundle})
		_, _, err := n.tokenServerSections().Apply(t.Context(), []byte(document), settings.ApplyOptions{Actor: "test"})
		return err
	}

	wantErr(t, "a bundle with a public CA", apply(own.pem()+public[0]), oci.ErrUnsupported)
	if warnings := n.TokenServerWarnings(); len(warnings) > 0 {
		t.Errorf("a private CA has the warnings %q, want none", warnings)
	}

	stored := admin.TokenServer{Realm: "https://a.example", Service: "s", Issuer: "i", RootCertBundle: public[0]}
	old := mustSucceed(n.replica.List("auth/token-server"))[0]
	change := settings.Change{Key: old.Key, If: &old.Revision, Value: mustSucceed(json.Marshal(stored))}
	mustSucceed(n.replica.Change(t.Context(), "0.10.0", change))

	wantErr(t, "a bundle with the stored public CA", apply(own.pem()+public[0]), nil)
	wantErr(t, "a bundle with a second public CA", apply(public[0]+public[1]), oci.ErrUnsupported)
	if warnings := n.TokenServerWarnings(); len(warnings) != 1 || !strings.Contains(warnings[0], "trusts for TLS") {
		t.Errorf("a stored public CA has the warnings %q, want one that names it", warnings)
	}
}
