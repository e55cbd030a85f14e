package idp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"unicode"

	"github.com/coreos/go-oidc/v3/oidc"
)

// Provider is the result of OpenID Connect discovery.
type Provider struct {
	Issuer   string
	KeysURL  string
	AuthURL  string // empty for a provider without logins of people, such as a CI system
	TokenURL string // likewise

	UserInfoURL string   // may be empty
	Scopes      []string // those that the provider lists; it may have more
}

// Discover reads the configuration that issuer publishes. client must come from NewClient.
func Discover(ctx context.Context, client *http.Client, issuer string) (*Provider, error) {
	found, err := oidc.NewProvider(oidc.ClientContext(ctx, client), issuer)
	if mismatch, ok := errors.AsType[*oidc.IssuerMismatchError](err); ok {
		return nil, fmt.Errorf("the provider calls itself %.200q, and the issuer must be exactly that", mismatch.Discovered)
	} else if err != nil {
		return nil, fmt.Errorf("read the provider's configuration: %w", shortError{err})
	}
	var published struct {
		KeysURL string   `json:"jwks_uri"`
		Scopes  []string `json:"scopes_supported"`
	}
	if err := found.Claims(&published); err != nil || published.KeysURL == "" {
		return nil, errors.New("the provider's configuration has no jwks_uri")
	}
	if strings.HasPrefix(issuer, "https:") && !strings.HasPrefix(published.KeysURL, "https:") {
		return nil, errors.New("the provider's jwks_uri does not start with https://")
	}
	endpoint := found.Endpoint()
	return &Provider{
		Issuer: issuer, KeysURL: published.KeysURL, AuthURL: endpoint.AuthURL, TokenURL: endpoint.TokenURL,
		UserInfoURL: found.UserInfoEndpoint(), Scopes: published.Scopes,
	}, nil
}

// FetchKeys reads the key set at keysURL. client must come from NewClient. A response without a
// usable key is an error, so a provider's fault never replaces good keys.
func FetchKeys(ctx context.Context, client *http.Client, keysURL string) (KeySet, error) {
	body, err := fetchBody(ctx, client, keysURL)
	if err != nil {
		return KeySet{}, fmt.Errorf("read the provider's keys: %w", shortError{err})
	}
	keys, err := ParseKeys(body)
	if err != nil {
		return KeySet{}, fmt.Errorf("the response from %.200q %w", keysURL, err)
	}
	return keys, nil
}

func fetchBody(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Cache-Control", "no-cache") // a cached response may lack the newest key
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answered %d %s", url, resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return io.ReadAll(resp.Body)
}

// shortError cuts a message to one short line. The libraries quote whole responses in theirs.
type shortError struct{ err error }

func (e shortError) Error() string {
	words := strings.FieldsFunc(strings.ToValidUTF8(fmt.Sprintf("%.300s", e.err), "?"), func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	return strings.Join(words, " ")
}

func (e shortError) Unwrap() error { return e.err }
