package sigstoretest

import (
	"encoding/json"
	"fmt"
	"time"
)

// logEntry is the only leaf of a tree of its own, so its proof of inclusion needs no hashes.
type logEntry struct {
	time       int64
	fields     string // the members of the JSON object that promise signs
	promise    []byte
	rootHash   []byte
	checkpoint string
}

func (i Instance) createLogEntry(body []byte) logEntry {
	id := hashKey(i.LogKey)
	e := logEntry{time: time.Now().Unix(), rootHash: hash(append([]byte{0}, body...))}
	e.fields = fmt.Sprintf(`"body":%q,"integratedTime":%d,"logID":"%x","logIndex":0`, encode(body), e.time, id)
	e.promise = sign(i.LogKey, []byte("{"+e.fields+"}"))
	note := fmt.Sprintf("log.test - 1\n1\n%s\n", encode(e.rootHash))
	e.checkpoint = fmt.Sprintf("%s\n— log.test %s\n", note, encode(append(id[:4], sign(i.LogKey, []byte(note))...)))
	return e
}

// describeEnvelope returns the body of an attestation's entry. certificate is in PEM.
func describeEnvelope(envelope, certificate []byte) []byte {
	var e struct {
		Payload    []byte
		Signatures [1]struct{ Sig string }
	}
	check(json.Unmarshal(envelope, &e))
	return fmt.Appendf(nil, `{"apiVersion":"0.0.1","kind":"dsse","spec":{"envelopeHash":{"algorithm":"sha256","value":"%x"},`+
		`"payloadHash":{"algorithm":"sha256","value":"%x"},"signatures":[{"signature":%q,"verifier":%q}]}}`,
		hash(envelope), hash(e.Payload), e.Signatures[0].Sig, encode(certificate))
}

// describeSignature returns the body of a plain signature's entry. certificate is in PEM.
func describeSignature(payload, signature, certificate []byte) []byte {
	return fmt.Appendf(nil, `{"apiVersion":"0.0.1","kind":"hashedrekord","spec":{"data":{"hash":{"algorithm":"sha256","value":"%x"}},`+
		`"signature":{"content":%q,"publicKey":{"content":%q}}}}`, hash(payload), encode(signature), encode(certificate))
}
