package idp

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

const testConfiguration = `{
	"issuer": "` + testIssuer + `",
	"jwks_uri": "` + testIssuer + `/keys",
	"authorization_endpoint": "` + testIssuer + `/auth",
	"token_endpoint": "` + testIssuer + `/token",
	"userinfo_endpoint": "` + testIssuer + `/userinfo",
	"scopes_supported": ["groups"]
}`

// countedDocument is a fixedDocument that counts its requests, and fails those that are canceled.
type countedDocument struct {
	text     fixedDocument
	requests int
}

func (d *countedDocument) RoundTrip(r *http.Request) (*http.Response, error) {
	d.requests++
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return d.text.RoundTrip(r)
}

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func newFlowOver(transport http.RoundTripper) *CodeFlow {
	return NewCodeFlow(CodeFlowConfig{Issuer: testIssuer, Client: &http.Client{Transport: transport}, Now: time.Now})
}

func TestDiscoveryReturnsEachEndpoint(t *testing.T) {
	want := &Provider{
		Issuer:      testIssuer,
		KeysURL:     testIssuer + "/keys",
		AuthURL:     testIssuer + "/auth",
		TokenURL:    testIssuer + "/token",
		UserInfoURL: testIssuer + "/userinfo",
		Scopes:      []string{"groups"},
	}

	got, err := Discover(t.Context(), &http.Client{Transport: fixedDocument(testConfiguration)}, testIssuer)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("discovery: got %+v and %v, want %+v", got, err, want)
	}
}

func TestDiscoveryNeedsItsIssuerAndKeys(t *testing.T) {
	const issuer = "http://localhost"
	for text, isValid := range map[fixedDocument]bool{
		`{"issuer":"http://localhost","jwks_uri":"http://localhost/keys"}`:                      true,
		`{"issuer":"http://localhost/2","jwks_uri":"http://localhost/keys"}`:                    false,
		`{"issuer":"http://localhost","jwks_uri":"http://localhost/keys","scopes_supported":1}`: false,
		`{"issuer":"http://localhost"}`:                                                         false,
	} {
		if _, err := Discover(t.Context(), &http.Client{Transport: text}, issuer); (err == nil) != isValid {
			t.Errorf("discovering %s from %s: got %v, want it valid: %t", issuer, text, err, isValid)
		}
	}
}

func TestDiscoveryIsCachedForALimitedTime(t *testing.T) {
	for _, row := range []struct {
		text         fixedDocument
		age          time.Duration
		wantErr      error
		wantRequests int
	}{
		{testConfiguration, discoveryTTL - 1, nil, 1},
		{testConfiguration, discoveryTTL, nil, 2},
		{testConfiguration, -discoveryTTL, nil, 2},
		{"<html>", failedDiscoveryTTL - 1, ErrProviderFailed, 1},
		{"<html>", failedDiscoveryTTL, ErrProviderFailed, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			document := &countedDocument{text: row.text}
			f := newFlowOver(document)
			_, _ = f.discover(t.Context())

			f.cfg.Now = func() time.Time { return time.Now().Add(row.age) }
			_, err := f.discover(t.Context())
			if !errors.Is(err, row.wantErr) || document.requests != row.wantRequests {
				t.Errorf("a second discovery after %v: got %v and %d requests, want %v and %d", row.age, err, document.requests, row.wantErr, row.wantRequests)
			}
		})
	}
}

func TestCanceledDiscoveryFailsOnlyItsCaller(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	document := &countedDocument{text: testConfiguration}
	f := newFlowOver(transportFunc(func(r *http.Request) (*http.Response, error) {
		cancel()
		return document.RoundTrip(r)
	}))

	if _, err := f.discover(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("a discovery that is canceled during its request: got %v, want %v", err, context.Canceled)
	}
	if _, err := f.discover(t.Context()); err != nil {
		t.Errorf("the next discovery: got %v, want success", err)
	}

	f.discoveryLock <- struct{}{}
	if _, err := f.discover(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("a discovery that is canceled while it waits for another: got %v, want %v", err, context.Canceled)
	}
}

