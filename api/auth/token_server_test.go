package auth_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base32"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// tokenSigner is a key of a token server, or of a certificate authority, with its certificate.
type tokenSigner struct {
	key  *ecdsa.PrivateKey
	cert *x509.Certificate
}

func mustSucceed[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// newTokenSigner returns a key whose certificate lasts for ttl from morning. A nil parent makes it self-signed.
func newTokenSigner(parent *tokenSigner, isCA bool, ttl time.Duration) *tokenSigner {
	s := &tokenSigner{key: mustSucceed(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))}
	s.cert = &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, IsCA: isCA, BasicConstraintsValid: true,
		NotBefore: morning().now().Add(-time.Hour), NotAfter: morning().now().Add(ttl),
	}
	if parent == nil {
		parent = s
	}
	s.cert = mustSucceed(x509.ParseCertificate(mustSucceed(x509.CreateCertificate(rand.Reader, s.cert, parent.cert, &s.key.PublicKey, parent.key))))
	return s
}

const certificateTTL = 365 * 24 * time.Hour

func (s *tokenSigner) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.cert.Raw}))
}

// jwk has the members of RFC 7638, which encoding/json sorts as that requires.
func (s *tokenSigner) jwk() map[string]any {
	point := mustSucceed(s.key.PublicKey.Bytes())
	encode := base64.RawURLEncoding.EncodeToString
	return map[string]any{"kty": "EC", "crv": "P-256", "x": encode(point[1:33]), "y": encode(point[33:])}
}

func (s *tokenSigner) thumbprint() string {
	sum := sha256.Sum256(mustSucceed(json.Marshal(s.jwk())))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

func formatLibtrustID(publicKeyInfo []byte) string {
	sum := sha256.Sum256(publicKeyInfo)
	return strings.Join(regexp.MustCompile("....").FindAllString(base32.StdEncoding.EncodeToString(sum[:30]), -1), ":")
}

func chainHeader(chain ...*tokenSigner) map[string]any {
	var certs [][]byte
	for _, s := range chain {
		certs = append(certs, s.cert.Raw)
	}
	return map[string]any{"x5c": certs}
}

// externalClaims returns the claims of a token for scopes of the form TYPE:NAME:ACTIONS, valid for five
// minutes from morning.
func externalClaims(subject string, scopes ...string) jwt.MapClaims {
	access := []any{}
	for _, scope := range scopes {
		parts := strings.Split(scope, ":")
		access = append(access, map[string]any{"type": parts[0], "name": parts[1], "actions": strings.Fields(strings.ReplaceAll(parts[2], ",", " "))})
	}
	now := morning().now().Unix()
	return jwt.MapClaims{"iss": "gitlab-issuer", "aud": "container_registry", "sub": subject, "nbf": now, "exp": now + 300, "access": access}
}

// pullClaims returns the claims of a pull from team-a/app, with changes. A nil value removes a claim.
func pullClaims(changes jwt.MapClaims) jwt.MapClaims {
	claims := externalClaims("eve", "repository:team-a/app:pull")
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, value any) bool { return value == nil })
	return claims
}

func signExternal(method jwt.SigningMethod, key any, header map[string]any, claims jwt.MapClaims) string {
	token := jwt.NewWithClaims(method, claims)
	maps.Copy(token.Header, header)
	return mustSucceed(token.SignedString(key))
}

func (s *tokenSigner) signWith(header map[string]any, claims jwt.MapClaims) string {
	return signExternal(jwt.SigningMethodES256, s.key, header, claims)
}

// sign names the key as GitLab and docker_auth do.
func (s *tokenSigner) sign(claims jwt.MapClaims) string {
	return s.signWith(map[string]any{"kid": formatLibtrustID(s.cert.RawSubjectPublicKeyInfo)}, claims)
}

// tokenServerDocument returns a document with these fields beside realm, service and issuer.
func tokenServerDocument(fields map[string]any) string {
	section := map[string]any{"realm": "https://gitlab.example/jwt/auth", "service": "container_registry", "issuer": "gitlab-issuer"}
	maps.Copy(section, fields)
	return string(mustSucceed(json.Marshal(map[string]any{"tokenServer": section})))
}

