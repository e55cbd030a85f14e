package idp

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"golang.org/x/oauth2"
)

type fields = map[string]any

const testIssuer, testAudience = "https://id.example", "registry"

// testTime is far from the wall clock, so a check that uses the wrong one fails.
var testTime = time.Date(2020, 3, 4, 8, 0, 0, 0, time.UTC)

func unixAfter(d time.Duration) int64 { return testTime.Add(d).Unix() }

type testKey struct{ ed25519.PrivateKey }

func newTestKey(seed byte) testKey {
	return testKey{ed25519.NewKeyFromSeed(slices.Repeat([]byte{seed}, ed25519.SeedSize))}
}

func (k testKey) withID(id string) Key {
	key, _ := newUsableKey(k.Public())
	key.ID = id
	return key
}

// sign returns a token that is valid at testTime, apart from the changes. A nil value removes a field.
func (k testKey) sign(t *testing.T, header, claims fields) string {
	encode := func(all, changes fields) string {
		maps.Copy(all, changes)
		maps.DeleteFunc(all, func(_ string, value any) bool { return value == nil })
		text, err := json.Marshal(all)
		if err != nil {
			t.Fatal(err)
		}
		return base64.RawURLEncoding.EncodeToString(text)
	}
	text := encode(fields{"alg": "EdDSA", "kid": "1"}, header) + "." +
		encode(fields{"iss": testIssuer, "aud": testAudience, "sub": "ann", "nonce": "n1", "exp": unixAfter(time.Hour)}, claims)
	return text + "." + base64.RawURLEncoding.EncodeToString(ed25519.Sign(k.PrivateKey, []byte(text)))
}

func TestEachClaimOfATokenDecides(t *testing.T) {
	key := newTestKey(1)
	keys := KeySet{keys: []Key{key.withID("1")}}
	const late = clockLeeway + time.Second
	for name, row := range map[string]struct {
		claims         fields
		want, ofScreen error
	}{
		"no change":               {},
		"one of two audiences":    {claims: fields{"aud": []string{"other", testAudience}}},
		"a longer audience":       {claims: fields{"aud": testAudience + "2"}, want: ErrAudience},
		"no audience":             {claims: fields{"aud": nil}, want: ErrAudience},
		"a longer issuer":         {claims: fields{"iss": testIssuer + "/"}, want: ErrIssuer},
		"one second left":         {claims: fields{"exp": unixAfter(time.Second)}},
		"no second left":          {claims: fields{"exp": unixAfter(0)}, want: ErrExpired, ofScreen: ErrExpired},
		"no expiry":               {claims: fields{"exp": nil}, want: ErrMalformed, ofScreen: ErrMalformed},
		"a start in the leeway":   {claims: fields{"nbf": unixAfter(clockLeeway), "iat": unixAfter(clockLeeway)}},
		"a later start":           {claims: fields{"nbf": unixAfter(late), "iat": unixAfter(0)}, want: ErrNotYetValid},
		"a later issue":           {claims: fields{"nbf": unixAfter(0), "iat": unixAfter(late)}, want: ErrNotYetValid},
		"an ID that is no text":   {claims: fields{"jti": 1}, want: ErrMalformed, ofScreen: ErrMalformed},
		"a nonce that is no text": {claims: fields{"nonce": 1}, want: ErrMalformed},
	} {
		text := key.sign(t, nil, row.claims)
		token, err := keys.Verify(t.Context(), text, testIssuer, testAudience, testTime)
		if !errors.Is(err, row.want) {
			t.Errorf("verifying a token with %s: got %v, want %v", name, err, row.want)
		}
		if err == nil && (token.Subject != "ann" || token.Nonce != "n1" || token.Signer.ID != "1") {
			t.Errorf("a token with %s has the content %+v; want its subject, nonce and key", name, token)
		}
		if _, err := Screen(text, testTime); !errors.Is(err, row.ofScreen) {
			t.Errorf("screening a token with %s: got %v, want %v", name, err, row.ofScreen)
		}
	}

	if _, err := keys.Verify(t.Context(), key.sign(t, nil, fields{"aud": ""}), testIssuer, "", testTime); !errors.Is(err, ErrAudience) {
		t.Errorf("an empty audience on both sides: got %v, want %v", err, ErrAudience)
	}
}

