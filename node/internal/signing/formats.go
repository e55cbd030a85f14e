package signing

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"github.com/secure-systems-lab/go-securesystemslib/dsse"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	simpleSigningType = "application/vnd.dev.cosign.simplesigning.v1+json" // a layer under the tag .sig
	envelopeType      = "application/vnd.dsse.envelope.v1+json"            // a layer under the tag .att
	bundleTypePrefix  = "application/vnd.dev.sigstore.bundle"              // a layer of a referrer; a version follows

	signatureAnnotation  = "dev.cosignproject.cosign/signature"
	layerTypeAnnotation  = "predicateType"
	bundleTypeAnnotation = "dev.sigstore.bundle.predicateType"
	statementType        = "application/vnd.in-toto+json"
	// signaturePredicate is the predicate type of a plain signature. Claims of the older format get it too.
	signaturePredicate = "https://sigstore.dev/cosign/sign/v1"

	maxEnvelopeSignatures = 8
)

// claim is a signer's statement about an image.
type claim struct {
	signer, predicateType string
	time                  time.Time // zero if the predicate has none
}

// signedFile is a layer in one of cosign's formats.
type signedFile struct {
	mediaType string
	digest    digest.Digest
	size      int64
	signature string // in base64; only for simpleSigningType
	proofs    layerProofs

	// These come from annotations, which nobody has signed. They decide only in which order files are read.
	declaredType string    // the predicate type, or ""
	created      time.Time // zero if unknown
}

// listSignedFiles returns the layers of a manifest that have one of cosign's formats.
func listSignedFiles(manifest []byte) (files []signedFile) {
	var m struct {
		Layers      []oci.Descriptor
		Annotations map[string]string
	}
	if json.Unmarshal(manifest, &m) != nil {
		return nil
	}
	created, _ := time.Parse(time.RFC3339, m.Annotations[v1.AnnotationCreated])
	for _, l := range m.Layers {
		isKnown := l.MediaType == simpleSigningType || l.MediaType == envelopeType || strings.HasPrefix(l.MediaType, bundleTypePrefix)
		if !isKnown || l.Digest.Validate() != nil || l.Size < 0 {
			continue
		}
		declaredType := cmp.Or(l.Annotations[layerTypeAnnotation], m.Annotations[bundleTypeAnnotation])
		if l.MediaType == simpleSigningType {
			declaredType = signaturePredicate
		}
		proofs := layerProofs{l.Annotations[certificateAnnotation], l.Annotations[logEntryAnnotation], l.Annotations[timestampAnnotation]}
		files = append(files, signedFile{l.MediaType, l.Digest, l.Size, l.Annotations[signatureAnnotation], proofs, declaredType, created})
	}
	return files
}

// verify returns what the signers with keys claim about image in the file's content. It parses no payload before its
// signature is verified.
func (f signedFile) verify(ctx context.Context, content []byte, image digest.Digest, signers []*signer) (claims []claim) {
	signers = slices.DeleteFunc(slices.Clone(signers), func(s *signer) bool { return len(s.keys) == 0 })
	if len(signers) == 0 {
		return nil
	}
	if f.mediaType == simpleSigningType {
		signature, err := base64.StdEncoding.DecodeString(f.signature)
		for _, s := range signers {
			if err == nil && s.Verify(ctx, content, signature) == nil && parseSimpleSigning(content) == image {
				claims = append(claims, claim{signer: s.Name, predicateType: signaturePredicate})
			}
		}
		return claims
	}
	envelope, ok := parseEnvelope(content, f.mediaType != envelopeType)
	if !ok {
		return nil
	}
	for _, s := range signers {
		verifier, _ := dsse.NewEnvelopeVerifier(s) // fails only without a verifier
		_, payload, err := verifier.VerifyAndDecode(ctx, &envelope)
		if err != nil {
			continue
		}
		if predicateType, made := parseStatement(payload, image); predicateType != "" {
			claims = append(claims, claim{s.Name, predicateType, made})
		}
	}
	return claims
}

