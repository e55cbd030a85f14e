package signing

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestAnotherKeyIsRefused(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		b.must(b.setTag("free"))
		b.refuses("stable", oci.ErrDenied, "needs a signature by release (rule app:stable)")
		b.attach(b.sign("stranger", b.image), b.sign("scanner", b.image))
		b.refuses("stable", oci.ErrDenied, "another key")
		b.attach(b.sign("stranger", b.image), b.sign("release", b.image))
		b.must(b.setTag("stable"))
		if got := b.Stats(); got != (Stats{Passed: 1, Refused: 2}) {
			b.t.Errorf("counted %+v", got)
		}
	})
}

func TestASignatureOfAnotherDigestIsRefused(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		b.attach(b.sign("release", digest.FromString("another image")))
		b.refuses("stable", oci.ErrDenied, "another key, digest or type")
	})
}

func TestAnAttestationOfAnotherTypeIsRefused(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.attach(b.sign("scanner", b.image))
		b.attach(b.attest("scanner", b.image, scanPassed+"-not", b.now), b.attest("release", b.image, scanPassed, b.now),
			b.attest("scanner", digest.FromString("another image"), scanPassed, b.now))
		b.refuses("stable", oci.ErrDenied, "another key, digest or type")
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))
		b.must(b.setTag("stable"))
	})
}

func TestAnAttestationIsNoSignature(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		b.attach(b.attest("release", b.image, scanPassed, b.now))
		b.refuses("stable", oci.ErrDenied, "needs a signature")
	})
}

func TestAnOldScanPermitsOnlyARollback(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		for _, made := range []time.Time{{}, b.now.AddDate(1, 0, 0), b.now.AddDate(0, 0, -8)} {
			b.attach(b.attest("scanner", b.image, scanPassed, made))
			b.refuses("stable", oci.ErrDenied, "too old")
		}
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))
		b.must(b.setTag("stable"))
		unscanned := b.push("stable", "", layer{mediaType: "text/plain", content: "the next image"})
		b.now = b.now.AddDate(0, 0, 8)
		b.refuses("other", oci.ErrDenied, "too old")
		b.must(b.CheckTags(b.t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "restored", Digest: b.image, Set: b.now}}, nil, nil))
		b.must(b.setTag("stable"))
		b.image = unscanned
		b.refuses("stable", oci.ErrDenied, "has none")
	})
}

func TestARuleForAllTagsSparesOnlyAttachments(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, scanRule)
		b.must(b.setTag(oci.ReferrersTag(digest.FromString("another image")) + ".att"))
		b.refuses(oci.ReferrersTag(b.image), oci.ErrDenied, "has none")
	})
}

func TestTwoRulesNeedTwoSignatures(t *testing.T) {
	inBothFormats(t, "require: [{repositories: [app], signedBy: release}, {repositories: [app], signedBy: scanner}]", func(b *bench) {
		b.attach(b.sign("scanner", b.image))
		b.refuses("stable", oci.ErrDenied, "by release")
		b.attach(b.sign("scanner", b.image), b.sign("release", b.image))
		b.must(b.setTag("stable"))
	})
}

func TestAReplacedKeyNoLongerCounts(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		b.attach(b.sign("release", b.image))
		next := encodeKey(deriveKey("next"))
		b.must(b.apply(fmt.Sprintf("signers: [{name: release, keys: %q}]", strings.TrimSpace(next)+encodeKey(deriveKey("release")))))
		b.must(b.setTag("stable"))
		b.must(b.apply(fmt.Sprintf("signers: [{name: release, keys: %q}]", next)))
		b.refuses("stable", oci.ErrDenied, "another key")
		if report, err := b.VerifyAllTags(b.t.Context()); err != nil || report.Failed != 1 || report.Failures[0].Tag != "stable" {
			b.t.Errorf("got %+v, %v", report, err)
		}
	})
}

