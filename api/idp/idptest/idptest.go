// Package idptest has an OpenID Connect provider for tests. It listens on the loopback interface, with
// TLS, rotates its keys on request, and approves every login of the code flow without a page.
package idptest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"golang.org/x/oauth2"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// These are the credentials of the provider's only client.
const (
	ClientID     = "flotilla"
	ClientSecret = "the client's secret"
)

// Claims are the claims of a token. In an argument, a nil value removes a default claim.
type Claims = map[string]any

// Provider is a running provider. It is safe for concurrent use.
type Provider struct {
	URL string // the issuer
	CA  string // the server's certificate in PEM

	t          testing.TB
	server     *httptest.Server
	now        func() time.Time
	isDown     atomic.Bool
	keyFetches atomic.Int64

	mu     sync.Mutex
	keys   []jose.JSONWebKey // private keys; the last one signs
	person Claims
	info   Claims
	forge  func(genuine string) string // may be nil
	codes  map[string]authorization
}

// authorization is an approved login whose code has not been redeemed.
type authorization struct {
	query  url.Values
	claims Claims
}

// New starts a provider with one ES256 key, and stops it at the end of the test. now may be nil.
func New(t testing.TB, now func() time.Time) *Provider {
	if now == nil {
		now = time.Now
	}
	p := &Provider{t: t, now: now, codes: map[string]authorization{}}
	p.Rotate()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", p.serveConfiguration)
	mux.HandleFunc("GET /keys", p.serveKeys)
	mux.HandleFunc("GET /authorize", p.serveAuthorize)
	mux.HandleFunc("POST /token", p.serveToken)
	mux.HandleFunc("GET /userinfo", p.serveUserInfo)
	p.server = simnet.Of(t).NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.isDown.Load() {
			http.Error(w, "down for maintenance", http.StatusServiceUnavailable)
			return
		}
		mux.ServeHTTP(w, r)
	}))
	p.URL = "https://" + p.server.Listener.Addr().String()
	p.server.Config.ErrorLog = log.New(io.Discard, "", 0)
	p.server.StartTLS()
	p.server.Client().Transport.(*http.Transport).DialContext = simnet.Of(t).DialContext
	p.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.server.Certificate().Raw}))
	return p
}

// Client returns an HTTP client that trusts the provider.
func (p *Provider) Client() *http.Client { return p.server.Client() }

// SetDown makes the provider answer every request with 503, or work again.
func (p *Provider) SetDown(isDown bool) { p.isDown.Store(isDown) }

// KeyFetches returns how often the provider has served its keys.
func (p *Provider) KeyFetches() int { return int(p.keyFetches.Load()) }

// Rotate publishes a new ES256 key beside the old ones, and signs with it from now on.
func (p *Provider) Rotate() {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	p.check(err)
	p.RotateTo(key, string(jose.ES256))
}

// RotateTo is Rotate with the given key and algorithm, such as RS256.
func (p *Provider) RotateTo(key crypto.Signer, algorithm string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys = append(p.keys, jose.JSONWebKey{Key: key, KeyID: rand.Text(), Algorithm: algorithm, Use: "sig"})
}

// RetireOldKeys stops publishing all keys but the one that signs.
func (p *Provider) RetireOldKeys() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys = p.keys[len(p.keys)-1:]
}

// Keys returns the published keys as a JSON Web Key Set.
func (p *Provider) Keys() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var set jose.JSONWebKeySet
	for _, key := range p.keys {
		set.Keys = append(set.Keys, key.Public())
	}
	encoded, err := json.Marshal(set)
	p.check(err)
	return string(encoded)
}

// Sign returns a token with the claims. By default it is from this provider, for ClientID, and valid for an hour.
func (p *Provider) Sign(claims Claims) string {
	now := p.now()
	all := Claims{"iss": p.URL, "aud": ClientID, "sub": "subject", "iat": now.Unix(), "exp": now.Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, value any) bool { return value == nil })
	payload, err := json.Marshal(all)
	p.check(err)
	p.mu.Lock()
	key := p.keys[len(p.keys)-1]
	p.mu.Unlock()
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.SignatureAlgorithm(key.Algorithm), Key: key}, nil)
	p.check(err)
	signed, err := signer.Sign(payload)
	p.check(err)
	token, err := signed.CompactSerialize()
	p.check(err)
	return token
}

