package idp

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// clockLeeway is how far a provider's clock may be ahead. There is none after the expiry.
const clockLeeway = 5 * time.Minute

// These errors tell why a token is refused. Test for them with errors.Is.
var (
	ErrMalformed    = errors.New("the token is not a valid JSON Web Token")
	ErrAlgorithm    = errors.New("the token is not signed with RSA, ECDSA or Ed25519")
	ErrUnknownKey   = errors.New("the token is signed with an unknown key")
	ErrBadSignature = errors.New("the token's signature is wrong")
	ErrIssuer       = errors.New("the token has another issuer")
	ErrAudience     = errors.New("the token has another audience")
	ErrExpired      = errors.New("the token has expired")
	ErrNotYetValid  = errors.New("the token is not valid yet")
)

// signatureAlgorithms has neither "none" nor the HMACs, with which a public key could sign.
var signatureAlgorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// LooksLikeToken reports whether text has the form of a JSON Web Token. It is cheap, and verifies nothing.
func LooksLikeToken(text string) bool {
	return strings.HasPrefix(text, "ey") && strings.Count(text, ".") == 2
}

func parseSigned(text string) (*jose.JSONWebSignature, error) {
	signed, err := jose.ParseSignedCompact(text, signatureAlgorithms)
	if _, ok := errors.AsType[*jose.ErrUnexpectedSignatureAlgorithm](err); ok {
		return nil, ErrAlgorithm
	} else if err != nil {
		return nil, ErrMalformed
	}
	return signed, nil
}

// Screen refuses, without any key, a token that is malformed, unsigned or expired by its own account.
// It returns the issuer that the token claims, which is good only for choosing keys.
func Screen(text string, now time.Time) (unverifiedIssuer string, err error) {
	issuer, expiry, err := ReadUnverified(text)
	if err != nil {
		return "", err
	}
	return issuer, checkExpiry(expiry, now)
}

// ReadUnverified returns the issuer and the expiry that a token claims. The expiry is zero if it has none.
func ReadUnverified(text string) (issuer string, expiry time.Time, err error) {
	signed, err := parseSigned(text)
	if err != nil {
		return "", expiry, err
	}
	var claims jwt.Claims
	if json.Unmarshal(signed.UnsafePayloadWithoutVerification(), &claims) != nil {
		return "", expiry, ErrMalformed
	}
	return claims.Issuer, claims.Expiry.Time(), nil
}

func checkExpiry(expiry, now time.Time) error {
	switch {
	case expiry.IsZero():
		return fmt.Errorf("%w: it has no expiry", ErrMalformed)
	case !now.Before(expiry):
		return fmt.Errorf("%w: it was valid until %s", ErrExpired, expiry.UTC().Format(time.RFC3339))
	}
	return nil
}

// findSigner returns the payload of a token that one of the keys has signed. Keys that the token itself
// carries or points to are ignored.
func (s KeySet) findSigner(text string) (payload []byte, signer Key, err error) {
	signed, err := parseSigned(text)
	if err != nil {
		return nil, Key{}, err
	}
	id, refusal := signed.Signatures[0].Header.KeyID, ErrUnknownKey
	for _, k := range s.keys {
		if k.ID != id && k.ID != "" && id != "" {
			continue
		}
		if payload, err := signed.Verify(k.Public); err == nil {
			return payload, k, nil
		}
		if k.ID == id && id != "" {
			refusal = ErrBadSignature
		}
	}
	return nil, Key{}, refusal
}

// verifiedPayload hands go-oidc the result of findSigner. go-oidc would reduce the errors of a key set to text.
type verifiedPayload []byte

// VerifySignature implements oidc.KeySet.
func (p verifiedPayload) VerifySignature(context.Context, string) ([]byte, error) { return p, nil }

// Token is a token whose signature and issuer are verified. It is valid only if Check passes too.
type Token struct {
	Subject   string
	Audience  []string
	Nonce     string
	NotBefore time.Time // the later of nbf and iat; zero without them
	Expiry    time.Time // zero without exp
	Signer    Key

	claims map[string]any
}

// VerifyOrigin returns the content of a token that issuer has signed with one of the keys. It leaves
// audience and times to Token.Check, so that callers can tell a genuine token that does not fit from a forgery.
func (s KeySet) VerifyOrigin(ctx context.Context, text, issuer string) (*Token, error) {
	payload, signer, err := s.findSigner(text)
	if err != nil {
		return nil, err
	}
	cfg := oidc.Config{SkipClientIDCheck: true, SkipExpiryCheck: true}
	for _, algorithm := range signatureAlgorithms {
		cfg.SupportedSigningAlgs = append(cfg.SupportedSigningAlgs, string(algorithm))
	}
	var standard jwt.Claims
	t := &Token{Signer: signer}
	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.UseNumber() // a float would round long IDs
	if decoder.Decode(&t.claims) != nil || json.Unmarshal(payload, &standard) != nil {
		return nil, ErrMalformed
	}
	verified, err := oidc.NewVerifier(issuer, verifiedPayload(payload), &cfg).Verify(ctx, text)
	if err != nil && standard.Issuer != issuer {
		return nil, ErrIssuer
	} else if err != nil {
		return nil, ErrMalformed
	}
	t.Subject = verified.Subject
	t.Audience = verified.Audience
	t.Nonce = verified.Nonce
	t.Expiry = verified.Expiry
	t.NotBefore = standard.NotBefore.Time()
	if verified.IssuedAt.After(t.NotBefore) {
		t.NotBefore = verified.IssuedAt
	}
	return t, nil
}

// Verify is VerifyOrigin followed by Token.Check.
func (s KeySet) Verify(ctx context.Context, text, issuer, audience string, now time.Time) (*Token, error) {
	t, err := s.VerifyOrigin(ctx, text, issuer)
	if err == nil {
		err = t.Check(audience, now)
	}
	if err != nil {
		return nil, err
	}
	return t, nil
}

// Check returns an error unless the token is meant for audience, and is valid now. The message quotes
// only the token.
func (t *Token) Check(audience string, now time.Time) error {
	switch {
	case audience == "" || !slices.Contains(t.Audience, audience):
		return fmt.Errorf("%w: it is for %.200q", ErrAudience, strings.Join(t.Audience, ", "))
	case now.Add(clockLeeway).Before(t.NotBefore):
		return fmt.Errorf("%w: it starts at %s; check the clocks", ErrNotYetValid, t.NotBefore.UTC().Format(time.RFC3339))
	}
	return checkExpiry(t.Expiry, now)
}

// Claim returns the values of a claim as text: one for a string, number or boolean, and one for each
// such item of a list. If the token has no claim of that name, each "/" in it leads into an object, as
// in "kubernetes.io/namespace".
func (t *Token) Claim(name string) (values []string) {
	value := findClaim(t.claims, name)
	items, isList := value.([]any)
	if !isList {
		items = []any{value}
	}
	for _, item := range items {
		switch item := item.(type) {
		case string:
			values = append(values, item)
		case json.Number:
			values = append(values, item.String())
		case bool:
			values = append(values, strconv.FormatBool(item))
		}
	}
	return values
}

func findClaim(claims map[string]any, name string) any {
	if value, ok := claims[name]; ok {
		return value
	}
	for i := range len(name) {
		if name[i] != '/' {
			continue
		}
		if inner, ok := claims[name[:i]].(map[string]any); ok {
			return findClaim(inner, name[i+1:])
		}
	}
	return nil
}