func TestADamagedSignatureIsUnavailableAndADeletedOneAbsent(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		signature := b.sign("release", b.image)
		b.attach(signature)
		b.blobs[digest.FromString(signature.content)] = "damaged"
		b.refuses("stable", oci.ErrUnavailable, "cannot be read now")
		b.attach(signature)
		_, err := b.cfg.Catalog.UnlinkBlob(b.t.Context(), "app", digest.FromString(signature.content))
		b.must(err)
		b.refuses("stable", oci.ErrDenied, "has none")
	})
}

func TestJunkHidesASignatureOnlyBeyondANamedLimit(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		signature := b.sign("release", b.image)
		junk := func(content string) layer { return layer{mediaType: signature.mediaType, content: content} }
		b.attach(signature, junk("{}"), junk("lost"), layer{mediaType: "application/jose+json", content: "{}"},
			junk(strings.Repeat(" ", oci.MaxManifest+1)))
		delete(b.blobs, digest.FromString("lost"))
		b.must(b.setTag("stable"))
		b.tagLimits.maxFiles = 1
		b.refuses("stable", oci.ErrDenied, "limits of 1 files")
	})
}

func TestVerifyImageNamesEachSignerOnce(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		b.attach(b.sign("release", b.image), b.sign("stranger", b.image), b.sign("release", b.image))
		b.attach(b.attest("scanner", b.image, scanPassed, b.now.Add(-time.Hour)), b.attest("scanner", b.image, scanPassed, b.now))
		want := &admin.Verification{SignedBy: []string{"release"}, Attested: []admin.VerifiedAttestation{{By: "scanner", Type: scanPassed, Time: b.now}}}
		if got, warning := b.VerifyImage(b.t.Context(), "app", b.image); warning != "" || !reflect.DeepEqual(got, want) {
			b.t.Errorf("got %+v, %q", got, warning)
		}
	})
}

func TestMistakesInADocument(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b, key := newBench(t, signatureRule), encodeKey(deriveKey("a"))
		weak, err := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
		b.must(err)
		withKeys := func(keys string) string { return fmt.Sprintf("signers: [{name: release, keys: %q}]", keys) }
		for _, c := range [][2]string{
			{"signers: []", "needs the signer release"},
			{withKeys(""), "no public key"},
			{withKeys(key + key[:60]), "incomplete"},
			{withKeys(strings.ReplaceAll(key, "PUBLIC", "ENCRYPTED SIGSTORE PRIVATE")), "instead of a public key"},
			{withKeys(encodeKey(weak)), "must be ECDSA"},
			{"require: [{repositories: [app]}]", "needs signedBy"},
			{"require: [{signedBy: release}]", "repository patterns"},
			{"require: [{repositories: [app], signedBy: nobody}]", "needs the signer nobody"},
			{strings.Replace(scanRule, scanPassed, "vuln", 1), "must be the URI"},
			{strings.Replace(scanRule, "7d", "0s", 1), "must be a duration"},
		} {
			if err := b.apply(c[0]); err == nil || !strings.Contains(err.Error(), c[1]) {
				t.Errorf("%s: got %v, want %q", c[0], err, c[1])
			}
		}
		b.must(b.apply("{signers: [], require: []}"))
		b.must(b.setTag("stable"))
	})
}

func TestSignatureSchemes(t *testing.T) {
	t.Parallel()
	onCurve := func(c elliptic.Curve) crypto.Signer { key, _ := ecdsa.GenerateKey(c, rand.Reader); return key }
	rsaKey, _ := rsa.GenerateKey(rand.Reader, 2048)
	for i, c := range []struct {
		key    crypto.Signer
		scheme crypto.SignerOpts
	}{
		{onCurve(elliptic.P256()), crypto.SHA256}, {onCurve(elliptic.P384()), crypto.SHA256}, {onCurve(elliptic.P384()), crypto.SHA384},
		{onCurve(elliptic.P521()), crypto.SHA512}, {rsaKey, crypto.SHA256}, {rsaKey, &rsa.PSSOptions{Hash: crypto.SHA512}},
		{deriveKey("a"), crypto.Hash(0)}, {deriveKey("a"), crypto.SHA512},
	} {
		signature, err := crypto.SignMessage(c.key, rand.Reader, []byte("signed"), c.scheme)
		if key := c.key.Public(); err != nil || !isSupportedKey(key) || !isSignedWith(key, []byte("signed"), signature) || isSignedWith(key, []byte("other"), signature) {
			t.Errorf("scheme %d fails: %v", i, err)
		}
	}
}

