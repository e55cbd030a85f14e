package signing

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/sigstore/sigstore-go/pkg/bundle"
	"github.com/sigstore/sigstore-go/pkg/verify"
)

// keylessFile is a bundle with a certificate. It implements verify.SignedEntity.
type keylessFile struct {
	*bundle.Bundle
	certificate *x509.Certificate
	signature   verify.SignatureContent
	payload     []byte // the bytes that the library verifies
}

// SignatureContent spares the copy of the payload that Bundle makes in each call.
func (k *keylessFile) SignatureContent() (verify.SignatureContent, error) { return k.signature, nil }

// verdict is the outcome of verifying a file with one root. It has either a failure or the other fields.
type verdict struct {
	failure       *reason
	identity      identity
	predicateType string
	time          time.Time
}

// verifyKeyless returns what the identities among signers claim about image in the file's content, and why the file does not
// count for the other identities.
func (f signedFile) verifyKeyless(ctx context.Context, content []byte, image digest.Digest, signers []*signer) (claims []claim, rejections []rejection) {
	if !slices.ContainsFunc(signers, func(s *signer) bool { return len(s.roots) > 0 }) {
		return nil, nil
	}
	// Whoever may push chooses the input of the library's many parsers, and a site checks its list outside any HTTP handler.
	defer func() {
		if cause := recover(); cause != nil {
			rejections = f.rejectAsMalformed(signers, fmt.Errorf("%v", cause))
		}
	}()
	file, err := f.parseKeyless(content)
	if errors.Is(err, errNoCertificate) { // a key has signed it
		return nil, nil
	}
	if err != nil {
		return nil, f.rejectAsMalformed(signers, err)
	}
	verdicts := map[digest.Digest]verdict{} // by the hash of the root
	for _, s := range signers {
		for _, r := range s.roots {
			if ctx.Err() != nil {
				return claims, rejections
			}
			v, isKnown := verdicts[r.hash]
			if !isKnown {
				v = r.verifyFile(file, image)
				verdicts[r.hash] = v
			}
			failure := cmp.Or(v.failure, s.checkIdentity(v.identity))
			if failure == nil {
				claims = append(claims, claim{s.Name, v.predicateType, v.time})
				break
			}
			rejections = append(rejections, rejection{s.Name, cmp.Or(v.predicateType, f.declaredType), failure})
		}
	}
	return claims, rejections
}

func (f signedFile) parseKeyless(content []byte) (*keylessFile, error) {
	b, err := f.parseBundle(content)
	if err != nil {
		return nil, err
	}
	material, err := b.VerificationContent()
	if err != nil {
		return nil, err
	}
	if material.Certificate() == nil {
		return nil, errNoCertificate
	}
	file := &keylessFile{Bundle: b, certificate: material.Certificate(), payload: content}
	if envelope := b.GetDsseEnvelope(); envelope != nil {
		file.payload = envelope.GetPayload()
	}
	file.signature, err = b.SignatureContent()
	return file, err
}

// verifyFile checks everything but whose identity has signed, so that one verdict serves all signers with this root.
func (r *trustedRoot) verifyFile(file *keylessFile, image digest.Digest) verdict {
	isStatement := file.GetDsseEnvelope() != nil
	artifact := verify.WithArtifact(bytes.NewReader(file.payload))
	if isStatement {
		sum, _ := hex.DecodeString(image.Encoded()) // the digests of manifests are valid
		artifact = verify.WithArtifactDigest(image.Algorithm().String(), sum)
	}
	result, err := r.verifier.Verify(file, verify.NewPolicy(artifact, verify.WithoutIdentitiesUnsafe()))
	if err != nil {
		return verdict{failure: r.explainFailure(file, err)}
	}
	v := verdict{identity: readIdentity(result.Signature.Certificate)}
	if isStatement {
		v.predicateType, v.time = parseStatement(file.payload, image)
	} else if parseSimpleSigning(file.payload) == image {
		v.predicateType = signaturePredicate
	}
	if v.predicateType == "" {
		return verdict{failure: &reason{rankInvalid, "makes no claim about this digest"}}
	}
	return v
}