func (n *node) tokenServerSections() settings.Document {
	return settings.Document{Store: n.replica, Sections: slices.Concat(
		[]settings.Section{n.PolicySection()}, n.AccountSections(), []settings.Section{n.TokenServerSection()})}
}

func (n *node) applyTokenServer(t testing.TB, document string) (changes, warnings string) {
	t.Helper()
	changes, result, err := n.tokenServerSections().Apply(t.Context(), []byte(document), settings.ApplyOptions{Actor: "test"})
	if err != nil {
		t.Fatal(err)
	}
	return changes, strings.Join(result.Warnings, "\n")
}

// houseWithTokenServer is house with a token server, whose certificate may also sign others.
func houseWithTokenServer(t testing.TB) (*node, *tokenSigner) {
	t.Helper()
	n, s := house(t), newTokenSigner(nil, true, certificateTTL)
	n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": s.pem()}))
	return n, s
}

func (n *node) wantPull(t testing.TB, what, token string) {
	t.Helper()
	wantErr(t, what, n.may(bearer(token), "team-a/app", auth.Pull), nil)
}

func (n *node) wantInvalidToken(t testing.TB, token, reason string) {
	t.Helper()
	_, err := n.Identify(bearer(token))
	if !errors.Is(err, oci.ErrUnauthorized) || !strings.Contains(err.Error(), reason) {
		t.Errorf("got %v, want a refusal with %q", err, reason)
	}
	if got := n.Challenge(bearer(token), err); !strings.HasSuffix(got, `service="container_registry",error="invalid_token"`) {
		t.Errorf("the challenge is %s", got)
	}
}

func TestTokenServerRefusesWrongAudience(t *testing.T) {
	n, s := houseWithTokenServer(t)
	n.wantPull(t, "a list with the service", s.sign(pullClaims(jwt.MapClaims{"aud": []string{"other", "container_registry"}})))
	for _, audience := range []any{"dependency_proxy", []string{"a", "b"}, "", nil} {
		n.wantInvalidToken(t, s.sign(pullClaims(jwt.MapClaims{"aud": audience})), "another audience")
	}
	if got := n.TokenServerVerifications(); got["accepted"] != 1 || got["claims"] != 4 {
		t.Errorf("the counts are %v", got)
	}
}

func TestTokenServerRefusesWrongIssuer(t *testing.T) {
	n, s := houseWithTokenServer(t)
	for _, issuer := range []any{"omnibus-gitlab-issuer", meshID, nil} {
		n.wantInvalidToken(t, s.sign(pullClaims(jwt.MapClaims{"iss": issuer})), "another issuer")
	}
}

func TestTokenServerRefusesExpiredToken(t *testing.T) {
	n, s := houseWithTokenServer(t)
	now := n.clock.now().Unix()
	n.wantPull(t, "from a clock that is a minute ahead", s.sign(pullClaims(jwt.MapClaims{"nbf": now + 60})))
	n.wantPull(t, "without nbf", s.sign(pullClaims(jwt.MapClaims{"nbf": nil})))
	n.wantInvalidToken(t, s.sign(pullClaims(jwt.MapClaims{"nbf": now + 61})), "not valid yet")
	n.wantInvalidToken(t, s.sign(pullClaims(jwt.MapClaims{"exp": nil})), "no expiry")

	token := s.sign(externalClaims("eve", "repository:team-a/app:pull,push"))
	uploader := mustSucceed(n.Identify(bearer(token)))
	n.clock.pass(6 * time.Minute)
	n.wantPull(t, "within the leeway", token)
	n.clock.pass(time.Second)
	n.wantInvalidToken(t, token, "has expired")
	wantErr(t, "the end of an upload that began in time", n.Allow(uploader, "team-a/app", auth.Push), nil)
}

func TestTokenServerRefusesAlgNone(t *testing.T) {
	n, s := houseWithTokenServer(t)
	n.wantInvalidToken(t, signExternal(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, map[string]any{"kid": s.thumbprint()}, pullClaims(nil)), "not signed with")
	genuine := s.sign(pullClaims(nil))
	n.wantInvalidToken(t, genuine[:strings.LastIndexByte(genuine, '.')+1], "signature is wrong")
}

