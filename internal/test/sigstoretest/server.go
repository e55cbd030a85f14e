package sigstoretest

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/digitorus/timestamp"
)

// Handler answers as Fulcio, Rekor 1 and a timestamp authority. The instance needs all its keys.
func (i Instance) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /trusted_root.json", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, i.TrustedRoot()) })
	mux.HandleFunc("POST /api/v1/signingCert", i.serveCertificateV1)
	mux.HandleFunc("POST /api/v2/signingCert", i.serveCertificateV2)
	mux.HandleFunc("POST /api/v1/log/entries", i.serveLogEntry)
	mux.HandleFunc("POST /api/v1/timestamp", i.serveTimestamp)
	return mux
}

// certifyCaller returns a certificate in PEM for the Identity in the request's token. key is in PEM or DER.
func (i Instance) certifyCaller(r *http.Request, key []byte) []byte {
	var id Identity
	claims := strings.Split(r.Header.Get("Authorization"), ".")[1]
	check(json.Unmarshal(must(base64.RawURLEncoding.DecodeString(claims)), &id))
	if block, _ := pem.Decode(key); block != nil {
		key = block.Bytes
	}
	return encodePEM(i.certifyIdentity(id, must(x509.ParsePKIXPublicKey(key))))
}

func (i Instance) serveCertificateV1(w http.ResponseWriter, r *http.Request) {
	var request struct{ PublicKey struct{ Content []byte } }
	check(json.NewDecoder(r.Body).Decode(&request))
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, "%s%s", i.certifyCaller(r, request.PublicKey.Content), encodePEM(i.authority))
}

func (i Instance) serveCertificateV2(w http.ResponseWriter, r *http.Request) {
	var request struct {
		PublicKeyRequest struct{ PublicKey struct{ Content string } }
	}
	check(json.NewDecoder(r.Body).Decode(&request))
	certificate := i.certifyCaller(r, []byte(request.PublicKeyRequest.PublicKey.Content))
	fmt.Fprintf(w, `{"signedCertificateEmbeddedSct":{"chain":{"certificates":[%q,%q]}}}`, certificate, encodePEM(i.authority))
}

func (i Instance) serveLogEntry(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Spec struct {
			ProposedContent *struct {
				Envelope  string
				Verifiers [1][]byte
			}
		}
	}
	body := must(io.ReadAll(r.Body))
	check(json.Unmarshal(body, &request))
	if proposed := request.Spec.ProposedContent; proposed != nil {
		body = describeEnvelope([]byte(proposed.Envelope), proposed.Verifiers[0])
	}
	e := i.createLogEntry(body)
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("ETag", fmt.Sprintf("%x", e.rootHash))
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, `{"%x":{%s,"verification":{"signedEntryTimestamp":%q,
		"inclusionProof":{"logIndex":0,"treeSize":1,"hashes":[],"rootHash":"%x","checkpoint":%q}}}}`,
		e.rootHash, e.fields, encode(e.promise), e.rootHash, e.checkpoint)
}

func (i Instance) serveTimestamp(w http.ResponseWriter, r *http.Request) {
	request := must(timestamp.ParseRequest(must(io.ReadAll(r.Body))))
	w.Header().Set("Content-Type", "application/timestamp-reply")
	_, _ = w.Write(i.createTimestamp(request))
}