func TestKeyIDSelectsTheSigner(t *testing.T) {
	key, other := newTestKey(1), newTestKey(2)
	for name, row := range map[string]struct {
		trusted Key
		tokenID any
		want    error
	}{
		"the same ID":                 {key.withID("1"), "1", nil},
		"a key without an ID":         {key.withID(""), "1", nil},
		"a token without an ID":       {key.withID("1"), nil, nil},
		"the key under another ID":    {key.withID("2"), "1", ErrUnknownKey},
		"another key of that ID":      {other.withID("1"), "1", ErrBadSignature},
		"another key without an ID":   {other.withID(""), "1", ErrUnknownKey},
		"another key, and neither ID": {other.withID(""), nil, ErrUnknownKey},
	} {
		_, _, err := KeySet{keys: []Key{row.trusted}}.findSigner(key.sign(t, fields{"kid": row.tokenID}, nil))
		if !errors.Is(err, row.want) {
			t.Errorf("%s: got %v, want %v", name, err, row.want)
		}
	}
}

func TestUsableKeys(t *testing.T) {
	rsaOf := func(bits uint) jose.JSONWebKey {
		return jose.JSONWebKey{Key: &rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), bits-1), E: 65537}}
	}
	public := newTestKey(1).Public()
	for name, row := range map[string]struct {
		key  jose.JSONWebKey
		want bool
	}{
		"2047 bits of RSA":     {rsaOf(2047), false},
		"2048 bits of RSA":     {rsaOf(2048), true},
		"8192 bits of RSA":     {rsaOf(8192), true},
		"8193 bits of RSA":     {rsaOf(8193), false},
		"P-224":                {jose.JSONWebKey{Key: &ecdsa.PublicKey{Curve: elliptic.P224()}}, false},
		"a shared secret":      {jose.JSONWebKey{Key: []byte("secret")}, false},
		"a use for signatures": {jose.JSONWebKey{Key: public, Use: "sig"}, true},
		"a use for encryption": {jose.JSONWebKey{Key: public, Use: "enc"}, false},
		"the longest ID":       {jose.JSONWebKey{Key: public, KeyID: strings.Repeat("a", 256)}, true},
		"a longer ID":          {jose.JSONWebKey{Key: public, KeyID: strings.Repeat("a", 257)}, false},
	} {
		if got := isUsableSigningKey(row.key); got != row.want {
			t.Errorf("a key with %s is usable: %t, want %t", name, got, row.want)
		}
	}
}

func TestEachPartOfARegistryTokenDecides(t *testing.T) {
	key := newTestKey(1)
	const beyond = registryLeeway + time.Second
	for name, row := range map[string]struct {
		header, claims fields
		algorithms     []string
		want           error
	}{
		"no change":                {},
		"an allowed algorithm":     {algorithms: []string{"RS256", "EdDSA"}},
		"another algorithm":        {algorithms: []string{"RS256"}, want: ErrAlgorithm},
		"an unknown key ID":        {header: fields{"kid": "3"}, want: ErrUnknownKey},
		"the ID of another key":    {header: fields{"kid": "2"}, want: ErrBadSignature},
		"another issuer":           {claims: fields{"iss": "other"}, want: ErrIssuer},
		"a longer issuer":          {claims: fields{"iss": testIssuer + "/other"}, want: ErrIssuer},
		"a longer audience":        {claims: fields{"aud": testAudience + "2"}, want: ErrAudience},
		"another audience":         {claims: fields{"aud": "other"}, want: ErrAudience},
		"no expiry":                {claims: fields{"exp": nil}, want: ErrMalformed},
		"access of the wrong type": {claims: fields{"access": "all"}, want: ErrMalformed},
		"an end in the leeway":     {claims: fields{"exp": unixAfter(-registryLeeway)}},
		"an earlier end":           {claims: fields{"exp": unixAfter(-beyond)}, want: ErrExpired},
		"a start in the leeway":    {claims: fields{"nbf": unixAfter(registryLeeway)}},
		"a later start":            {claims: fields{"nbf": unixAfter(beyond)}, want: ErrNotYetValid},
	} {
		keys := KeySet{keys: []Key{key.withID("1"), newTestKey(2).withID("2")}}
		v := NewRegistryVerifier(testIssuer, testAudience, RootCerts{}, keys, row.algorithms)
		if _, err := v.Verify(key.sign(t, row.header, row.claims), testTime); !errors.Is(err, row.want) {
			t.Errorf("a token with %s: got %v, want %v", name, err, row.want)
		}
	}
}

