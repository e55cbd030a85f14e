package idp

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// registryLeeway is how far the clock of a token server may be off in either direction. CNCF
// distribution allows the same.
const registryLeeway = time.Minute

// maxChainLength limits the certificates in a token, each of which costs a signature check.
const maxChainLength = 5

// RegistryVerifier verifies the tokens of a registry's token server; see the distribution project's
// "Docker Registry v2 Bearer token specification". It is immutable.
type RegistryVerifier struct {
	issuer, service string
	algorithms      []string // empty allows all of signatureAlgorithms
	roots           RootCerts
	keysByID        map[string][]Key // a key has several IDs, and a JWKS may give one ID to several keys
}

// IsSignatureAlgorithm reports whether name is the "alg" of a signature that this package can accept.
func IsSignatureAlgorithm(name string) bool {
	return slices.Contains(signatureAlgorithms, jose.SignatureAlgorithm(name))
}

// NewRegistryVerifier returns a verifier for the tokens that issuer makes for service. It trusts the
// keys of roots and of jwks, and certificates that chain up to roots.
func NewRegistryVerifier(issuer, service string, roots RootCerts, jwks KeySet, algorithms []string) *RegistryVerifier {
	v := &RegistryVerifier{issuer: issuer, service: service, algorithms: algorithms, roots: roots, keysByID: map[string][]Key{}}
	for _, k := range slices.Concat(roots.keys.keys, jwks.keys) {
		for _, id := range listKeyIDs(k) {
			v.keysByID[id] = append(v.keysByID[id], k)
		}
	}
	return v
}

// RegistryAccess is one entry of the claim "access". Its "class", such as "plugin", narrows nothing.
type RegistryAccess struct {
	Type    string   `json:"type"`
	Name    string   `json:"name"`
	Actions []string `json:"actions"`
}

// RegistryToken is the content of a verified token.
type RegistryToken struct {
	Subject string // may be empty, also for a client that has logged in
	Access  []RegistryAccess
	// Anchor is the Key.Thumbprint of the trusted key that signed the token, or the root of its chain.
	Anchor string

	notBefore, expiry time.Time
	chainExpiry       time.Time // of the certificate that expires first; zero without a chain
}

// Verify returns the content of a token that is valid now. The message of an error quotes only the token.
func (v *RegistryVerifier) Verify(text string, now time.Time) (*RegistryToken, error) {
	signed, err := parseSigned(text)
	if err != nil {
		return nil, err
	}
	header := signed.Signatures[0].Header
	if len(v.algorithms) > 0 && !slices.Contains(v.algorithms, header.Algorithm) {
		return nil, fmt.Errorf("%w in a way that signingAlgorithms allows: it has %s", ErrAlgorithm, header.Algorithm)
	}
	t := new(RegistryToken)
	payload, err := v.verifySignature(t, text, signed, now)
	if err != nil {
		return nil, err
	}
	var claims struct {
		jwt.Claims
		Access []RegistryAccess `json:"access"`
	}
	switch {
	case json.Unmarshal(payload, &claims) != nil:
		return nil, fmt.Errorf("%w: a claim has the wrong type", ErrMalformed)
	case claims.Issuer != v.issuer:
		return nil, fmt.Errorf("%w: it is from %.200q", ErrIssuer, claims.Issuer)
	case !claims.Audience.Contains(v.service):
		return nil, fmt.Errorf("%w: it is for %.200q", ErrAudience, strings.Join(claims.Audience, ", "))
	case claims.Expiry == nil:
		return nil, fmt.Errorf("%w: it has no expiry", ErrMalformed)
	}
	t.Subject, t.Access, t.notBefore, t.expiry = claims.Subject, claims.Access, claims.NotBefore.Time(), claims.Expiry.Time()
	if err := t.CheckTime(now); err != nil {
		return nil, err
	}
	return t, nil
}