// FuzzSignedFile checks that no change of a file yields a claim that the signer has not made.
func FuzzSignedFile(f *testing.F) {
	signed, scanned := digest.FromString("signed"), digest.FromString("scanned")
	release, _ := compileSigner(admin.Signer{Name: "release", Keys: encodeKey(deriveKey("release"))}, rootCache{})
	for _, form := range []format{{true}, {false}} {
		for _, l := range []layer{form.sign("release", signed), form.sign("stranger", scanned), form.attest("release", scanned, scanPassed, time.Time{})} {
			f.Add(l.mediaType, []byte(l.content), l.signature)
		}
	}
	f.Fuzz(func(t *testing.T, mediaType string, content []byte, signature string) {
		for _, c := range (signedFile{mediaType: mediaType, signature: signature}).verify(t.Context(), content, scanned, []*signer{release}) {
			if c != (claim{signer: "release", predicateType: scanPassed}) {
				t.Errorf("forged %+v", c)
			}
		}
	})
}

// FuzzSignedPayload reaches the parsers behind the check of the signature, and that of manifests.
func FuzzSignedPayload(f *testing.F) {
	image := digest.FromString("image")
	f.Add([]byte(buildStatement(image, scanPassed, time.Date(9999, 12, 31, 23, 0, 0, 0, time.FixedZone("", -7200)))))
	f.Add([]byte(format{}.sign("release", image).content))
	f.Add(fmt.Appendf(nil, `{"layers":[{"mediaType":%q,"digest":%q}]}`, envelopeType, image))
	f.Fuzz(func(t *testing.T, payload []byte) {
		_, made := parseStatement(payload, image)
		if _, err := json.Marshal(made); err != nil {
			t.Error(err)
		}
		other := digest.FromBytes(payload) // no payload can contain its own digest
		if predicateType, _ := parseStatement(payload, other); predicateType != "" || parseSimpleSigning(payload) == other {
			t.Error("the payload counts for an image that it does not name")
		}
		for _, file := range listSignedFiles(payload) {
			if !file.digest.Algorithm().Available() {
				t.Errorf("%q cannot be verified", file.digest)
			}
		}
	})
}

func FuzzSignerKeys(f *testing.F) {
	f.Add(encodeKey(deriveKey("a")) + encodeKey(deriveKey("b")))
	f.Fuzz(func(t *testing.T, keys string) {
		s, err := compileSigner(admin.Signer{Name: "a", Keys: keys}, rootCache{})
		if err != nil {
			return
		}
		if stored, err := compileSigner(s.Signer, rootCache{}); err != nil || stored.describe() != s.describe() {
			t.Errorf("the stored form differs: %v", err)
		}
	})
}

func TestStatusWarnsOfARuleThatMatchesMirroredRepositories(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, `require: [{repositories: ["**"], signedBy: release}]`)
		if lines := b.Warnings(); len(lines) > 0 {
			t.Errorf("without an upstream the warnings are %q, want none", lines)
		}

		// As in a restore, nothing compares the upstream with the rules.
		store := upstreams.New(upstreams.Config{
			Settings: b.cfg.Settings,
			Catalog:  b.cfg.Catalog,
			Advise:   func(*settings.Plan, admin.Upstream, string) error { return nil },
			Log:      b.cfg.Log,
		})
		_, err := store.Add(t.Context(), "ann", admin.Upstream{Host: "a.example"}, admin.UpstreamEdit{})
		b.must(err)

		if lines := b.Warnings(); len(lines) != 1 || !strings.Contains(lines[0], "matches mirrored repositories") {
			t.Errorf("with an upstream the warnings are %q, want one about the rule", lines)
		}
	})
}