func TestEachLinkOfAChainDecides(t *testing.T) {
	rootKey, middleKey, leafKey := newTestKey(1), newTestKey(2), newTestKey(3)
	certify := func(name string, public any, issuer string, signer testKey, left time.Duration) []byte {
		template := &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: testTime.Add(-time.Hour), NotAfter: testTime.Add(left),
			IsCA: name != "leaf", BasicConstraintsValid: true, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageCodeSigning},
		}
		der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}, public, signer.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		return der
	}
	weakKey, err := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	root := certify("root", rootKey.Public(), "root", rootKey, time.Hour)
	middle := certify("middle", middleKey.Public(), "root", rootKey, time.Minute)
	leaf := certify("leaf", leafKey.Public(), "middle", middleKey, time.Hour)
	weak := certify("weak", weakKey.Public(), "root", rootKey, time.Hour)
	roots, err := ParseRootCerts(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root}))
	if err != nil {
		t.Fatal(err)
	}
	v := NewRegistryVerifier(testIssuer, testAudience, roots, KeySet{}, nil)

	for name, row := range map[string]struct {
		chain  [][]byte
		signer testKey
		want   error
	}{
		"no intermediate":       {[][]byte{leaf}, leafKey, ErrUnknownKey},
		"a weak key":            {[][]byte{leaf, middle, weak}, leafKey, ErrUnknownKey},
		"a damaged certificate": {[][]byte{leaf, middle[1:]}, leafKey, ErrMalformed},
		"another signer":        {[][]byte{leaf, middle}, middleKey, ErrBadSignature},
	} {
		if _, err := v.Verify(row.signer.sign(t, fields{"x5c": row.chain}, nil), testTime); !errors.Is(err, row.want) {
			t.Errorf("a chain with %s: got %v, want %v", name, err, row.want)
		}
	}

	token, err := v.Verify(leafKey.sign(t, fields{"x5c": [][]byte{leaf, middle}}, nil), testTime)
	if err != nil {
		t.Fatalf("a whole chain: %v", err)
	}
	for after, want := range map[time.Duration]error{time.Minute: nil, time.Minute + time.Second: ErrExpired} {
		if err := token.CheckTime(testTime.Add(after)); !errors.Is(err, want) {
			t.Errorf("%v later, with an intermediate for a minute: got %v, want %v", after, err, want)
		}
	}

	// The token does not carry the root, whose end counts as well.
	lastingMiddle := certify("middle", middleKey.Public(), "root", rootKey, 2*time.Hour)
	lastingLeaf := certify("leaf", leafKey.Public(), "middle", middleKey, 2*time.Hour)
	lasting, err := v.Verify(leafKey.sign(t, fields{"x5c": [][]byte{lastingLeaf, lastingMiddle}}, nil), testTime)
	if err != nil {
		t.Fatalf("a chain that outlasts its root: %v", err)
	}
	if want := testTime.Add(time.Hour); !lasting.chainExpiry.Equal(want) {
		t.Errorf("a chain that outlasts its root ends at %v, want %v", lasting.chainExpiry, want)
	}

	// A set may give any key the ID that is the root's thumbprint.
	withNamesake := NewRegistryVerifier(testIssuer, testAudience, RootCerts{}, KeySet{keys: []Key{leafKey.withID(token.Anchor)}}, nil)
	if !v.TrustsAnchor(token.Anchor) || withNamesake.TrustsAnchor(token.Anchor) {
		t.Errorf("the anchor %s must be trusted with its root, and only with that", token.Anchor)
	}
}

func TestAddressOfAProvider(t *testing.T) {
	const prefix = "https://id.example/"
	for text, isValid := range map[string]bool{
		"https://id.example":    true,
		"http://localhost:5556": true,
		"http://127.0.0.1":      true,
		"http://[::1]":          true,

		"http://id.example":        false,
		"http://localhost.example": false,
		"http://192.0.2.1":         false,
		"http://10.0.0.1":          false,
		"http://[fe80::1]":         false,
		"ftp://localhost":          false,
		"https:///path":            false,
		"https://ann@id.example":   false,
		"https://id.example#part":  false,
		"https://id.example:port":  false,

		prefix + strings.Repeat("a", 512-len(prefix)): true,
		prefix + strings.Repeat("a", 513-len(prefix)): false,
	} {
		if err := CheckURL(text); (err == nil) != isValid {
			t.Errorf("CheckURL(%.40q) with %d bytes: got %v, want it valid: %t", text, len(text), err, isValid)
		}
	}
}

