package signing

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

const (
	scanPassed    = "https://example.org/scan-passed"
	signatureRule = "require: [{repositories: [app], tags: [stable], signedBy: release}]"
	scanRule      = "require: [{repositories: [app], attested: [{by: scanner, type: '" + scanPassed + "', within: 7d}]}]"
)

func deriveKey(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

func encodeKey(key crypto.Signer) string {
	der, _ := x509.MarshalPKIXPublicKey(key.Public())
	return string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
}

func signText(key, text string) string {
	return base64.StdEncoding.EncodeToString(ed25519.Sign(deriveKey(key), []byte(text)))
}

// layer is a signed file with its content.
type layer struct {
	mediaType, content, signature string
	annotations                   string // in JSON; replaces the default ones
}

func buildStatement(image digest.Digest, predicateType string, made time.Time) string {
	predicate := ""
	if !made.IsZero() {
		predicate = fmt.Sprintf(`,"predicate":{"timestamp":%q}`, made.Format(time.RFC3339))
	}
	return fmt.Sprintf(`{"subject":[{"digest":{"sha256":%q}}],"predicateType":%q%s}`, image.Encoded(), predicateType, predicate)
}

// format builds signed files as one generation of cosign does.
type format struct{ isBundle bool }

func (f format) attest(key string, image digest.Digest, predicateType string, made time.Time) layer {
	return f.seal(key, buildStatement(image, predicateType, made))
}

func (f format) seal(key, statement string) layer {
	envelope := fmt.Sprintf(`{"payloadType":%q,"payload":%q,"signatures":[{"keyid":"any hint","sig":%q}]}`, statementType,
		base64.StdEncoding.EncodeToString([]byte(statement)), signText(key, fmt.Sprintf("DSSEv1 28 %s %d %s", statementType, len(statement), statement)))
	if f.isBundle {
		return layer{mediaType: bundleTypePrefix + ".v0.3+json", content: `{"dsseEnvelope":` + envelope + "}"}
	}
	return layer{mediaType: envelopeType, content: envelope}
}

func (f format) sign(key string, image digest.Digest) layer {
	if f.isBundle {
		return f.attest(key, image, signaturePredicate, time.Time{})
	}
	payload := fmt.Sprintf(`{"critical":{"image":{"docker-manifest-digest":%q},"type":"cosign container image signature"}}`, image)
	return layer{mediaType: simpleSigningType, content: payload, signature: signText(key, payload)}
}

// bench is a mesh of one with the signers release and scanner, and an image in the repository app.
type bench struct {
	*Verifier
	format
	t     *testing.T
	blobs map[digest.Digest]string
	image digest.Digest
	now   time.Time

	manifestType string // of later pushes; OCI's if empty
}

func newBench(t *testing.T, rules string) *bench {
	catalog := catalogtest.Found(t)
	b := &bench{t: t, blobs: map[digest.Digest]string{}, now: time.Now().UTC().Truncate(time.Second)}
	b.Verifier = New(Config{
		Catalog: catalog, Settings: api.Settings(catalog), Log: slog.New(slog.DiscardHandler),
		OpenBlob:   b.openBlob,
		IsMirrored: func(string) bool { return false },
		Now:        func() time.Time { return b.now },
	})
	b.must(b.apply(fmt.Sprintf("signers: [{name: release, keys: %q}, {name: scanner, keys: %q}]\n%s", encodeKey(deriveKey("release")), encodeKey(deriveKey("scanner")), rules)))
	b.image = b.push("", "", layer{mediaType: "text/plain", content: "the image"})
	return b
}

type blobReader struct{ *strings.Reader }

func (blobReader) Close() error { return nil }

func (b *bench) openBlob(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return blobReader{strings.NewReader(b.blobs[d])}, int64(len(b.blobs[d])), nil
}

func inBothFormats(t *testing.T, rules string, test func(*bench)) {
	t.Parallel()
	for name, isBundle := range map[string]bool{"bundle": true, "tag": false} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // certificates must expire
				b := newBench(t, rules)
				b.isBundle = isBundle
				test(b)
			})
		})
	}
}

func (b *bench) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bench) apply(text string) error {
	_, _, err := settings.Document{Store: b.cfg.Settings, Sections: b.Sections()}.Apply(b.t.Context(), []byte(text), settings.ApplyOptions{})
	return err
}

// push stores a manifest without any check. Its default annotations claim a passed scan.
func (b *bench) push(tag, moreFields string, layers ...layer) digest.Digest {
	var entries []string
	for _, l := range layers {
		d := digest.FromString(l.content)
		b.blobs[d] = l.content
		b.must(b.cfg.Catalog.LinkBlob(b.t.Context(), "app", d, int64(len(l.content)), b.cfg.Catalog.LogTime()))
		annotations := cmp.Or(l.annotations, fmt.Sprintf(`{%q:%q,"predicateType":%q}`, signatureAnnotation, l.signature, scanPassed))
		entries = append(entries, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d,"annotations":%s}`, l.mediaType, d, len(l.content), annotations))
	}
	body := fmt.Appendf(nil, `{"schemaVersion":2,"config":%s,"layers":[%s]%s}`, entries[0], strings.Join(entries, ","), moreFields)
	m, err := oci.ParseManifest(cmp.Or(b.manifestType, oci.TypeImage), digest.FromBytes(body), body)
	b.must(err)
	b.must(b.cfg.Catalog.PutManifest(b.t.Context(), metadata.Put{Repo: "app", Tags: strings.Fields(tag), Manifest: m, Body: body}))
	return m.Digest
}

// attach adds a referrer to the image, or replaces its tag .sig or .att.
func (b *bench) attach(layers ...layer) {
	if b.isBundle {
		b.push("", fmt.Sprintf(`,"subject":{"mediaType":%q,"digest":%q,"size":1}`, oci.TypeImage, b.image), layers...)
	} else {
		b.push(oci.ReferrersTag(b.image)+map[string]string{simpleSigningType: ".sig", envelopeType: ".att"}[layers[0].mediaType], "", layers...)
	}
}

func (b *bench) setTag(tag string) error {
	return CheckedCatalog{b.cfg.Catalog, b.Verifier}.SetTags(b.t.Context(), []metadata.TagTarget{{Repo: "app", Tag: tag, Digest: b.image}})
}

func (b *bench) refuses(tag string, kind error, text string) {
	b.t.Helper()
	if err := b.setTag(tag); !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		b.t.Fatalf("got %v, want %v with %q", err, kind, text)
	}
}