func TestTokenServerRefusesHMACWithPublicKey(t *testing.T) {
	n, s := house(t), newTokenSigner(nil, false, certificateTTL)
	n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": s.pem(), "signingAlgorithms": []string{"HS256", "HS512", "ES256"}}))
	n.wantPull(t, "an allowed algorithm", s.sign(pullClaims(nil)))
	publicPEM := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: s.cert.RawSubjectPublicKeyInfo})
	for _, secret := range [][]byte{s.cert.RawSubjectPublicKeyInfo, publicPEM, []byte(s.pem())} {
		header := map[string]any{"kid": s.thumbprint()}
		n.wantInvalidToken(t, signExternal(jwt.SigningMethodHS256, secret, header, pullClaims(nil)), "invalid token")
		n.wantInvalidToken(t, signExternal(jwt.SigningMethodHS512, secret, header, pullClaims(nil)), "not signed with")
	}
	n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": s.pem(), "signingAlgorithms": []string{"RS256"}}))
	n.wantInvalidToken(t, s.sign(pullClaims(nil)), "signingAlgorithms")
}

func TestTokenServerRefusesUnknownKey(t *testing.T) {
	n, s := houseWithTokenServer(t)
	stranger, syncs := newTokenSigner(nil, true, certificateTTL), n.syncs.Load()
	n.wantInvalidToken(t, stranger.sign(pullClaims(nil)), "unknown key: its key ID is \""+formatLibtrustID(stranger.cert.RawSubjectPublicKeyInfo))
	n.wantInvalidToken(t, stranger.signWith(nil, pullClaims(nil)), "unknown key")
	n.wantInvalidToken(t, stranger.signWith(map[string]any{"kid": s.thumbprint()}, pullClaims(nil)), "signature is wrong")
	jwk := stranger.jwk()
	n.wantInvalidToken(t, stranger.signWith(map[string]any{"jwk": jwk}, pullClaims(nil)), "unknown key")
	jwk["kid"] = s.thumbprint()
	n.wantInvalidToken(t, stranger.signWith(map[string]any{"jwk": jwk}, pullClaims(nil)), "signature is wrong")
	n.wantInvalidToken(t, strings.Repeat("a", 17<<10), "too long")
	if n.syncs.Load() != syncs {
		t.Error("a stranger's token made the node ask the mesh")
	}
}

func TestTokenServerRefusesChainToAnotherRoot(t *testing.T) {
	n, root := houseWithTokenServer(t)
	otherRoot := newTokenSigner(nil, true, certificateTTL)
	stranger, leaf := newTokenSigner(otherRoot, false, certificateTTL), newTokenSigner(root, false, 2*time.Minute)
	issuedByLeaf := newTokenSigner(leaf, false, certificateTTL)
	n.wantInvalidToken(t, stranger.signWith(chainHeader(stranger, otherRoot), pullClaims(nil)), "chain is refused")
	n.wantInvalidToken(t, stranger.signWith(chainHeader(stranger, root), pullClaims(nil)), "chain is refused")
	n.wantInvalidToken(t, issuedByLeaf.signWith(chainHeader(issuedByLeaf, leaf), pullClaims(nil)), "chain is refused")
	n.wantInvalidToken(t, stranger.signWith(chainHeader(leaf), pullClaims(nil)), "signature is wrong")
	n.wantInvalidToken(t, leaf.signWith(chainHeader(leaf, root, root, root, root, root), pullClaims(nil)), "more than 5 certificates")
	jwk := stranger.jwk()
	maps.Copy(jwk, chainHeader(stranger, otherRoot))
	n.wantInvalidToken(t, stranger.signWith(map[string]any{"jwk": jwk}, pullClaims(nil)), "chain is refused")

	token := leaf.signWith(chainHeader(leaf), pullClaims(nil))
	n.wantPull(t, "a chain to the root", token)
	n.clock.pass(3 * time.Minute)
	n.wantInvalidToken(t, token, "certificate has expired")
}