func TestRedirectsOfAProvider(t *testing.T) {
	const secure, plain = "https://id.example", "http://localhost"
	for name, row := range map[string]struct {
		method, from, to string
		count            int
		isFollowed       bool
	}{
		"the first":              {"GET", secure, secure, 1, true},
		"the third":              {"GET", secure, secure, 3, true},
		"the fourth":             {"GET", secure, secure, 4, false},
		"one of a POST":          {"POST", secure, secure, 1, false},
		"one to plain HTTP":      {"GET", secure, plain, 1, false},
		"one within the machine": {"GET", plain, plain, 1, true},
	} {
		via := slices.Repeat([]*http.Request{httptest.NewRequest(row.method, row.from, nil)}, row.count)
		if err := checkRedirect(httptest.NewRequest("GET", row.to, nil), via); (err == nil) != row.isFollowed {
			t.Errorf("%s: got %v, want it followed: %t", name, err, row.isFollowed)
		}
	}
}

func TestEachParameterOfACallbackDecides(t *testing.T) {
	f := NewCodeFlow(CodeFlowConfig{Issuer: "issuer"})
	for _, row := range []struct {
		state, query string
		isValid      bool
	}{
		{"s1", "state=s1&code=c", true},
		{"s1", "state=s1&code=c&iss=issuer", true},
		{"s1", "state=s2&code=c", false},
		{"", "state=&code=c", false},
		{"s1", "state=s1&code=c&iss=other", false},
		{"s1", "state=s1&code=c&iss=issuer2", false},
		{"s1", "state=s12&code=c", false},
		{"s1", "state=s1&code=c&iss=", false},
		{"s1", "state=s1&code=c&error=denied", false},
		{"s1", "state=s1", false},
	} {
		query, err := url.ParseQuery(row.query)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.checkCallbackParams(Attempt{State: row.state}, query); (err == nil) != row.isValid {
			t.Errorf("the callback %s for the state %q: got %v, want it valid: %t", row.query, row.state, err, row.isValid)
		}
	}
}

// Google documents both forms of its issuer.
func TestGoogleMayOmitTheSchemeOfItsIssuer(t *testing.T) {
	key := newTestKey(1)
	token := key.sign(t, nil, fields{"iss": "accounts.google.com"})
	if _, err := (KeySet{keys: []Key{key.withID("1")}}).VerifyOrigin(t.Context(), token, "https://accounts.google.com"); err != nil {
		t.Errorf("a token of accounts.google.com: got %v, want it accepted", err)
	}
}

// fixedKeys answers a request for the keys of testIssuer with its text, without a connection.
type fixedKeys string

func (text fixedKeys) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.String() != testIssuer+"/keys" {
		return nil, errors.New("no keys are here")
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(text)))}, nil
}

func TestIDTokenMustBelongToTheLogin(t *testing.T) {
	key := newTestKey(1)
	keys := fmt.Sprintf(`{"keys":[{"kid":"1","kty":"OKP","crv":"Ed25519","x":%q}]}`, base64.RawURLEncoding.EncodeToString(key.Public().(ed25519.PublicKey)))
	f := NewCodeFlow(CodeFlowConfig{
		Issuer: testIssuer, ClientID: testAudience, Client: &http.Client{Transport: fixedKeys(keys)}, Now: func() time.Time { return testTime },
	})

	for name, row := range map[string]struct {
		token, nonce               string
		isValid, isFaultOfProvider bool
	}{
		"its nonce":               {token: key.sign(t, nil, nil), nonce: "n1", isValid: true},
		"this client as party":    {token: key.sign(t, nil, fields{"azp": testAudience}), nonce: "n1", isValid: true},
		"another nonce":           {token: key.sign(t, nil, nil), nonce: "n2"},
		"no nonce on either side": {token: key.sign(t, nil, fields{"nonce": nil})},
		"another party":           {token: key.sign(t, nil, fields{"azp": "other"}), nonce: "n1"},
		"a longer party":          {token: key.sign(t, nil, fields{"azp": testAudience + "2"}), nonce: "n1"},
		"no subject":              {token: key.sign(t, nil, fields{"sub": nil}), nonce: "n1"},
		"no time left":            {token: key.sign(t, nil, fields{"exp": unixAfter(0)}), nonce: "n1"},
		"no text":                 {nonce: "n1", isFaultOfProvider: true},
	} {
		tokens := new(oauth2.Token).WithExtra(fields{"id_token": row.token})
		_, err := f.verifyIDToken(t.Context(), &Provider{KeysURL: testIssuer + "/keys"}, tokens, row.nonce)
		if (err == nil) != row.isValid || errors.Is(err, ErrProviderFailed) != row.isFaultOfProvider {
			t.Errorf("an ID token with %s: got %v, want it valid: %t, and the provider blamed: %t", name, err, row.isValid, row.isFaultOfProvider)
		}
	}
}

