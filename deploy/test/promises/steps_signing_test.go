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

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/client"
)

// signedTag is the only tag that needs a signature.
const signedTag = "v-signed"

// replaceSigner makes a new key the only one whose signature permits signedTag.
func replaceSigner(ctx context.Context, at *client.Client) (ed25519.PrivateKey, error) {
	public, private, _ := ed25519.GenerateKey(nil) // the system's source of randomness never fails
	der, _ := x509.MarshalPKIXPublicKey(public)
	document := fmt.Appendf(nil, `{signers: [{name: release, keys: %q}], require: [{repositories: ["pos/**"], tags: [%s], signedBy: release}]}`,
		pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), signedTag)
	return private, errorOf(at.ApplyDocument(ctx, document, client.ApplyOptions{}))
}

// signWithKey attaches a valid signature to the step's image, at the node a1.
func (w *world) signWithKey(ctx context.Context, s step, key ed25519.PrivateKey) error {
	subject := buildImage(s.image).Descriptor
	subject.Platform = nil
	payload := newBlob("application/vnd.dev.cosign.simplesigning.v1+json",
		fmt.Appendf(nil, `{"critical":{"image":{"docker-manifest-digest":%q},"type":"cosign container image signature"}}`, subject.Digest))
	payload.Annotations = map[string]string{"dev.cosignproject.cosign/signature": base64.StdEncoding.EncodeToString(ed25519.Sign(key, payload.body))}
	signature := buildManifest(v1.Manifest{ArtifactType: signatureType, Subject: &subject}, newBlob(v1.MediaTypeEmptyJSON, []byte("{}")), payload)
	signature.subject = subject.Digest
	return w.storeImage(ctx, "a1", name{s.repo, ""}, signature)
}

// releaseImage sets signedTag by the action how. That must fail while the image has only the signature of a key that
// was replaced, and must not fail for lack of a signature once the new key has signed it.
func (w *world) releaseImage(ctx context.Context, s step) error {
	s.action, s.tag = s.how, signedTag
	setTag := tagSetterByName[s.how]
	lacksSignature := func(err error) bool { return isRefusal(err) && strings.Contains(err.Error(), "needs a signature") }
	replaced, err := replaceSigner(ctx, w.nodeAt(s.at).admin)
	if err = cmp.Or(err, w.signWithKey(ctx, s, replaced)); err != nil {
		return err
	}
	current, err := replaceSigner(ctx, w.operator())
	if err != nil {
		return err
	}
	if err := setTag(w, ctx, s); err == nil {
		return &violation{claimSigned, errors.New("the signature of a replaced key was accepted")}
	} else if !lacksSignature(err) {
		return err
	}
	w.tally.addDenial(claimSigned)
	if err := w.signWithKey(ctx, s, current); err != nil {
		return err
	}
	if err = setTag(w, ctx, s); lacksSignature(err) {
		return &violation{claimSigned, err}
	}
	w.tally.add(string(claimSigned), 1, 1)
	return err
}