func TestTokenServerAcceptsEveryWayToNameAKey(t *testing.T) {
	n, root, listed := house(t), newTokenSigner(nil, true, certificateTTL), newTokenSigner(nil, false, certificateTTL)
	expired := newTokenSigner(nil, false, -time.Minute)
	entry := listed.jwk()
	entry["kid"] = "2026-03"
	n.applyTokenServer(t, tokenServerDocument(map[string]any{
		"rootCertBundle": root.pem() + expired.pem(), "jwks": string(mustSucceed(json.Marshal(map[string]any{"keys": []any{entry}}))),
	}))
	intermediate := newTokenSigner(root, true, certificateTTL)
	leaf := newTokenSigner(intermediate, false, certificateTTL)
	certified := leaf.jwk()
	maps.Copy(certified, chainHeader(leaf, intermediate))
	claims := pullClaims(nil)
	for what, token := range map[string]string{
		"libtrust ID":                    root.sign(claims),
		"RFC 7638 thumbprint":            root.signWith(map[string]any{"kid": root.thumbprint()}, claims),
		"key of an expired certificate":  expired.sign(claims),
		"ID in the JWKS":                 listed.signWith(map[string]any{"kid": "2026-03"}, claims),
		"libtrust ID of a key in a JWKS": listed.sign(claims),
		"jwk with an ID":                 listed.signWith(map[string]any{"jwk": entry}, claims),
		"jwk without an ID":              root.signWith(map[string]any{"jwk": root.jwk()}, claims),
		"x5c of the root itself":         root.signWith(chainHeader(root), claims),
		"x5c with an intermediate":       leaf.signWith(chainHeader(leaf, intermediate), claims),
		"jwk with x5c":                   leaf.signWith(map[string]any{"jwk": certified}, claims),
	} {
		n.wantPull(t, what, token)
	}
}

// GitLab signs with RSA, leaves the subject of a deploy token null, and adds members of its own.
func TestTokenServerAcceptsTokensOfGitLab(t *testing.T) {
	n, key := house(t), mustSucceed(rsa.GenerateKey(rand.Reader, 2048))
	info := mustSucceed(x509.MarshalPKIXPublicKey(&key.PublicKey))
	n.applyTokenServer(t, tokenServerDocument(map[string]any{"jwks": string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: info}))}))
	claims := pullClaims(jwt.MapClaims{"auth_type": "deploy_token", "user": strings.Repeat("x", 1000), "access": []any{
		map[string]any{"type": "repository", "name": "team-a/app", "actions": []string{"pull"}, "meta": map[string]any{"project_id": 7}},
		map[string]any{"type": "repository", "name": "team-a/app/*", "actions": []string{"pull"}},
		nil,
	}})
	claims["sub"] = nil
	token := signExternal(jwt.SigningMethodRS256, key, map[string]any{"kid": formatLibtrustID(info)}, claims)
	n.wantPull(t, "a deploy token", token)
	wantErr(t, "a name below a pattern", n.may(bearer(token), "team-a/app/cache", auth.Pull), oci.ErrUnauthorized)
	if got := mustSucceed(n.Identify(bearer(token))).Name(); got != "token:(none)" {
		t.Errorf("the name is %s", got)
	}
}