func TestOnlyAVerifiedAddressIsAName(t *testing.T) {
	const address = "ann@example.com"
	for name, row := range map[string]struct {
		claim           string
		value, verified any
		trustsNames     bool
		isValid         bool
	}{
		"a verified email":                     {claim: "email", value: address, verified: true, isValid: true},
		"an email that is verified as text":    {claim: "email", value: address, verified: "True", isValid: true},
		"an unverified email":                  {claim: "email", value: address, verified: false},
		"an email without a verdict":           {claim: "email", value: address},
		"an email with two verdicts":           {claim: "email", value: address, verified: []any{true, false}},
		"an unverified email that is trusted":  {claim: "email", value: address, verified: false, trustsNames: true, isValid: true},
		"another address without a verdict":    {claim: "upn", value: address, isValid: true},
		"another address that is unverified":   {claim: "upn", value: address, verified: false},
		"a plain name beside a false verdict":  {claim: "upn", value: "ann", verified: false, isValid: true},
		"two names":                            {claim: "upn", value: []any{"ann", "bob"}},
		"an empty name":                        {claim: "upn", value: ""},
		"no name, although names are trusted":  {claim: "upn", trustsNames: true},
		"a plain name in an unverified e-mail": {claim: "email", value: "ann", verified: false},
	} {
		f := NewCodeFlow(CodeFlowConfig{NameClaim: row.claim, TrustNames: row.trustsNames})
		got, err := f.readName(&Token{claims: fields{row.claim: row.value, "email_verified": row.verified}})
		if (err == nil) != row.isValid || (row.isValid && got != row.value) {
			t.Errorf("%s: got %q and %v, want it valid: %t", name, got, err, row.isValid)
		}
	}
}

// fixedDocument answers every request with its JSON text, without a connection.
type fixedDocument string

func (text fixedDocument) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(text)))}, nil
}

func TestEachEndpointOfAProviderNeedsTLS(t *testing.T) {
	for _, plain := range []string{"none", "jwks_uri", "authorization_endpoint", "token_endpoint"} {
		published := map[string]string{
			"issuer":                 testIssuer,
			"jwks_uri":               testIssuer + "/keys",
			"authorization_endpoint": testIssuer + "/auth",
			"token_endpoint":         testIssuer + "/token",
		}
		published[plain] = "http://id.example/plain"
		text, err := json.Marshal(published)
		if err != nil {
			t.Fatal(err)
		}

		f := NewCodeFlow(CodeFlowConfig{Issuer: testIssuer, Client: &http.Client{Transport: fixedDocument(text)}, Now: time.Now})
		_, _, err = f.Begin(t.Context(), "https://r.example")
		if isValid := plain == "none"; (err == nil) != isValid {
			t.Errorf("beginning a login with plain HTTP for %s: got %v, want it valid: %t", plain, err, isValid)
		}
	}
}

func TestUserInfoSuppliesOnlyWhatTheIDTokenLacks(t *testing.T) {
	const whole = `{"sub":"s1","name":"info","groups":["info"]}`
	for name, row := range map[string]struct {
		claims              fields
		userInfo            string
		wantName, wantGroup string // empty if the login is refused
	}{
		"both claims":               {fields{"name": "token", "groups": "token"}, whole, "token", "token"},
		"only the name":             {fields{"name": "token"}, whole, "token", "info"},
		"only the groups":           {fields{"groups": "token"}, whole, "info", "token"},
		"a subject in another case": {fields{"name": "token"}, `{"sub":"S1","groups":["info"]}`, "", ""},
		"a longer subject":          {fields{"name": "token"}, `{"sub":"s12","groups":["info"]}`, "", ""},
		"unreadable userinfo":       {fields{"name": "token"}, `<html>`, "", ""},
	} {
		f := NewCodeFlow(CodeFlowConfig{NameClaim: "name", GroupsClaim: "groups"})
		ctx := oidc.ClientContext(t.Context(), &http.Client{Transport: fixedDocument(row.userInfo)})
		provider := &Provider{UserInfoURL: testIssuer + "/userinfo"}

		got, err := f.readPerson(ctx, provider, &Token{Subject: "s1", claims: row.claims}, &oauth2.Token{AccessToken: "access"})
		if got.Name != row.wantName || strings.Join(got.Groups, ",") != row.wantGroup || (err != nil) != (row.wantName == "") {
			t.Errorf("a login with %s: got %+v and %v, want the name %q and the group %q", name, got, err, row.wantName, row.wantGroup)
		}
	}
}
