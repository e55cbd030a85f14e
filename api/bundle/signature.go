package bundle

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
)

const (
	keyPrefix = "ed25519:"
	// signaturePrefix precedes the header in the signed message, so that no signature that the key
	// made for another purpose is valid for a bundle.
	signaturePrefix   = "flotilla bundle\x00"
	maxSignatureBytes = 4 << 10
)

// PublicKey verifies bundles.
type PublicKey [ed25519.PublicKeySize]byte

// PublicKeyOf returns the public half of a signing key.
func PublicKeyOf(key ed25519.PrivateKey) PublicKey {
	return PublicKey(key.Public().(ed25519.PublicKey))
}

// String returns the form that people copy, and that ParsePublicKey reads.
func (k PublicKey) String() string { return keyPrefix + base64.RawURLEncoding.EncodeToString(k[:]) }

// ID returns a short name for the key. Messages show it in place of the key, so that nobody copies
// a key to trust from the bundle that it has signed.
func (k PublicKey) ID() string {
	sum := sha256.Sum256(k[:])
	return hex.EncodeToString(sum[:8])
}

// ParsePublicKey reverses PublicKey.String.
func ParsePublicKey(text string) (k PublicKey, _ error) {
	raw, _ := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(text, keyPrefix))
	copy(k[:], raw)
	if k.String() != text {
		return PublicKey{}, fmt.Errorf("invalid public key: use the line that begins with %q, which flotilla bundle key prints at the centre", keyPrefix)
	}
	return k, nil
}

// ParsePrivateKey reads an Ed25519 key in PKCS #8 and PEM, as "openssl genpkey -algorithm ed25519"
// writes it.
func ParsePrivateKey(text []byte) (ed25519.PrivateKey, error) {
	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if key, ok := parsed.(ed25519.PrivateKey); ok {
			return key, nil
		}
	}
	return nil, errors.New("not an unencrypted Ed25519 private key in PEM; make one with: openssl genpkey -algorithm ed25519")
}

// Sign signs the bundle, and replaces an earlier signature.
func (b *Bundle) Sign(key ed25519.PrivateKey) {
	b.Key = PublicKeyOf(key)
	b.signature = formatSignature(b.Key, ed25519.Sign(key, signedMessage(b.headerBytes)))
}

func signedMessage(header []byte) []byte { return slices.Concat([]byte(signaturePrefix), header) }

func formatSignature(key PublicKey, signature []byte) []byte {
	return fmt.Appendf(nil, "%s %s\n", key, base64.RawURLEncoding.EncodeToString(signature))
}

// verifySignature returns the key that has signed header. That proves only that the header is intact;
// the caller decides whether it trusts the key.
func verifySignature(file, header []byte) (PublicKey, error) {
	keyText, encoded, _ := strings.Cut(strings.TrimSuffix(string(file), "\n"), " ")
	key, err := ParsePublicKey(keyText)
	signature, _ := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || !slices.Equal(formatSignature(key, signature), file) {
		return PublicKey{}, damagedError("%s is not an Ed25519 signature", signatureFile)
	}
	if !ed25519.Verify(key[:], signedMessage(header), signature) {
		return PublicKey{}, damagedError("%s does not match its signature", HeaderFile)
	}
	return key, nil
}