func TestTokenServerRefusesScopeThatIsNotNamed(t *testing.T) {
	n, s := houseWithTokenServer(t)
	for scopes, want := range map[string]auth.Action{
		"":                                 0,
		"repository:team-a/app:":           0,
		"repository:team-a/app:pull":       auth.Pull | auth.List,
		"repository:team-a/app:pull,push":  auth.Pull | auth.List | auth.Push,
		"repository:team-a/app:push":       0,
		"repository:team-a/app:delete":     auth.Delete,
		"repository:team-a/app:*":          auth.Pull | auth.List | auth.Push | auth.Delete,
		"repository:team-a/app:admin,PULL": 0,
		"repository:team-a/app:push repository:team-a/app:pull":                auth.Pull | auth.List | auth.Push,
		"repository:team-a:* repository:team-a/*:* repository:*:*":             0,
		"repository:team-a/app/x:* registry:team-a/app:* registry:catalog:*":   0,
		"registry:catalog: registry:catalog:pull repository:catalog:* other::": 0,
	} {
		r := bearer(s.sign(externalClaims("eve", strings.Fields(scopes)...)))
		p := mustSucceed(n.Identify(r))
		wantErr(t, "the version check", n.Enter(p), nil)
		for _, act := range []auth.Action{auth.Pull, auth.List, auth.Push, auth.Delete, auth.Admin} {
			err := n.Allow(p, "team-a/app", act)
			if (err == nil) != (want&act != 0) || (err != nil && !strings.HasSuffix(n.Challenge(r, err), `error="insufficient_scope"`)) {
				t.Errorf("%s with %q: %v", act, scopes, err)
			}
		}
		sees, err := n.Catalog(p)
		if (err == nil && sees("team-b/secret")) != strings.Contains(scopes, "registry:catalog:*") {
			t.Errorf("the catalog with %q: %v", scopes, err)
		}
	}
	n.wantPull(t, "a class", s.sign(pullClaims(jwt.MapClaims{"access": []any{
		map[string]any{"type": "repository", "class": "plugin", "name": "team-a/app", "actions": []string{"pull"}},
	}})))
}

func TestTokenServerSubjectIsNoAccount(t *testing.T) {
	n, s := houseWithTokenServer(t)
	long := strings.Repeat("\u202e", 200)
	names := map[string]bool{}
	for _, subject := range []string{"root", "ann", "operator", "site:shop", "(none)", "", "a\nb", "a%0Ab", long + "a", long + "b"} {
		token := s.sign(externalClaims(subject))
		p := mustSucceed(n.Identify(bearer(token)))
		if _, isSite := p.SiteName(); isSite || names[p.Name()] || len(p.Name()) > 128 || !regexp.MustCompile(`^token:[!-~]+$`).MatchString(p.Name()) {
			t.Errorf("%q has the name %q", subject, p.Name())
		}
		names[p.Name()] = true
		for _, repo := range []string{"team-a/app", "shared/base"} { // by ann's rule, and by that for every account
			wantErr(t, subject+" pulls "+repo, n.Allow(p, repo, auth.Pull), oci.ErrUnauthorized)
		}
		wantErr(t, subject+" administers", n.Allow(p, "", auth.Admin), oci.ErrUnauthorized)
		for _, path := range []string{"/flotilla/v1/status", "/v2/_flotilla/mesh/status", "/", "/v2x", "/metrics"} {
			r := bearer(token)
			r.URL.Path = path
			_, err := n.SessionOf(r)
			wantErr(t, path, err, oci.ErrUnauthorized)
			if got := n.Challenge(r, err); !strings.HasPrefix(got, `Bearer realm="http://example.com/v2/token",service="flotilla"`) {
				t.Errorf("%s has the challenge %s", path, got)
			}
		}
	}
}

func TestTokenServerKeyRotationNeedsNoRestart(t *testing.T) {
	n, old := houseWithTokenServer(t)
	other, next := newNode(t, n.agreed, n.clock, nil), newTokenSigner(nil, false, certificateTTL)
	oldToken, nextToken := old.sign(pullClaims(nil)), next.sign(pullClaims(nil))
	running := mustSucceed(other.Identify(bearer(oldToken)))
	other.wantInvalidToken(t, nextToken, "unknown key")

	n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": old.pem() + next.pem()}))
	other.wantPull(t, "the old key", oldToken)
	other.wantPull(t, "the next key", nextToken)
	wantErr(t, "a running request", other.Allow(running, "team-a/app", auth.Pull), nil)

	changes, _ := n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": next.pem()}))
	if !strings.HasPrefix(changes, `- token server: certificate "CN=`+old.cert.Subject.CommonName) || strings.Count(changes, "\n") != 1 {
		t.Errorf("the changes are %q", changes)
	}
	other.wantInvalidToken(t, oldToken, "unknown key")
	other.wantPull(t, "the next key", nextToken)
	wantErr(t, "a running request", other.Allow(running, "team-a/app", auth.Pull), oci.ErrUnauthorized)

	n.applyTokenServer(t, "tokenServer: {}")
	wantErr(t, "after the removal", other.may(bearer(nextToken), "team-a/app", auth.Pull), oci.ErrUnauthorized)
	if got := other.Challenge(bearer(nextToken), oci.ErrUnauthorized); !strings.Contains(got, `service="flotilla"`) {
		t.Errorf("the challenge is %s", got)
	}
}

