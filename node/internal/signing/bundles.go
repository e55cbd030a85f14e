package signing

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"

	bundlepb "github.com/sigstore/protobuf-specs/gen/pb-go/bundle/v1"
	commonpb "github.com/sigstore/protobuf-specs/gen/pb-go/common/v1"
	dssepb "github.com/sigstore/protobuf-specs/gen/pb-go/dsse"
	rekorpb "github.com/sigstore/protobuf-specs/gen/pb-go/rekor/v1"
	"github.com/sigstore/sigstore-go/pkg/bundle"
)

const (
	certificateAnnotation = "dev.sigstore.cosign/certificate"
	logEntryAnnotation    = "dev.sigstore.cosign/bundle"
	timestampAnnotation   = "dev.sigstore.cosign/rfc3161timestamp"

	// maxProofsSize limits all of a bundle but its payload, in bytes. The library decodes lists before it counts them.
	maxProofsSize = 64 << 10
)

var (
	errNoCertificate = errors.New("it has no certificate")
	errLargeProofs   = fmt.Errorf("it has more than %d KiB beside its payload", maxProofsSize>>10)
)

// layerProofs has the annotations in which cosign 2 keeps the parts of a keyless signature.
type layerProofs struct{ certificate, logEntry, timestamp string }

// parseBundle returns the file as an unverified bundle.
func (f signedFile) parseBundle(content []byte) (*bundle.Bundle, error) {
	if f.mediaType == simpleSigningType || f.mediaType == envelopeType {
		return f.rewriteAsBundle(content)
	}
	var sizes struct{ DSSEEnvelope struct{ Payload stringSize } }
	if err := json.Unmarshal(content, &sizes); err != nil {
		return nil, errors.New("it is not a bundle in JSON")
	}
	if len(content)-int(sizes.DSSEEnvelope.Payload) > maxProofsSize {
		return nil, errLargeProofs
	}
	b := new(bundle.Bundle)
	if err := b.UnmarshalJSON(content); err != nil {
		return nil, err
	}
	if b.GetDsseEnvelope() == nil {
		return nil, errors.New("it signs a file, not a statement about an image")
	}
	return b, nil
}

// stringSize is the encoded length of a JSON string, and zero for any other value.
type stringSize int

// UnmarshalJSON implements json.Unmarshaler.
func (s *stringSize) UnmarshalJSON(text []byte) error {
	if text[0] == '"' {
		*s = stringSize(len(text))
	}
	return nil
}

// rewriteAsBundle converts a layer of a .sig or .att tag. Only version 0.1 of bundles allows the log's signed promise, which
// these layers have, without a proof of inclusion.
func (f signedFile) rewriteAsBundle(content []byte) (*bundle.Bundle, error) {
	material, err := f.proofs.parse()
	if err != nil {
		return nil, err
	}
	b := &bundlepb.Bundle{MediaType: bundleTypePrefix + "+json;version=0.1", VerificationMaterial: material}
	if f.mediaType == envelopeType {
		b.Content, err = rewriteEnvelope(content)
	} else {
		b.Content, err = rewriteSignature(content, f.signature)
	}
	if err != nil {
		return nil, err
	}
	return bundle.NewBundle(b)
}

func rewriteSignature(payload []byte, encoded string) (*bundlepb.Bundle_MessageSignature, error) {
	signature, err := base64.StdEncoding.DecodeString(encoded)
	sum := sha256.Sum256(payload)
	hash := &commonpb.HashOutput{Algorithm: commonpb.HashAlgorithm_SHA2_256, Digest: sum[:]}
	return &bundlepb.Bundle_MessageSignature{MessageSignature: &commonpb.MessageSignature{MessageDigest: hash, Signature: signature}}, err
}

func rewriteEnvelope(content []byte) (*bundlepb.Bundle_DsseEnvelope, error) {
	e, ok := parseEnvelope(content, false)
	if !ok || len(e.Signatures) != 1 {
		return nil, errors.New("it is not an in-toto statement with one signature")
	}
	payload, err := e.DecodeB64Payload()
	if err != nil {
		return nil, err
	}
	signature, err := base64.StdEncoding.DecodeString(e.Signatures[0].Sig)
	envelope := &dssepb.Envelope{PayloadType: e.PayloadType, Payload: payload, Signatures: []*dssepb.Signature{{Sig: signature}}}
	return &bundlepb.Bundle_DsseEnvelope{DsseEnvelope: envelope}, err
}

func (p layerProofs) parse() (*bundlepb.VerificationMaterial, error) {
	if len(p.certificate)+len(p.logEntry)+len(p.timestamp) > maxProofsSize {
		return nil, errLargeProofs
	}
	block, _ := pem.Decode([]byte(p.certificate))
	if block == nil {
		return nil, errNoCertificate
	}
	material := &bundlepb.VerificationMaterial{
		Content: &bundlepb.VerificationMaterial_Certificate{Certificate: &commonpb.X509Certificate{RawBytes: block.Bytes}},
	}
	if p.logEntry != "" {
		entry, err := parseLogEntry(p.logEntry)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", logEntryAnnotation, err)
		}
		material.TlogEntries = []*rekorpb.TransparencyLogEntry{entry}
	}
	if p.timestamp != "" {
		var stamp struct{ SignedRFC3161Timestamp []byte }
		if err := json.Unmarshal([]byte(p.timestamp), &stamp); err != nil {
			return nil, fmt.Errorf("%s: %w", timestampAnnotation, err)
		}
		material.TimestampVerificationData = &bundlepb.TimestampVerificationData{
			Rfc3161Timestamps: []*commonpb.RFC3161SignedTimestamp{{SignedTimestamp: stamp.SignedRFC3161Timestamp}},
		}
	}
	return material, nil
}

func parseLogEntry(annotation string) (*rekorpb.TransparencyLogEntry, error) {
	var entry struct {
		SignedEntryTimestamp []byte
		Payload              struct {
			Body                     []byte
			IntegratedTime, LogIndex int64
			LogID                    string
		}
	}
	if err := json.Unmarshal([]byte(annotation), &entry); err != nil {
		return nil, err
	}
	var body struct{ Kind, APIVersion string }
	if err := json.Unmarshal(entry.Payload.Body, &body); err != nil {
		return nil, err
	}
	if body.Kind == "intoto" && body.APIVersion == "0.0.1" {
		return nil, errors.New("log entries of the type intoto 0.0.1 are not supported; attest again with a current cosign")
	}
	logID, err := hex.DecodeString(entry.Payload.LogID)
	return &rekorpb.TransparencyLogEntry{
		LogIndex:          entry.Payload.LogIndex,
		LogId:             &commonpb.LogId{KeyId: logID},
		KindVersion:       &rekorpb.KindVersion{Kind: body.Kind, Version: body.APIVersion},
		IntegratedTime:    entry.Payload.IntegratedTime,
		InclusionPromise:  &rekorpb.InclusionPromise{SignedEntryTimestamp: entry.SignedEntryTimestamp},
		CanonicalizedBody: entry.Payload.Body,
	}, err
}
