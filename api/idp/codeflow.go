package idp

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

// These constants limit what unauthenticated clients can make a node ask of a provider.
const (
	discoveryTTL           = time.Minute
	failedDiscoveryTTL     = 2 * time.Second
	maxConcurrentExchanges = 32
)

// ErrProviderFailed marks an error that is not about one user: the provider is unreachable, or does not
// accept the client. Other errors of a CodeFlow refuse one login.
var ErrProviderFailed = errors.New("the identity provider has failed")

// CodeFlowConfig describes a client that is registered at a provider.
type CodeFlowConfig struct {
	Issuer       string
	ClientID     string
	ClientSecret string   // empty for a public client
	Scopes       []string // requested beside openid; nil selects those that NameClaim and GroupsClaim usually need
	NameClaim    string
	GroupsClaim  string // may be empty
	TrustNames   bool   // ignore the claim email_verified

	Client *http.Client // from NewClient
	Now    func() time.Time
}

// CodeFlow logs people in with the authorization code flow, with PKCE and a nonce. It holds no state of a
// login, so one process can finish what another has begun. It is safe for concurrent use.
type CodeFlow struct {
	cfg           CodeFlowConfig
	discoveryLock chan struct{}
	discovered    *discoveryResult // guarded by discoveryLock
	exchangeSlots chan struct{}
}

type discoveryResult struct {
	provider *Provider
	err      error
	at       time.Time
}

// Attempt is the state of one login. The caller must bind it to the user's browser, protect it from
// changes, and accept it only once.
type Attempt struct {
	State       string `json:"state"`
	Nonce       string `json:"nonce"`
	Verifier    string `json:"verifier"`
	RedirectURL string `json:"redirect"`
}

// Person is a user whom the provider has authenticated.
type Person struct {
	Subject string
	Name    string // the value of NameClaim
	Groups  []string
}

// NewCodeFlow does not contact the provider.
func NewCodeFlow(cfg CodeFlowConfig) *CodeFlow {
	return &CodeFlow{cfg: cfg, discoveryLock: make(chan struct{}, 1), exchangeSlots: make(chan struct{}, maxConcurrentExchanges)}
}

// Begin returns a new attempt, and the URL at the provider to which the browser must go.
func (f *CodeFlow) Begin(ctx context.Context, redirectURL string) (Attempt, string, error) {
	provider, err := f.discover(ctx)
	if err != nil {
		return Attempt{}, "", err
	}
	a := Attempt{State: rand.Text(), Nonce: rand.Text(), Verifier: oauth2.GenerateVerifier(), RedirectURL: redirectURL}
	return a, f.oauthConfig(provider, a).AuthCodeURL(a.State, oidc.Nonce(a.Nonce), oauth2.S256ChallengeOption(a.Verifier)), nil
}

// Finish returns who has logged in. response is the query with which the provider has sent the browser back.
func (f *CodeFlow) Finish(ctx context.Context, a Attempt, response url.Values) (Person, error) {
	if err := f.checkCallbackParams(a, response); err != nil {
		return Person{}, err
	}
	ctx, cancel := context.WithTimeout(oidc.ClientContext(ctx, f.cfg.Client), 2*requestTimeout)
	defer cancel()
	select {
	case f.exchangeSlots <- struct{}{}:
		defer func() { <-f.exchangeSlots }()
	case <-ctx.Done():
		return Person{}, wrapProviderFailure(errors.New("too many logins are waiting for it"))
	}
	provider, err := f.discover(ctx)
	if err != nil {
		return Person{}, err
	}
	tokens, err := f.oauthConfig(provider, a).Exchange(ctx, response.Get("code"), oauth2.VerifierOption(a.Verifier))
	if err != nil {
		return Person{}, explainExchangeError(err)
	}
	idToken, err := f.verifyIDToken(ctx, provider, tokens, a.Nonce)
	if err != nil {
		return Person{}, err
	}
	return f.readPerson(ctx, provider, idToken, tokens)
}