func TestTokenServerCacheIsBounded(t *testing.T) {
	n, s := houseWithTokenServer(t)
	verifications := func(token string) uint64 {
		before := n.TokenServerVerifications()["accepted"]
		n.wantPull(t, "a valid token", token)
		return n.TokenServerVerifications()["accepted"] - before
	}
	first, large := s.sign(pullClaims(nil)), s.sign(pullClaims(jwt.MapClaims{"jti": strings.Repeat("x", 8<<10)}))
	if got := []uint64{verifications(first), verifications(first), verifications(large), verifications(large)}; !slices.Equal(got, []uint64{1, 0, 1, 1}) {
		t.Errorf("the verifications are %v", got)
	}
	for range 2048 {
		verifications(s.sign(pullClaims(nil))) // every ECDSA signature differs
	}
	if verifications(first) != 1 {
		t.Error("the oldest token is still cached")
	}
}

// A node never contacts the token server, whose realm does not exist here.
func TestTokenServerThatIsDownLocksOutNoPassword(t *testing.T) {
	n, _ := houseWithTokenServer(t)
	secret := sitelist.NewSecret()
	n = newNode(t, n.agreed, n.clock, func(cfg *auth.Config) {
		cfg.LookupSite = func(string) (auth.Site, bool, error) {
			return auth.Site{SecretHash: sitelist.HashSecret(secret), Allow: []oci.Pattern{mustSucceed(oci.ParsePattern("team-a/**"))}}, true, nil
		}
	})
	siteName, sitePassword := sitelist.Credentials("shop", secret)
	for name, password := range map[string]string{"ann": annPassword, siteName: sitePassword} {
		wantErr(t, name, n.may(basic(name, password), "team-a/app", auth.Pull), nil)
		n.wantPull(t, "the mesh's token of "+name, n.token(t, name, password, "repository:team-a/app:pull"))
	}
	wantErr(t, "bob", n.may(basic("bob", bobPassword), "team-a/app", auth.Pull), oci.ErrDenied)
	wantErr(t, "root", n.may(basic("root", rootPassword), "", auth.Admin), nil)
}

func TestTokenServerInZoneThatIsCutOff(t *testing.T) {
	n, s := houseWithTokenServer(t)
	n.fail(oci.ErrUnavailable)
	restarted := newNode(t, n.agreed, n.clock, nil)
	wantErr(t, "a read", restarted.Prove(t.Context(), false), nil)
	restarted.wantPull(t, "a new token", s.sign(pullClaims(nil)))
	restarted.wantInvalidToken(t, newTokenSigner(nil, false, certificateTTL).sign(pullClaims(nil)), "unknown key")
}

func TestTokenServerLeavesAnonymousPulls(t *testing.T) {
	n, s := houseWithTokenServer(t)
	for _, r := range []*http.Request{httptest.NewRequest(http.MethodGet, "/v2/", nil), bearer(s.sign(externalClaims("")))} {
		wantErr(t, "a public pull", n.may(r, "public/app", auth.Pull), nil)
		wantErr(t, "a public push", n.may(r, "public/app", auth.Push), oci.ErrUnauthorized)
	}
}

