package idp_test

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func mustParseKeys(t testing.TB, text string) idp.KeySet {
	t.Helper()
	keys, err := idp.ParseKeys([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

func TestKeySetIgnoresOrderAndUnusableKeys(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		p := idptest.New(t, nil)
		p.Rotate()
		var set struct{ Keys []json.RawMessage }
		if err := json.Unmarshal([]byte(p.Keys()), &set); err != nil {
			t.Fatal(err)
		}
		encrypting := strings.Replace(strings.TrimPrefix(idptest.New(t, nil).Keys(), `{"keys":[`), `"sig"`, `"enc"`, 1)
		mixed := fmt.Sprintf(`{"keys":[{"kty":"future"},{"kty":"RSA","n":"AQAB","e":"AQAB"},%s,%s,%[1]s,%[3]s`, set.Keys[1], set.Keys[0], encrypting)
		want := mustParseKeys(t, p.Keys())
		for _, text := range []string{mixed, want.String()} {
			if got := mustParseKeys(t, text); got.String() != want.String() || len(got.Keys()) != 2 {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	})
}

func TestKeysFromPEM(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		p := idptest.New(t, nil)
		private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		p.RotateTo(private, "EdDSA")
		der, err := x509.MarshalPKIXPublicKey(private.Public())
		if err != nil {
			t.Fatal(err)
		}
		keys := mustParseKeys(t, p.CA+string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})))
		if _, err := keys.Verify(t.Context(), p.Sign(nil), p.URL, idptest.ClientID, time.Now()); err != nil {
			t.Error(err)
		}
		if _, err := keys.Verify(t.Context(), p.Sign(nil), p.URL+"/", idptest.ClientID, time.Now()); !errors.Is(err, idp.ErrIssuer) {
			t.Errorf("another issuer: %v", err)
		}
	})
}

func TestParseKeysRefusesSecretsAndEmptySets(t *testing.T) {
	for text, want := range map[string]string{
		`{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}`:                      "private or shared",
		string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY"})): "private or shared",
		`{"keys":[]}`: "no public key",
		`<html>`:      "no public key",
		`{"keys":`:    "not a JSON Web Key Set",
	} {
		if _, err := idp.ParseKeys([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestClaimValues(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		p := idptest.New(t, nil)
		token, err := mustParseKeys(t, p.Keys()).VerifyOrigin(t.Context(), p.Sign(idptest.Claims{
			"id": int64(9007199254740993), "groups": []any{"a", true, []string{"b"}}, "https://a.example/role": "r",
			"kubernetes.io": idptest.Claims{"pod": idptest.Claims{"name": "web"}},
		}), p.URL)
		if err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string][]string{
			"id": {"9007199254740993"}, "groups": {"a", "true"}, "https://a.example/role": {"r"},
			"kubernetes.io/pod/name": {"web"}, "kubernetes.io/pod": nil, "missing": nil,
		} {
			if got := token.Claim(name); !slices.Equal(got, want) {
				t.Errorf("%s: %q", name, got)
			}
		}
	})
}

func TestClientLimits(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/loop" {
				http.Redirect(w, r, "/loop", http.StatusFound)
				return
			}
			fmt.Fprint(w, strings.Repeat(" ", 1<<20+1))
		}))
		defer server.Close()
		p := idptest.New(t, nil)
		client, err := idp.NewClient(idp.ClientOptions{Network: network.New(simnet.Of(t)), CA: p.CA})
		if err != nil {
			t.Fatal(err)
		}
		for path, want := range map[string]string{"/loop": "redirects too often", "/large": "too large"} {
			if _, err := idp.FetchKeys(t.Context(), client, server.URL+path); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", path, err)
			}
		}
		if _, err := idp.Discover(t.Context(), client, p.URL+"/"); err == nil || !strings.Contains(err.Error(), "calls itself") {
			t.Errorf("an issuer with a further slash: %v", err)
		}
		refusal := errors.New("refused by the guard")
		guarded, _ := idp.NewClient(idp.ClientOptions{Network: network.New(simnet.Of(t)), CA: p.CA, CheckHost: func(host string) error {
			if host == "localhost" {
				return nil
			}
			return refusal
		}})
		for _, url := range []string{p.URL, strings.Replace(p.URL, "127.0.0.1", "localhost", 1)} {
			if _, err := idp.FetchKeys(t.Context(), guarded, url+"/keys"); !errors.Is(err, refusal) {
				t.Errorf("%s: %v", url, err)
			}
		}
	})
}

func FuzzKeysAndTokens(f *testing.F) {
	p := idptest.New(f, nil)
	trusted := mustParseKeys(f, p.Keys())
	for _, seed := range []string{p.Keys(), p.CA, idptest.New(f, nil).Sign(nil)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if keys, err := idp.ParseKeys([]byte(text)); err == nil && mustParseKeys(t, keys.String()).String() != keys.String() {
			t.Error("the encoding of the keys is not stable")
		}
		issuer, _ := idp.Screen(text, time.Now())
		if _, err := trusted.VerifyOrigin(t.Context(), text, issuer); err == nil {
			t.Error("a token that the provider has not signed is accepted")
		}
	})
}
