package signing

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/sigstore/sigstore-go/pkg/root"
	"github.com/sigstore/sigstore-go/pkg/verify"
)

const (
	maxRootsPerSigner = 4
	maxRootsSize      = 128 << 10 // of one signer's roots, in bytes
)

var errLargeRoots = fmt.Errorf("is larger than %d KiB", maxRootsSize>>10)

// trustedRoot has the authorities and logs of one instance of Sigstore.
type trustedRoot struct {
	text     string        // JSON on one line
	hash     digest.Digest // of text
	material *root.TrustedRoot
	verifier *verify.Verifier
}

// rootCache has parsed roots by their text. Most signers share their roots, and every change of a setting loads all signers.
type rootCache map[string][]*trustedRoot

func (c rootCache) parseRoots(text string) ([]*trustedRoot, error) {
	if roots, isKnown := c[text]; isKnown {
		return roots, nil
	}
	roots, err := parseTrustedRoots(text)
	if err != nil {
		return nil, err
	}
	c[text] = roots
	return roots, nil
}

// parseTrustedRoots reads a sequence of JSON documents. Errors are worded to follow the name of the field.
func parseTrustedRoots(text string) (roots []*trustedRoot, _ error) {
	if len(text) > maxRootsSize {
		return nil, errLargeRoots
	}
	decoder := json.NewDecoder(strings.NewReader(text))
	for {
		var document json.RawMessage
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF) && len(roots) > 0:
			return roots, nil
		case err != nil && !strings.ContainsAny(text, "{< \n"):
			return nil, errors.New("is not JSON; to name a file, write trustedRootFrom: {file: PATH}")
		case err != nil:
			return nil, fmt.Errorf("is not JSON (%w); download the root again", err)
		case len(roots) == maxRootsPerSigner:
			return nil, fmt.Errorf("has more than %d roots", maxRootsPerSigner)
		}
		r, err := parseTrustedRoot(document)
		if err != nil {
			return nil, fmt.Errorf("has an unusable root in document %d: %w", len(roots)+1, err)
		}
		roots = append(roots, r)
	}
}

// parseTrustedRoot derives what a signature needs from the root alone, so that no bundle can turn a check off.
func parseTrustedRoot(document []byte) (*trustedRoot, error) {
	var line bytes.Buffer
	if err := json.Compact(&line, document); err != nil {
		return nil, err
	}
	material, err := root.NewTrustedRootFromJSON(document)
	switch {
	case err != nil:
		return nil, fmt.Errorf("it is not a trusted_root.json of Sigstore, or needs a newer flotilla: %s", quoteError(err))
	case len(material.FulcioCertificateAuthorities()) == 0:
		return nil, errors.New("it has no certificate authority")
	case len(material.RekorLogs()) == 0 && len(material.TimestampingAuthorities()) == 0:
		return nil, errors.New("it has neither a log nor a timestamp authority, so nothing could prove the time of a signature")
	}
	// The library's parsed form of a predicate needs many times the memory of an SBOM.
	options := []verify.VerifierOption{verify.WithObserverTimestamps(1), verify.WithoutStatementPredicate()}
	if len(material.RekorLogs()) > 0 {
		options = append(options, verify.WithTransparencyLog(1))
	}
	if len(material.CTLogs()) > 0 {
		options = append(options, verify.WithSignedCertificateTimestamps(1))
	}
	verifier, err := verify.NewVerifier(material, options...)
	return &trustedRoot{line.String(), digest.FromBytes(line.Bytes()), material, verifier}, err
}