// parseSimpleSigning returns the image that a payload signs, or "". It ignores the image's name, as cosign does, so
// that a signature survives a promotion.
func parseSimpleSigning(payload []byte) digest.Digest {
	var p struct {
		Critical struct {
			Type  string
			Image struct {
				Digest digest.Digest `json:"docker-manifest-digest"`
			}
		}
	}
	if json.Unmarshal(payload, &p) != nil || p.Critical.Type != "cosign container image signature" {
		return ""
	}
	return p.Critical.Image.Digest
}

// parseEnvelope returns the envelope of an in-toto statement. It drops the key IDs: they are unsigned hints in a
// form that each tool chooses, and package dsse would skip a signature whose ID it does not know.
func parseEnvelope(content []byte, isInBundle bool) (e dsse.Envelope, ok bool) {
	var bundle struct {
		DSSEEnvelope struct {
			PayloadType, Payload string
			Signatures           [maxEnvelopeSignatures]struct{ Sig string } // the decoder discards further ones
		}
	}
	var err error
	if isInBundle {
		err = json.Unmarshal(content, &bundle)
	} else {
		err = json.Unmarshal(content, &bundle.DSSEEnvelope)
	}
	e.PayloadType = bundle.DSSEEnvelope.PayloadType
	e.Payload = bundle.DSSEEnvelope.Payload
	for _, s := range bundle.DSSEEnvelope.Signatures {
		if s.Sig != "" {
			e.Signatures = append(e.Signatures, dsse.Signature{Sig: s.Sig})
		}
	}
	return e, err == nil && e.PayloadType == statementType
}

// parseStatement returns the predicate type and the time of an in-toto statement, or "" if it is not about image.
func parseStatement(payload []byte, image digest.Digest) (predicateType string, made time.Time) {
	type subject struct{ Digest map[digest.Algorithm]string }
	var statement struct {
		Subject       []subject
		PredicateType string
		Predicate     predicateTime
	}
	if json.Unmarshal(payload, &statement) != nil ||
		!slices.ContainsFunc(statement.Subject, func(s subject) bool { return s.Digest[image.Algorithm()] == image.Encoded() }) {
		return "", time.Time{}
	}
	made, err := statement.Predicate.parse()
	made = made.UTC()
	if err != nil || made.Year() < 1 || made.Year() > 9999 { // JSON cannot encode other years
		made = time.Time{}
	}
	return statement.PredicateType, made
}

// predicateTime is the text of the time in a predicate, or "".
type predicateTime string

// parse accepts RFC 3339, and the variants of it that generators of SBOMs write. A time without a zone counts as the
// earliest that it can mean, so that no attestation passes for younger than it is.
func (t predicateTime) parse() (parsed time.Time, err error) {
	easternmost := time.FixedZone("UTC+14", 14*60*60)
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05-0700", "2006-01-02T15:04:05-07:00Z", "2006-01-02T15:04:05"} {
		parsed, err = time.ParseInLocation(layout, string(t), easternmost)
		if err == nil {
			break
		}
	}
	return parsed, err
}

// UnmarshalJSON implements json.Unmarshaler. It accepts a predicate of any shape.
func (t *predicateTime) UnmarshalJSON(text []byte) error {
	var predicate struct {
		timeFields
		Data timeFields // cosign 1 wraps an SBOM
	}
	_ = json.Unmarshal(text, &predicate)
	*t = predicateTime(cmp.Or(predicate.selectTime(), predicate.Data.selectTime()))
	return nil
}

// timeFields has the places where the common types of predicate keep their time.
type timeFields struct {
	Timestamp    string // cosign's type "custom", and OpenVEX
	TimeVerified string // SLSA verification summary
	Metadata     struct {
		ScanFinishedOn  string // cosign's type "vuln"
		Timestamp       string // CycloneDX
		BuildFinishedOn string // SLSA provenance 0.2
	}
	CreationInfo struct{ Created string }                       // SPDX
	RunDetails   struct{ Metadata struct{ FinishedOn string } } // SLSA provenance 1
}

func (f timeFields) selectTime() string {
	return cmp.Or(f.Metadata.ScanFinishedOn, f.Timestamp, f.Metadata.Timestamp, f.CreationInfo.Created,
		f.RunDetails.Metadata.FinishedOn, f.Metadata.BuildFinishedOn, f.TimeVerified)
}