// verifySignature verifies the token's signature, returns its payload, and records the trust anchor in t. As
// in distribution, a certificate chain takes precedence over "jwk", and "jwk" over "kid". A key embedded
// without a chain is never trusted itself, and only selects among the trusted keys.
func (v *RegistryVerifier) verifySignature(t *RegistryToken, text string, signed *jose.JSONWebSignature, now time.Time) (payload []byte, err error) {
	chain, err := extractChain(text)
	if err != nil {
		return nil, err
	}
	if len(chain) > 0 {
		var signer Key
		if signer, t.Anchor, t.chainExpiry, err = v.roots.verifyChain(chain, now); err != nil {
			return nil, err
		}
		if payload, err = signed.Verify(signer.Public); err != nil {
			return nil, ErrBadSignature
		}
		return payload, nil
	}
	id := v.selectKeyID(signed.Signatures[0].Header)
	if len(v.keysByID[id]) == 0 {
		return nil, fmt.Errorf("%w: its key ID is %.100q", ErrUnknownKey, id)
	}
	for _, k := range v.keysByID[id] {
		if payload, err := signed.Verify(k.Public); err == nil {
			t.Anchor = k.Thumbprint
			return payload, nil
		}
	}
	return nil, ErrBadSignature
}

// selectKeyID returns the ID of the key that a token's header refers to. For an embedded "jwk" it tries the
// ID inside the JWK, as distribution 3 does, and then identifies the key by its value, as distribution 2
// does.
func (v *RegistryVerifier) selectKeyID(header jose.Header) string {
	switch jwk := header.JSONWebKey; {
	case jwk == nil:
		return header.KeyID
	case len(v.keysByID[jwk.KeyID]) > 0:
		return jwk.KeyID
	default:
		k, _ := newUsableKey(jwk.Key)
		return k.Thumbprint
	}
}

// extractChain returns the certificates in the token header's "x5c", or else in the "x5c" of its "jwk". It
// parses the header itself, because go-jose returns the header's chain only after verifying it, with no limit
// on key size.
func extractChain(text string) (chain [][]byte, err error) {
	encoded, _, _ := strings.Cut(text, ".")
	decoded, err := base64.RawURLEncoding.DecodeString(encoded)
	var header struct {
		Chain [][]byte `json:"x5c"`
		JWK   struct {
			Chain [][]byte `json:"x5c"`
		} `json:"jwk"`
	}
	if errors.Join(err, json.Unmarshal(decoded, &header)) != nil {
		return nil, ErrMalformed
	}
	chain = header.Chain
	if len(chain) == 0 {
		chain = header.JWK.Chain
	}
	if len(chain) > maxChainLength {
		return nil, fmt.Errorf("%w: it has more than %d certificates", ErrMalformed, maxChainLength)
	}
	return chain, nil
}

// CheckTime returns an error unless the token, and the chain that it carried, are valid now.
func (t *RegistryToken) CheckTime(now time.Time) error {
	switch {
	case now.Sub(t.expiry) > registryLeeway:
		return fmt.Errorf("%w: it was valid until %s", ErrExpired, t.expiry.UTC().Format(time.RFC3339))
	case !t.chainExpiry.IsZero() && now.After(t.chainExpiry):
		return fmt.Errorf("%w: its certificate was valid until %s", ErrExpired, t.chainExpiry.UTC().Format(time.RFC3339))
	case t.notBefore.Sub(now) > registryLeeway:
		return fmt.Errorf("%w: it starts at %s; check the clocks", ErrNotYetValid, t.notBefore.UTC().Format(time.RFC3339))
	}
	return nil
}

// TrustsAnchor reports whether v still has the key that is a token's RegistryToken.Anchor.
func (v *RegistryVerifier) TrustsAnchor(anchor string) bool {
	return slices.ContainsFunc(v.keysByID[anchor], func(k Key) bool { return k.Thumbprint == anchor })
}