func (f *CodeFlow) checkCallbackParams(a Attempt, response url.Values) error {
	switch {
	case a.State == "" || response.Get("state") != a.State:
		return errors.New("the response belongs to another login")
	case response.Has("iss") && response.Get("iss") != f.cfg.Issuer: // RFC 9207
		return errors.New("the response comes from another issuer")
	case response.Has("error"):
		return fmt.Errorf("the identity provider answered %.200q", strings.TrimSpace(response.Get("error")+" "+response.Get("error_description")))
	case response.Get("code") == "":
		return errors.New("the identity provider has sent no code")
	}
	return nil
}

func wrapProviderFailure(err error) error {
	return fmt.Errorf("%w: %w", ErrProviderFailed, shortError{err})
}

// explainExchangeError converts a failed code exchange to an error that is safe to show. It quotes only the
// error code from the token endpoint's response, because the rest may repeat the request, including the
// client secret.
func explainExchangeError(err error) error {
	refusal, ok := errors.AsType[*oauth2.RetrieveError](err)
	switch {
	case !ok:
		return wrapProviderFailure(err)
	case refusal.ErrorCode == "invalid_grant":
		return errors.New("the identity provider has refused the code; it may have expired")
	case refusal.ErrorCode == "invalid_client", refusal.ErrorCode == "unauthorized_client":
		return wrapProviderFailure(errors.New("it does not accept this registry's client ID and secret"))
	}
	return wrapProviderFailure(fmt.Errorf("its token endpoint answered %d %.40q", refusal.Response.StatusCode, refusal.ErrorCode))
}

// discover returns the provider's endpoints. Concurrent callers share one request, and its result.
func (f *CodeFlow) discover(ctx context.Context) (*Provider, error) {
	select {
	case f.discoveryLock <- struct{}{}:
		defer func() { <-f.discoveryLock }()
	case <-ctx.Done():
		return nil, wrapProviderFailure(ctx.Err())
	}
	if last := f.discovered; last != nil {
		if age := f.cfg.Now().Sub(last.at).Abs(); age < failedDiscoveryTTL || (last.err == nil && age < discoveryTTL) {
			return last.provider, last.err
		}
	}
	provider, err := Discover(ctx, f.cfg.Client, f.cfg.Issuer)
	if err == nil && cmp.Or(CheckURL(provider.AuthURL), CheckURL(provider.TokenURL)) != nil {
		err = errors.New("its configuration lacks an authorization_endpoint or a token_endpoint with https://")
	}
	if err != nil {
		err = wrapProviderFailure(err)
	}
	if ctx.Err() == nil { // a caller that gave up says nothing about the provider
		f.discovered = &discoveryResult{provider, err, f.cfg.Now()}
	}
	return provider, err
}

