package idp

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"slices"
	"testing"
	"time"
)

// The tests of package auth cover which tokens are accepted.

func TestKeyIDsOfDistribution(t *testing.T) {
	// The example key of distribution's token specification, with the ID given there.
	keys, err := ParseKeys([]byte(`{"kty":"EC","crv":"P-256","x":"m7zUpx3b-zmVE5cymSs64POG9QcyEpJaYCD82-549_Q","y":"dU3biz8sZ_8GPB-odm8Wxz3lNDr1xcAQQPQaOcr1fmc"}`))
	if err != nil {
		t.Fatal(err)
	}
	k := keys.Keys()[0]
	if ids := listKeyIDs(k); len(ids) != 2 || !slices.Contains(ids, k.Thumbprint) || !slices.Contains(ids, "PYYO:TEWU:V7JH:26JV:AQTZ:LJC3:SXVJ:XGHA:34F2:2LAQ:ZRMK:Z7Q6") {
		t.Errorf("the IDs are %q", ids)
	}
	// The generator of P-521 has a leading zero in x. The ID is the thumbprint without it.
	private, err := ecdsa.ParseRawPrivateKey(elliptic.P521(), append(make([]byte, 65), 1))
	if err != nil {
		t.Fatal(err)
	}
	k, _ = newUsableKey(&private.PublicKey)
	if ids := listKeyIDs(k); len(ids) != 3 || !slices.Contains(ids, "67t2ktf21o_Z2-ygUyR0zriEF9PMHtlT1l4q9rGSYOM") {
		t.Errorf("the IDs are %q", ids)
	}
}

// newEd25519Root returns a self-signed certificate of the key, as RootCerts.
func newEd25519Root(t testing.TB, key ed25519.PrivateKey, isCA bool) RootCerts {
	t.Helper()
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "root"}, IsCA: isCA, BasicConstraintsValid: true, NotAfter: time.Unix(2e9, 0)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	roots, err := ParseRootCerts(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	if err != nil {
		t.Fatal(err)
	}
	return roots
}

func TestFindsAuthorityOfTheSystem(t *testing.T) {
	key, now := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), time.Unix(1e9, 0)
	authority, leaf := newEd25519Root(t, key, true), newEd25519Root(t, key, false)
	if authority.FindAuthoritiesUnder(newPool(authority.certs), now) == nil {
		t.Error("an authority of the pool is not found")
	}
	if authority.FindAuthoritiesUnder(newPool(nil), now) != nil || leaf.FindAuthoritiesUnder(newPool(leaf.certs), now) != nil {
		t.Error("a private authority, or a certificate that cannot issue others, is found")
	}
}

// FuzzRegistryToken signs whatever header and claims it gets, so that they reach every parser.
func FuzzRegistryToken(f *testing.F) {
	trusted, stranger := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize))
	roots, now := newEd25519Root(f, trusted, true), time.Unix(1e9, 0)
	v := NewRegistryVerifier("i", "s", roots, KeySet{}, nil)
	encode := base64.RawURLEncoding.EncodeToString
	sign := func(key ed25519.PrivateKey, header, claims string) string {
		text := encode([]byte(header)) + "." + encode([]byte(claims))
		return text + "." + encode(ed25519.Sign(key, []byte(text)))
	}
	const claims = `{"iss":"i","aud":["s"],"exp":1000000001,"access":[{"type":"repository","name":"a","actions":["*"]}]}`
	for _, header := range []string{
		fmt.Sprintf(`{"alg":"EdDSA","kid":%q}`, roots.keys.keys[0].Thumbprint),
		fmt.Sprintf(`{"alg":"EdDSA","x5c":[%q]}`, base64.StdEncoding.EncodeToString(roots.certs[0].Raw)),
		fmt.Sprintf(`{"alg":"EdDSA","jwk":{"kty":"OKP","crv":"Ed25519","x":%q}}`, encode(trusted.Public().(ed25519.PublicKey))),
	} {
		if _, err := v.Verify(sign(trusted, header, claims), now); err != nil {
			f.Errorf("%s: %v", header, err)
		}
		f.Add(header, claims)
	}
	f.Fuzz(func(t *testing.T, header, claims string) {
		if token, err := v.Verify(sign(trusted, header, claims), now); err == nil && !v.TrustsAnchor(token.Anchor) {
			t.Errorf("the anchor is %q", token.Anchor)
		}
		if _, err := v.Verify(sign(stranger, header, claims), now); err == nil {
			t.Error("a stranger's token is accepted")
		}
	})
}