func TestMeshWithTokenServerIsNeverOpen(t *testing.T) {
	n, s := newNode(t, newAgreed(), morning(), nil), newTokenSigner(nil, false, certificateTTL)
	anonymous := httptest.NewRequest(http.MethodGet, "/v2/", nil)
	if _, warnings := n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": s.pem()})); !strings.Contains(warnings, "no account is an administrator") {
		t.Errorf("the warnings are %q", warnings)
	}
	n.wantPull(t, "a token", s.sign(pullClaims(nil)))
	wantErr(t, "no token", n.may(anonymous, "team-a/app", auth.Pull), oci.ErrUnauthorized)
	_, _, err := n.tokenServerSections().Apply(t.Context(), []byte("tokenServer: {}"), settings.ApplyOptions{})
	wantErr(t, "removing the section", err, oci.ErrConflict)

	n.put("auth/token-server", `{"fieldOfNewerVersion": true}`)
	wantErr(t, "no token", n.may(anonymous, "team-a/app", auth.Pull), oci.ErrUnauthorized)
	wantErr(t, "a token", n.may(bearer(s.sign(pullClaims(nil))), "team-a/app", auth.Pull), oci.ErrUnavailable)
	if challenge := n.Challenge(anonymous, oci.ErrUnauthorized); !n.HasAccounts() || len(n.TokenServerWarnings()) != 1 || strings.Contains(challenge, "realm") {
		t.Errorf("with an unreadable section: open %t, warnings %q, challenge %s", !n.HasAccounts(), n.TokenServerWarnings(), challenge)
	}
	n.applyTokenServer(t, "tokenServer: {}\naccounts: [{name: root, admin: true, password: long enough}]")
}

func TestEmptyTokenServerSectionStoresNothing(t *testing.T) {
	n := house(t)
	_, _, err := n.tokenServerSections().Apply(t.Context(), []byte("tokenServer: {}"), settings.ApplyOptions{})
	if stored := n.list("auth/token-server"); err != nil || len(stored) > 0 {
		t.Errorf("an empty section: got %v and the records %v, want neither", err, stored)
	}
}

func TestTokenServerChallenge(t *testing.T) {
	n, s := houseWithTokenServer(t)
	scopes := []auth.Scope{{Repository: "old.example/team/app", Actions: auth.Pull | auth.Push}, {Repository: "base", Actions: auth.Pull}, {}}
	const all = `,service="container_registry",scope="repository:old.example/team/app:pull,push repository:base:pull registry:catalog:*"`
	for _, row := range []struct {
		fields      map[string]any
		host, proto string
		want        string
	}{
		{map[string]any{}, "r.example", "", `"https://gitlab.example/jwt/auth"` + all},
		{map[string]any{"autoredirect": true}, "r.example:5000", "", `"https://r.example:5000/auth/token"` + all},
		{map[string]any{"autoRedirect": true, "autoRedirectPath": "/jwt", "realm": ""}, "r.example", "http", `"http://r.example/jwt"` + all},
		{map[string]any{"autoRedirect": true}, `r.example",x="`, "", `"https://gitlab.example/jwt/auth"` + all},
		{map[string]any{"repositoryPrefix": "old.example"}, "old.example", "", `"https://gitlab.example/jwt/auth",service="container_registry",scope="repository:team/app:pull,push registry:catalog:*"`},
	} {
		row.fields["rootCertBundle"] = s.pem()
		n.applyTokenServer(t, tokenServerDocument(row.fields))
		r := httptest.NewRequest(http.MethodGet, "/v2/", nil)
		r.Host = row.host
		r.Header.Set("X-Forwarded-Proto", row.proto)
		if got := n.Challenge(r, oci.ErrUnauthorized, scopes...); got != "Bearer realm="+row.want {
			t.Errorf("got %s, want the realm %s", got, row.want)
		}
	}
	// podman would answer a Basic challenge with the password that is meant for the token server.
	r := httptest.NewRequest(http.MethodGet, "/v2/", nil)
	wantErr(t, "a client with a certificate", n.InviteLogin(httptest.NewRecorder(), r), oci.ErrUnauthorized)
}

func TestTokenServerOfRegistryThatWasTakenOver(t *testing.T) {
	n, s := houseWithTokenServer(t)
	n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": s.pem(), "repositoryPrefix": "old.example/"}))
	p := mustSucceed(n.Identify(bearer(s.sign(externalClaims("eve", "repository:team/app:*", "registry:catalog:*")))))
	sees := mustSucceed(n.Catalog(p))
	for repo, want := range map[string]bool{"old.example/team/app": true, "team/app": false, "old.example.org/team/app": false} {
		if err := n.Allow(p, repo, auth.Push); (err == nil) != want || sees(repo) != want {
			t.Errorf("%s: %v, listed %t", repo, err, sees(repo))
		}
	}
}

