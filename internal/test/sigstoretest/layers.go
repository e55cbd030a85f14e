package sigstoretest

import (
	"crypto"
	"crypto/ecdsa"
	"fmt"

	"github.com/digitorus/timestamp"
)

// Layer is a signed file, as it is attached to an image.
type Layer struct {
	MediaType   string
	Content     []byte
	Annotations map[string]string
}

// SignPayload returns a layer for the tag .sig.
func (i Instance) SignPayload(id Identity, payload []byte) Layer {
	key := NewKey()
	certificate := encodePEM(i.certifyIdentity(id, key.Public()))
	signature := sign(key, payload)
	annotations := i.buildAnnotations(certificate, signature, describeSignature(payload, signature, certificate))
	annotations["dev.cosignproject.cosign/signature"] = encode(signature)
	return Layer{"application/vnd.dev.cosign.simplesigning.v1+json", payload, annotations}
}

// SignEnvelope returns a layer for the tag .att.
func (i Instance) SignEnvelope(id Identity, statement []byte) Layer {
	key := NewKey()
	certificate := encodePEM(i.certifyIdentity(id, key.Public()))
	envelope, signature := sealStatement(key, statement)
	return Layer{"application/vnd.dsse.envelope.v1+json", envelope, i.buildAnnotations(certificate, signature, describeEnvelope(envelope, certificate))}
}

// SignBundle returns a layer for a referrer.
func (i Instance) SignBundle(id Identity, statement []byte) Layer {
	const mediaType = "application/vnd.dev.sigstore.bundle.v0.3+json"
	key := NewKey()
	certificate := i.certifyIdentity(id, key.Public())
	envelope, signature := sealStatement(key, statement)
	material := fmt.Sprintf(`"certificate":{"rawBytes":%q}`, encode(certificate.Raw))
	if i.LogKey != nil {
		body := describeEnvelope(envelope, encodePEM(certificate))
		e := i.createLogEntry(body)
		material += fmt.Sprintf(`,"tlogEntries":[{"logId":{"keyId":%q},"kindVersion":{"kind":"dsse","version":"0.0.1"},
			"integratedTime":%d,"canonicalizedBody":%q,"inclusionPromise":{"signedEntryTimestamp":%q},
			"inclusionProof":{"rootHash":%q,"treeSize":1,"checkpoint":{"envelope":%q}}}]`,
			encode(hashKey(i.LogKey)), e.time, encode(body), encode(e.promise), encode(e.rootHash), e.checkpoint)
	}
	if i.TimestampKey != nil {
		material += fmt.Sprintf(`,"timestampVerificationData":{"rfc3161Timestamps":[{"signedTimestamp":%q}]}`, i.stampSignature(signature))
	}
	return Layer{mediaType, fmt.Appendf(nil, `{"mediaType":%q,"verificationMaterial":{%s},"dsseEnvelope":%s}`, mediaType, material, envelope), nil}
}

func sealStatement(key *ecdsa.PrivateKey, statement []byte) (envelope, signature []byte) {
	const payloadType = "application/vnd.in-toto+json"
	signature = sign(key, fmt.Appendf(nil, "DSSEv1 %d %s %d %s", len(payloadType), payloadType, len(statement), statement))
	return fmt.Appendf(nil, `{"payloadType":%q,"payload":%q,"signatures":[{"sig":%q}]}`, payloadType, encode(statement), encode(signature)), signature
}

func (i Instance) buildAnnotations(certificate, signature, logBody []byte) map[string]string {
	annotations := map[string]string{"dev.sigstore.cosign/certificate": string(certificate)}
	if i.LogKey != nil {
		e := i.createLogEntry(logBody)
		annotations["dev.sigstore.cosign/bundle"] = fmt.Sprintf(`{"SignedEntryTimestamp":%q,"Payload":{%s}}`, encode(e.promise), e.fields)
	}
	if i.TimestampKey != nil {
		annotations["dev.sigstore.cosign/rfc3161timestamp"] = fmt.Sprintf(`{"SignedRFC3161Timestamp":%q}`, i.stampSignature(signature))
	}
	return annotations
}

func (i Instance) stampSignature(signature []byte) string {
	return encode(i.createTimestamp(&timestamp.Request{HashAlgorithm: crypto.SHA256, HashedMessage: hash(signature)}))
}