func (f *CodeFlow) oauthConfig(provider *Provider, a Attempt) *oauth2.Config {
	scopes := f.cfg.Scopes
	if scopes == nil {
		scopes = []string{"email", "profile"}
		if f.cfg.GroupsClaim != "" && slices.Contains(provider.Scopes, "groups") { // other providers refuse a scope that they do not know
			scopes = append(scopes, "groups")
		}
	}
	if !slices.Contains(scopes, oidc.ScopeOpenID) {
		scopes = append([]string{oidc.ScopeOpenID}, scopes...)
	}
	endpoint := oauth2.Endpoint{AuthURL: provider.AuthURL, TokenURL: provider.TokenURL}
	if f.cfg.ClientSecret == "" {
		endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	return &oauth2.Config{ClientID: f.cfg.ClientID, ClientSecret: f.cfg.ClientSecret, Endpoint: endpoint, RedirectURL: a.RedirectURL, Scopes: scopes}
}

// verifyIDToken verifies the ID token in tokens, including its nonce. It fetches the provider's keys on every
// login, so that a new or withdrawn key takes effect at once. Logins are rare and need the provider anyway.
func (f *CodeFlow) verifyIDToken(ctx context.Context, provider *Provider, tokens *oauth2.Token, nonce string) (*Token, error) {
	text, _ := tokens.Extra("id_token").(string)
	if text == "" {
		return nil, wrapProviderFailure(errors.New("it has sent no ID token"))
	}
	keys, err := FetchKeys(ctx, f.cfg.Client, provider.KeysURL)
	if err != nil {
		return nil, wrapProviderFailure(err)
	}
	t, err := keys.Verify(ctx, text, f.cfg.Issuer, f.cfg.ClientID, f.cfg.Now())
	if err != nil {
		return nil, err
	}
	switch party := t.Claim("azp"); {
	case nonce == "" || t.Nonce != nonce:
		return nil, errors.New("the token has the nonce of another login")
	case len(party) > 0 && party[0] != f.cfg.ClientID:
		return nil, fmt.Errorf("%w: it was issued to %.200q", ErrAudience, party[0])
	case t.Subject == "":
		return nil, errors.New("the token has no subject")
	}
	return t, nil
}

// readPerson takes each claim from the ID token, or else from the userinfo endpoint. Providers differ in
// which of the two has it.
func (f *CodeFlow) readPerson(ctx context.Context, provider *Provider, idToken *Token, tokens *oauth2.Token) (Person, error) {
	if elsewhere, _ := idToken.claims["_claim_names"].(map[string]any); elsewhere[f.cfg.GroupsClaim] != nil {
		return Person{}, errors.New("you are in too many groups for the identity provider to list them; it must send only those of this application")
	}
	nameSource, groupsSource := idToken, idToken
	lacksName := !idToken.hasClaim(f.cfg.NameClaim) || (f.cfg.NameClaim == "email" && !f.cfg.TrustNames && !idToken.hasClaim("email_verified"))
	lacksGroups := f.cfg.GroupsClaim != "" && !idToken.hasClaim(f.cfg.GroupsClaim)
	if (lacksName || lacksGroups) && provider.UserInfoURL != "" {
		info, err := fetchUserInfo(ctx, provider, tokens, idToken.Subject)
		if err != nil { // without its groups, an account could slip past a rule that denies
			return Person{}, err
		}
		if lacksName && info.hasClaim(f.cfg.NameClaim) {
			nameSource = info
		}
		if lacksGroups {
			groupsSource = info
		}
	}
	person := Person{Subject: idToken.Subject}
	if f.cfg.GroupsClaim != "" {
		person.Groups = groupsSource.Claim(f.cfg.GroupsClaim)
	}
	var err error
	person.Name, err = f.readName(nameSource)
	return person, err
}

func (t *Token) hasClaim(name string) bool { return findClaim(t.claims, name) != nil }

// fetchUserInfo reads the provider's userinfo endpoint, and returns a Token in which only the claims are set.
// ctx must carry the HTTP client.
func fetchUserInfo(ctx context.Context, provider *Provider, tokens *oauth2.Token, subject string) (*Token, error) {
	endpoints := oidc.ProviderConfig{IssuerURL: provider.Issuer, UserInfoURL: provider.UserInfoURL, JWKSURL: provider.KeysURL}
	info, err := endpoints.NewProvider(ctx).UserInfo(ctx, oauth2.StaticTokenSource(tokens))
	if err != nil { // the response may repeat the access token
		return nil, wrapProviderFailure(fmt.Errorf("read the userinfo endpoint: %s", strings.ReplaceAll(err.Error(), tokens.AccessToken, "***")))
	}
	if info.Subject != subject {
		return nil, errors.New("the identity provider's userinfo is about another subject")
	}
	var raw json.RawMessage
	t := new(Token)
	if err = info.Claims(&raw); err == nil {
		decoder := json.NewDecoder(bytes.NewReader(raw))
		decoder.UseNumber() // a float would round long IDs
		err = decoder.Decode(&t.claims)
	}
	return t, err
}

// readName returns the user's name. Without TrustNames, the claim "email" must be verified, because the user
// may have typed anybody's address. An address in another claim is refused only if email_verified is present
// and not true, because some providers never send it.
func (f *CodeFlow) readName(source *Token) (string, error) {
	claim := f.cfg.NameClaim
	values := source.Claim(claim)
	verified := source.Claim("email_verified")
	if len(values) != 1 || values[0] == "" {
		return "", fmt.Errorf("the identity provider has sent no single value for the claim %q; check name and scopes in the section login", claim)
	}
	isVerified := len(verified) == 1 && strings.EqualFold(verified[0], "true")
	if !isVerified && !f.cfg.TrustNames && (claim == "email" || (len(verified) > 0 && strings.Contains(values[0], "@"))) {
		return "", fmt.Errorf("the identity provider has not verified the address %.80q; verify it there, or ask an administrator about trustNames in the section login", values[0])
	}
	return values[0], nil
}
