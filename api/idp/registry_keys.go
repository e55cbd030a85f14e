package idp

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// RootCerts are the certificates of a token server. Each is trusted in two ways: its key signs tokens,
// whatever its validity period, and it is the root of chains. The zero value trusts nothing.
type RootCerts struct {
	certs []*x509.Certificate
	keys  KeySet
}

// ParseRootCerts reads certificates in PEM. It skips those whose keys ParseKeys would skip. Errors are
// worded to follow the name of the source.
func ParseRootCerts(text []byte) (RootCerts, error) {
	keys, err := ParseKeys(text)
	if err != nil {
		return RootCerts{}, err
	}
	roots := RootCerts{keys: keys}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return RootCerts{}, errors.New("must hold only certificates")
		}
		if _, ok := newUsableKey(cert.PublicKey); ok {
			roots.certs = append(roots.certs, cert)
		}
	}
	return roots, nil
}

// Certificates returns the certificates in their original order. Callers must not modify the result.
func (r RootCerts) Certificates() []*x509.Certificate { return r.certs }

// FindAuthoritiesUnder returns the certificate authorities of r that pool has too or vouches for.
// Everyone who gets a certificate from such an authority can sign tokens.
func (r RootCerts) FindAuthoritiesUnder(pool *x509.CertPool, now time.Time) (found []*x509.Certificate) {
	opts := x509.VerifyOptions{Roots: pool, Intermediates: newPool(r.certs), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, cert := range r.certs {
		if _, err := cert.Verify(opts); err == nil && cert.IsCA {
			found = append(found, cert)
		}
	}
	return found
}

// verifyChain checks that chain leads from its first certificate to one of the roots in r. It returns the
// first certificate's key, the thumbprint of the root's key as anchor, and the earliest expiry along the
// path.
func (r RootCerts) verifyChain(chain [][]byte, now time.Time) (signer Key, anchor string, expiry time.Time, err error) {
	var certs []*x509.Certificate
	for _, der := range chain {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return Key{}, "", expiry, fmt.Errorf("%w: it has a damaged certificate", ErrMalformed)
		}
		if _, ok := newUsableKey(cert.PublicKey); !ok {
			return Key{}, "", expiry, fmt.Errorf("%w: a certificate of its chain has a key that is too weak or too large", ErrUnknownKey)
		}
		certs = append(certs, cert)
	}
	// Roots is never nil, which would stand for the authorities of the system.
	verified, err := certs[0].Verify(x509.VerifyOptions{
		Roots: newPool(r.certs), Intermediates: newPool(certs[1:]), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err != nil {
		return Key{}, "", expiry, fmt.Errorf("%w: its certificate chain is refused: %.200q", ErrUnknownKey, err.Error())
	}
	path := verified[0]
	signer, _ = newUsableKey(path[0].PublicKey)
	root, _ := newUsableKey(path[len(path)-1].PublicKey)
	first := slices.MinFunc(path, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return signer, root.Thumbprint, first.NotAfter, nil
}

func newPool(certs []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range certs {
		pool.AddCert(cert)
	}
	return pool
}

// newUsableKey wraps public in a Key with its thumbprint. ok is false if the key's type or size is not
// accepted for signatures.
func newUsableKey(public crypto.PublicKey) (k Key, ok bool) {
	jwk := jose.JSONWebKey{Key: public}
	if !isUsableSigningKey(jwk) {
		return Key{}, false
	}
	sum, err := jwk.Thumbprint(crypto.SHA256)
	return Key{Public: public, Thumbprint: base64.RawURLEncoding.EncodeToString(sum)}, err == nil
}

// listKeyIDs returns the IDs by which token servers name k, without duplicates.
func listKeyIDs(k Key) []string {
	ids := []string{k.ID, k.Thumbprint, computeLibtrustID(k.Public), computeUnpaddedThumbprint(k.Public)}
	slices.Sort(ids)
	return slices.DeleteFunc(slices.Compact(ids), func(id string) bool { return id == "" })
}

// computeLibtrustID returns the key ID of distribution 2, which GitLab and docker_auth send: 240 bits
// of the key's hash in base32, in groups of four characters.
func computeLibtrustID(public crypto.PublicKey) string {
	der, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(der)
	groups := slices.Collect(slices.Chunk(base32.StdEncoding.AppendEncode(nil, sum[:30]), 4))
	return string(bytes.Join(groups, []byte(":")))
}

// computeUnpaddedThumbprint returns the ID that distribution 3 gives an ECDSA key, or "" for other keys.
// It drops the leading zeros of the coordinates, so for one P-256 key in 128, and for most P-521 keys,
// it differs from RFC 7638.
func computeUnpaddedThumbprint(public crypto.PublicKey) string {
	key, ok := public.(*ecdsa.PublicKey)
	if !ok {
		return ""
	}
	point, err := key.Bytes() // a format byte, then both coordinates
	if err != nil {
		return ""
	}
	encode := func(b []byte) string { return base64.RawURLEncoding.EncodeToString(bytes.TrimLeft(b, "\x00")) }
	middle := 1 + len(point)/2
	sum := sha256.Sum256(fmt.Appendf(nil, `{"crv":%q,"kty":"EC","x":%q,"y":%q}`, key.Params().Name, encode(point[1:middle]), encode(point[middle:])))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}
