package signing

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"regexp"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const maxKeysPerSigner = 8

var (
	signerName      = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`)
	errBadSignature = errors.New("no key of the signer has made the signature")
)

// signer is an admin.Signer with its keys or its roots parsed. Keys is in plain PEM, and TrustedRoot has a line for each root.
type signer struct {
	admin.Signer
	keys         []crypto.PublicKey
	roots        []*trustedRoot
	fingerprints []string // the first half of the SHA-256 of each key's DER, or of each root
}

func compileSigner(spec admin.Signer, cache rootCache) (*signer, error) {
	if !signerName.MatchString(spec.Name) {
		return nil, oci.ErrUnsupported.Because("a signer needs a name of up to 63 lower-case letters, digits, dots, underscores and hyphens, not %.80q", spec.Name)
	}
	if isIdentity(spec) {
		return compileIdentity(spec, cache)
	}
	blocks, err := textfile.PublicKeys([]byte(spec.Keys))
	if err != nil {
		return nil, oci.ErrUnsupported.Because("the field keys %v", err)
	}
	if len(blocks) > maxKeysPerSigner {
		return nil, oci.ErrUnsupported.Because("a signer can have %d keys, not %d", maxKeysPerSigner, len(blocks))
	}
	s := &signer{Signer: admin.Signer{Name: spec.Name}}
	for i, block := range blocks {
		key, err := x509.ParsePKIXPublicKey(block.Bytes)
		if err != nil || !isSupportedKey(key) {
			return nil, oci.ErrUnsupported.Because("key %d must be ECDSA (P-256, P-384 or P-521), Ed25519, or RSA of 2048 to 8192 bits", i+1)
		}
		s.Keys += string(pem.EncodeToMemory(&pem.Block{Type: block.Type, Bytes: block.Bytes}))
		s.keys, s.fingerprints = append(s.keys, key), append(s.fingerprints, digest.FromBytes(block.Bytes).Encoded()[:32])
	}
	return s, nil
}

func isSupportedKey(key crypto.PublicKey) bool {
	switch key := key.(type) {
	case *ecdsa.PublicKey:
		return key.Params().BitSize >= 256
	case *rsa.PublicKey:
		return key.N.BitLen() >= 2048 && key.N.BitLen() <= 8192
	case ed25519.PublicKey:
		return true
	}
	return false
}

// Verify implements dsse.Verifier.
func (s *signer) Verify(ctx context.Context, message, signature []byte) error {
	if slices.ContainsFunc(s.keys, func(key crypto.PublicKey) bool { return ctx.Err() == nil && isSignedWith(key, message, signature) }) {
		return nil
	}
	return errBadSignature
}

// KeyID implements dsse.Verifier.
func (s *signer) KeyID() (string, error) { return s.Name, nil }

// Public implements dsse.Verifier.
func (s *signer) Public() crypto.PublicKey { return s.keys[0] }

// isSignedWith tries each scheme that is in use for the kind of key. No format names it, and it depends on cosign's
// version and on the service that holds the private key.
func isSignedWith(key crypto.PublicKey, message, signature []byte) bool {
	sum256 := sha256.Sum256(message)
	sum384 := sha512.Sum384(message)
	sum512 := sha512.Sum512(message)
	switch key := key.(type) {
	case *ecdsa.PublicKey:
		bits := key.Params().BitSize
		return ecdsa.VerifyASN1(key, sum256[:], signature) ||
			(bits == 384 && ecdsa.VerifyASN1(key, sum384[:], signature)) ||
			(bits == 521 && ecdsa.VerifyASN1(key, sum512[:], signature))
	case *rsa.PublicKey:
		for hash, sum := range map[crypto.Hash][]byte{crypto.SHA256: sum256[:], crypto.SHA384: sum384[:], crypto.SHA512: sum512[:]} {
			if rsa.VerifyPKCS1v15(key, hash, sum, signature) == nil || rsa.VerifyPSS(key, hash, sum, signature, nil) == nil {
				return true
			}
		}
	case ed25519.PublicKey:
		return ed25519.Verify(key, message, signature) || ed25519.VerifyWithOptions(key, sum512[:], signature, &ed25519.Options{Hash: crypto.SHA512}) == nil
	}
	return false
}
