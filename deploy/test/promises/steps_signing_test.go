//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
)

// signedTag is the only tag that needs a signature.
const signedTag = "v-signed"

// signer has the fields of an entry in the section signers, and makes that signer's layers.
type signer struct {
	fields string
	sign   func(image digest.Digest) blob
}

func newKeySigner() signer {
	public, private, _ := ed25519.GenerateKey(nil) // the system's source of randomness never fails
	der, _ := x509.MarshalPKIXPublicKey(public)
	return signer{fmt.Sprintf("keys: %q", pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})), func(image digest.Digest) blob {
		payload := newBlob("application/vnd.dev.cosign.simplesigning.v1+json",
			fmt.Appendf(nil, `{"critical":{"image":{"docker-manifest-digest":%q},"type":"cosign container image signature"}}`, image))
		payload.Annotations = map[string]string{"dev.cosignproject.cosign/signature": base64.StdEncoding.EncodeToString(ed25519.Sign(private, payload.body))}
		return payload
	}}
}

// newIdentitySigner always returns the same identity, under a new root.
func newIdentitySigner() signer {
	sigstore := sigstoretest.New()
	id := sigstoretest.Identity{Issuer: "https://issuer.example", Subject: "https://git.example/acme/till/build.yml"}
	return signer{fmt.Sprintf("issuer: %q, subject: %q, trustedRoot: %q", id.Issuer, id.Subject, sigstore.TrustedRoot()), func(image digest.Digest) blob {
		layer := sigstore.SignBundle(id, fmt.Appendf(nil, `{"subject":[{"digest":{%q:%q}}],"predicateType":"https://sigstore.dev/cosign/sign/v1"}`,
			image.Algorithm(), image.Encoded()))
		return newBlob(layer.MediaType, layer.Content)
	}}
}

// replaceSigner makes next the only signer whose signature permits signedTag.
func replaceSigner(ctx context.Context, at *client.Client, next signer) error {
	document := fmt.Appendf(nil, `{signers: [{name: release, %s}], require: [{repositories: ["pos/**"], tags: [%s], signedBy: release}]}`, next.fields, signedTag)
	return errorOf(at.ApplyDocument(ctx, document, client.ApplyOptions{}))
}

// signAs attaches a valid signature to the step's image, at the node a1.
func (w *world) signAs(ctx context.Context, s step, by signer) error {
	subject := buildImage(s.image).Descriptor
	subject.Platform = nil
	payload := by.sign(subject.Digest)
	signature := buildManifest(v1.Manifest{ArtifactType: signatureType, Subject: &subject}, newBlob(v1.MediaTypeEmptyJSON, []byte("{}")), payload)
	signature.subject = subject.Digest
	return w.storeImage(ctx, "a1", name{s.repo, ""}, signature)
}

func (w *world) releaseImage(ctx context.Context, s step) error {
	return w.releaseSigned(ctx, s, newKeySigner(), newKeySigner())
}

func (w *world) releaseAsIdentity(ctx context.Context, s step) error {
	return w.releaseSigned(ctx, s, newIdentitySigner(), newIdentitySigner())
}

// releaseSigned sets signedTag by the action how. That must fail while the image has only the signature of a signer that
// was replaced, and must not fail for lack of a signature once the current one has signed it.
func (w *world) releaseSigned(ctx context.Context, s step, replaced, current signer) error {
	s.action, s.tag = s.how, signedTag
	setTag := tagSetterByName[s.how]
	lacksSignature := func(err error) bool { return isRefusal(err) && strings.Contains(err.Error(), "needs a signature") }
	err := replaceSigner(ctx, w.nodeAt(s.at).admin, replaced)
	if err = cmp.Or(err, w.signAs(ctx, s, replaced)); err != nil {
		return err
	}
	if err := replaceSigner(ctx, w.operator(), current); err != nil {
		return err
	}
	if err := setTag(w, ctx, s); err == nil {
		return &violation{claimSigned, errors.New("the signature of a replaced signer was accepted")}
	} else if !lacksSignature(err) {
		return err
	}
	w.tally.addDenial(claimSigned)
	if err := w.signAs(ctx, s, current); err != nil {
		return err
	}
	if err = setTag(w, ctx, s); lacksSignature(err) {
		return &violation{claimSigned, err}
	}
	w.tally.add(string(claimSigned), 1, 1)
	return err
}