func TestUserInfoIsReadOnlyIfNeeded(t *testing.T) {
	const unreadable = "<html>"
	withGroups := CodeFlowConfig{NameClaim: "name", GroupsClaim: "groups"}
	for name, row := range map[string]struct {
		cfg        CodeFlowConfig
		claims     fields
		userInfo   fixedDocument // empty if the provider has no such endpoint
		wantName   string        // empty if the login is refused
		wantGroups string
	}{
		"both claims": {
			cfg: withGroups, claims: fields{"name": "ann", "groups": "dev"}, userInfo: unreadable, wantName: "ann", wantGroups: "dev",
		},
		"no groups and no endpoint": {
			cfg: withGroups, claims: fields{"name": "ann"}, wantName: "ann",
		},
		"a long number as a group": {
			cfg: withGroups, claims: fields{"name": "ann"}, userInfo: `{"sub":"s1","groups":[9007199254740993]}`,
			wantName: "ann", wantGroups: "9007199254740993",
		},
		"groups that are listed elsewhere": {
			cfg: withGroups, claims: fields{"name": "ann", "_claim_names": map[string]any{"groups": "src1"}},
		},
		"another claim that is listed elsewhere": {
			cfg: withGroups, claims: fields{"name": "ann", "_claim_names": map[string]any{"groups2": "src1"}}, wantName: "ann",
		},
		"no claim for groups": {
			cfg: CodeFlowConfig{NameClaim: "name"}, claims: fields{"name": "ann"}, userInfo: unreadable, wantName: "ann",
		},
		"a claim without a name": {
			cfg: CodeFlowConfig{NameClaim: "name"}, claims: fields{"name": "ann", "": "dev"}, wantName: "ann",
		},
		"a verified address": {
			cfg: CodeFlowConfig{NameClaim: "email"}, claims: fields{"email": "a@x", "email_verified": true}, userInfo: unreadable, wantName: "a@x",
		},
		"a trusted address": {
			cfg: CodeFlowConfig{NameClaim: "email", TrustNames: true}, claims: fields{"email": "a@x"}, userInfo: unreadable, wantName: "a@x",
		},
		"another verified address in the userinfo": {
			cfg: CodeFlowConfig{NameClaim: "email"}, claims: fields{"email": "a@x"},
			userInfo: `{"sub":"s1","email":"b@x","email_verified":true}`, wantName: "b@x",
		},
		"a verdict without an address in the userinfo": {
			cfg: CodeFlowConfig{NameClaim: "email"}, claims: fields{"email": "a@x"}, userInfo: `{"sub":"s1","email_verified":true}`,
		},
	} {
		ctx := oidc.ClientContext(t.Context(), &http.Client{Transport: row.userInfo})
		provider := new(Provider)
		if row.userInfo != "" {
			provider.UserInfoURL = testIssuer + "/userinfo"
		}

		got, err := NewCodeFlow(row.cfg).readPerson(ctx, provider, &Token{Subject: "s1", claims: row.claims}, &oauth2.Token{AccessToken: "access"})
		if got.Name != row.wantName || strings.Join(got.Groups, ",") != row.wantGroups || (err != nil) != (row.wantName == "") {
			t.Errorf("a login with %s: got %+v and %v, want the name %q and the groups %q", name, got, err, row.wantName, row.wantGroups)
		}
		if err == nil && got.Subject != "s1" {
			t.Errorf("a login with %s: got the subject %q, want s1", name, got.Subject)
		}
	}
}

func TestSignedUserInfoNeedsAKeyOfTheProvider(t *testing.T) {
	own := newTestKey(1)
	keys := fmt.Sprintf(`{"keys":[{"kid":"1","kty":"OKP","crv":"Ed25519","x":%q}]}`, base64.RawURLEncoding.EncodeToString(own.Public().(ed25519.PublicKey)))
	provider := &Provider{KeysURL: testIssuer + "/keys", UserInfoURL: testIssuer + "/userinfo"}

	for name, row := range map[string]struct {
		userInfo string
		isValid  bool
	}{
		"the provider's key": {own.sign(t, nil, fields{"sub": "s1"}), true},
		"another key":        {newTestKey(2).sign(t, nil, fields{"sub": "s1"}), false},
	} {
		transport := transportFunc(func(r *http.Request) (*http.Response, error) {
			if r.URL.String() != provider.UserInfoURL {
				return fixedKeys(keys).RoundTrip(r)
			}
			header := http.Header{"Content-Type": {"application/jwt"}}
			return &http.Response{StatusCode: http.StatusOK, Header: header, Body: io.NopCloser(strings.NewReader(row.userInfo))}, nil
		})
		ctx := oidc.ClientContext(t.Context(), &http.Client{Transport: transport})

		if _, err := fetchUserInfo(ctx, provider, &oauth2.Token{AccessToken: "access"}, "s1"); (err == nil) != row.isValid {
			t.Errorf("userinfo that is signed with %s: got %v, want it valid: %t", name, err, row.isValid)
		}
	}
}
