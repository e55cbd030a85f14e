package idp

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"
)

// These constants bound the work that one token from a stranger can cause, and the stored size of a set.
const (
	maxKeys        = 64
	maxKeySetSize  = 48 << 10 // bytes, as KeySet.String encodes it
	maxKeyIDLength = 256
	minRSABits     = 2048
	maxRSABits     = 8192
)

var errPrivateKey = errors.New("holds a private or shared key; give only public keys")

// Key is a public key that verifies signatures.
type Key struct {
	ID         string // empty for a key from PEM, which is tried for every token
	Public     crypto.PublicKey
	Thumbprint string // RFC 7638, with SHA-256, in base64url
}

// KeySet is an immutable set of public keys. The zero value is empty, and verifies nothing.
type KeySet struct {
	keys    []Key
	encoded string
}

// ParseKeys reads a JSON Web Key Set, a single JSON Web Key, or public keys and certificates in PEM. It
// skips keys that are of unknown types, too weak, or for encryption (RFC 7517, section 5), and fails
// if none remains. Errors are worded to follow the name of the source, and never quote it.
func ParseKeys(text []byte) (KeySet, error) {
	parse := parsePEMKeys
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) {
		parse = parseJSONKeys
	}
	found, err := parse(text)
	if err != nil {
		return KeySet{}, err
	}
	var keys []Key
	for _, jwk := range found {
		if !isUsableSigningKey(jwk) {
			continue
		}
		if sum, err := jwk.Thumbprint(crypto.SHA256); err == nil {
			keys = append(keys, Key{ID: jwk.KeyID, Public: jwk.Key, Thumbprint: base64.RawURLEncoding.EncodeToString(sum)})
		}
	}
	return newKeySet(keys)
}

// newKeySet sorts the keys, so that the encoding does not depend on the order in which a provider lists them.
func newKeySet(keys []Key) (KeySet, error) {
	compare := func(a, b Key) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Thumbprint, b.Thumbprint)) }
	slices.SortFunc(keys, compare)
	keys = slices.CompactFunc(keys, func(a, b Key) bool { return compare(a, b) == 0 })
	if len(keys) == 0 {
		return KeySet{}, fmt.Errorf("holds no public key for signatures in JWKS or PEM: RSA of %d to %d bits, ECDSA or Ed25519", minRSABits, maxRSABits)
	}
	var set jose.JSONWebKeySet
	for _, k := range keys {
		set.Keys = append(set.Keys, jose.JSONWebKey{KeyID: k.ID, Key: k.Public})
	}
	encoded, err := json.Marshal(set)
	if err != nil {
		return KeySet{}, fmt.Errorf("holds a key that cannot be encoded: %w", err)
	}
	if len(keys) > maxKeys || len(encoded) > maxKeySetSize {
		return KeySet{}, fmt.Errorf("holds more than %d keys, or more than %d KiB of them", maxKeys, maxKeySetSize>>10)
	}
	return KeySet{keys, string(encoded)}, nil
}

func parseJSONKeys(text []byte) (keys []jose.JSONWebKey, err error) {
	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if json.Unmarshal(text, &set) != nil {
		return nil, errors.New("is not a JSON Web Key Set")
	}
	if set.Keys == nil {
		set.Keys = []json.RawMessage{text}
	}
	for _, raw := range set.Keys {
		var jwk jose.JSONWebKey
		if jwk.UnmarshalJSON(raw) != nil {
			continue
		}
		if !jwk.IsPublic() {
			return nil, errPrivateKey
		}
		keys = append(keys, jwk)
	}
	return keys, nil
}

func parsePEMKeys(text []byte) (keys []jose.JSONWebKey, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		var public crypto.PublicKey
		switch {
		case strings.HasSuffix(block.Type, "PRIVATE KEY"):
			return nil, errPrivateKey
		case block.Type == "PUBLIC KEY":
			public, err = x509.ParsePKIXPublicKey(block.Bytes)
		case block.Type == "RSA PUBLIC KEY":
			public, err = x509.ParsePKCS1PublicKey(block.Bytes)
		case block.Type == "CERTIFICATE":
			var cert *x509.Certificate
			if cert, err = x509.ParseCertificate(block.Bytes); err == nil {
				public = cert.PublicKey
			}
		}
		if err != nil {
			return nil, fmt.Errorf("holds a damaged block of the type %s", block.Type)
		}
		keys = append(keys, jose.JSONWebKey{Key: public})
	}
	return keys, nil
}

func isUsableSigningKey(jwk jose.JSONWebKey) bool {
	if (jwk.Use != "" && jwk.Use != "sig") || len(jwk.KeyID) > maxKeyIDLength {
		return false
	}
	switch key := jwk.Key.(type) {
	case *rsa.PublicKey:
		return key.N.BitLen() >= minRSABits && key.N.BitLen() <= maxRSABits
	case *ecdsa.PublicKey:
		return key.Curve != elliptic.P224()
	case ed25519.PublicKey:
		return true
	}
	return false
}

// Keys returns the keys, sorted by ID. Callers must not modify the result.
func (s KeySet) Keys() []Key { return s.keys }

// String returns the set as a JSON Web Key Set, or "" if it is empty. Equal sets give equal text.
func (s KeySet) String() string { return s.encoded }

// ShortThumbprint returns the first 72 bits of the thumbprint. They tell the keys of one issuer apart, but
// prove nothing about a key that a client presents.
func (k Key) ShortThumbprint() string { return k.Thumbprint[:min(12, len(k.Thumbprint))] }

// HasShortThumbprint reports whether the set has the key with this Key.ShortThumbprint.
func (s KeySet) HasShortThumbprint(short string) bool {
	return slices.ContainsFunc(s.keys, func(k Key) bool { return k.ShortThumbprint() == short })
}