// SetPerson sets the claims for subsequent logins. With nil, the provider denies logins.
func (p *Provider) SetPerson(claims Claims) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.person = claims
}

// ForgeIDTokens makes the token endpoint send the result of forge in place of each genuine ID token.
func (p *Provider) ForgeIDTokens(forge func(genuine string) string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forge = forge
}

// SetUserInfo sets the response of the userinfo endpoint. By default, that has only the person's subject.
func (p *Provider) SetUserInfo(claims Claims) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.info = claims
}

func (p *Provider) serveUserInfo(w http.ResponseWriter, _ *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	info := Claims{"sub": p.person["sub"]}
	maps.Copy(info, p.info)
	writeJSON(w, http.StatusOK, info)
}

func (p *Provider) check(err error) {
	if err != nil {
		p.t.Fatalf("test provider: %v", err)
	}
}

func (p *Provider) serveConfiguration(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, Claims{
		"issuer": p.URL, "jwks_uri": p.URL + "/keys", "authorization_endpoint": p.URL + "/authorize", "token_endpoint": p.URL + "/token",
		"userinfo_endpoint":                     p.URL + "/userinfo",
		"id_token_signing_alg_values_supported": []string{"RS256", "ES256", "EdDSA"}, "code_challenge_methods_supported": []string{"S256"},
	})
}

func (p *Provider) serveKeys(w http.ResponseWriter, _ *http.Request) {
	p.keyFetches.Add(1)
	writeJSON(w, http.StatusOK, json.RawMessage(p.Keys()))
}

// serveAuthorize requires PKCE, and redirects to the client at once.
func (p *Provider) serveAuthorize(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	target, err := url.Parse(query.Get("redirect_uri"))
	if err != nil || query.Get("client_id") != ClientID || query.Get("response_type") != "code" || query.Get("code_challenge_method") != "S256" {
		http.Error(w, "invalid request", http.StatusBadRequest)
		return
	}
	answer := target.Query()
	answer.Set("state", query.Get("state"))
	p.mu.Lock()
	if p.person == nil {
		answer.Set("error", "access_denied")
	} else {
		code := rand.Text()
		p.codes[code] = authorization{query, maps.Clone(p.person)}
		answer.Set("code", code)
	}
	p.mu.Unlock()
	target.RawQuery = answer.Encode()
	http.Redirect(w, r, target.String(), http.StatusFound)
}

// serveToken redeems a code once.
func (p *Provider) serveToken(w http.ResponseWriter, r *http.Request) {
	id, secret, isBasic := r.BasicAuth()
	secret, _ = url.QueryUnescape(secret)
	if !isBasic {
		id, secret = r.PostFormValue("client_id"), r.PostFormValue("client_secret")
	}
	if id != ClientID || secret != ClientSecret {
		writeJSON(w, http.StatusUnauthorized, Claims{"error": "invalid_client"})
		return
	}
	code := r.PostFormValue("code")
	p.mu.Lock()
	login, ok := p.codes[code]
	delete(p.codes, code)
	forge := p.forge
	p.mu.Unlock()
	if !ok || r.PostFormValue("redirect_uri") != login.query.Get("redirect_uri") ||
		oauth2.S256ChallengeFromVerifier(r.PostFormValue("code_verifier")) != login.query.Get("code_challenge") {
		writeJSON(w, http.StatusBadRequest, Claims{"error": "invalid_grant"})
		return
	}
	claims := Claims{"nonce": login.query.Get("nonce")}
	maps.Copy(claims, login.claims)
	idToken := p.Sign(claims)
	if forge != nil {
		idToken = forge(idToken)
	}
	writeJSON(w, http.StatusOK, Claims{"access_token": rand.Text(), "token_type": "Bearer", "expires_in": 3600, "id_token": idToken})
}

func writeJSON(w http.ResponseWriter, status int, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(value) // the client notices a broken response
}
