package oci

import (
	"crypto/sha256"
	_ "crypto/sha512" // go-digest supports only registered hash functions
	"strings"

	"github.com/opencontainers/go-digest"
)

// ParseDigest parses a sha256 or sha512 digest in lower-case hex, and returns ErrDigestInvalid for
// anything else. The result is safe to use in a file path or a database key.
func ParseDigest(s string) (digest.Digest, error) {
	d := digest.Digest(s)
	if isSHA256Digest(s) {
		return d, nil
	}
	if err := d.Validate(); err != nil {
		// Validate's messages are suitable for clients. It accepts every registered algorithm, so
		// the algorithm is checked separately below.
		return "", ErrDigestInvalid.Because("invalid digest %.160q: %v", s, err)
	}
	if _, err := ParseAlgorithm(string(d.Algorithm())); err != nil {
		return "", err
	}
	return d, nil
}

// isSHA256Digest recognises the usual digest without the regular expression of Digest.Validate.
func isSHA256Digest(s string) bool {
	hex, ok := strings.CutPrefix(s, "sha256:")
	return ok && len(hex) == 2*sha256.Size && strings.Trim(hex, "0123456789abcdef") == ""
}

// ParseAlgorithm parses the name of a digest algorithm. An empty name means sha256. It returns
// ErrDigestInvalid for an unsupported algorithm.
func ParseAlgorithm(s string) (digest.Algorithm, error) {
	switch a := digest.Algorithm(s); a {
	case "":
		return digest.SHA256, nil
	case digest.SHA256, digest.SHA512:
		return a, nil
	}
	return "", ErrDigestInvalid.Because("digest algorithm %.32q is not supported; use sha256 or sha512", s)
}

// ImageID identifies an image within a repository.
type ImageID struct {
	Repository string
	Digest     digest.Digest
}