func TestTokenServerSectionRefusesMistakes(t *testing.T) {
	n, s := house(t), newTokenSigner(nil, false, certificateTTL)
	private := s.jwk()
	private["d"] = base64.RawURLEncoding.EncodeToString(mustSucceed(s.key.Bytes()))
	for want, fields := range map[string]map[string]any{
		"realm: is required":            {"realm": ""},
		"realm: must be an http":        {"realm": "https://ann:secret@gitlab.example"},
		"service: must be at most":      {"service": `a"b`},
		"issuer: is required":           {"issuer": ""},
		"is required unless jwks":       {"rootCertBundle": ""},
		"write rootCertBundleFrom":      {"rootCertBundle": "/etc/registry/root.crt"},
		"write jwksFrom":                {"jwks": "/etc/registry/keys.json"},
		"jwks: holds a private":         {"jwks": string(mustSucceed(json.Marshal(private)))},
		"jwks: holds no public key":     {"jwks": `{"keys": []}`},
		`"none" must be`:                {"signingAlgorithms": []string{"none"}},
		"has only HMACs":                {"signingAlgorithms": []string{"HS256"}},
		"autoRedirectPath: must be the": {"autoRedirect": true, "autoRedirectPath": ".evil.example/auth"},
		"repositoryPrefix: must be the": {"repositoryPrefix": "old.example:5000"},
	} {
		if fields["rootCertBundle"] == nil {
			fields["rootCertBundle"] = s.pem()
		}
		_, _, err := n.tokenServerSections().Apply(t.Context(), []byte(tokenServerDocument(fields)), settings.ApplyOptions{})
		if !errors.Is(err, oci.ErrUnsupported) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), private["d"].(string)) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTokenServerSectionFromFiles(t *testing.T) {
	n, s, dir := house(t), newTokenSigner(nil, false, 10*24*time.Hour), t.TempDir()
	withKey := s.pem() + string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: mustSucceed(x509.MarshalPKCS8PrivateKey(s.key))}))
	for name, content := range map[string]string{"root.pem": withKey, "keys.json": string(mustSucceed(json.Marshal(s.jwk())))} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const text = "tokenServer:\n  realm: http://auth.example/auth\n  service: Docker registry\n  issuer: Acme\n  rootCertBundleFrom: {file: root.pem}\n  jwksFrom: {file: keys.json}\n"
	_, warnings := n.applyTokenServer(t, string(mustSucceed(settings.Load(strings.NewReader(text), dir))))
	for _, want := range []string{"now log in at the token server", "anyone may still pull public/**", "has no TLS", "is valid after 2026-03-14"} {
		if !strings.Contains(warnings, want) {
			t.Errorf("the warnings lack %q: %s", want, warnings)
		}
	}
	if got := n.TokenServerWarnings(); len(got) != 1 {
		t.Errorf("the status has the warnings %q", got)
	}
	exported, _, err := n.tokenServerSections().Export()
	if changes, _ := n.applyTokenServer(t, string(exported)); err != nil || changes != "" || !strings.Contains(string(exported), "BEGIN CERTIFICATE") {
		t.Errorf("the export changes %q, %v:\n%s", changes, err, exported)
	}
	n.applyTokenServer(t, tokenServerDocument(map[string]any{"rootCertBundle": withKey}))
	if stored := string(n.list("auth/token-server")[0].Value); strings.Contains(stored, "PRIVATE") {
		t.Error("a private key is stored")
	}
}

// BenchmarkTokenServer is the cost of a request with a cached token of the size of GitLab's.
func BenchmarkTokenServer(b *testing.B) {
	n, s := houseWithTokenServer(b)
	r := bearer(s.sign(pullClaims(jwt.MapClaims{"user": strings.Repeat("x", 1500)})))
	b.ReportAllocs()
	for b.Loop() {
		if err := n.may(r, "team-a/app", auth.Pull); err != nil {
			b.Fatal(err)
		}
	}
}
