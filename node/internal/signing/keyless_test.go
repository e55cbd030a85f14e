package signing

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/sigstore/sigstore-go/pkg/fulcio/certificate"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	ciIssuer   = "https://issuer.example"
	ciWorkflow = "https://git.example/acme/flows/build.yml@refs/tags/"
	ciSource   = "https://git.example/acme/till"
)

// pipeline is a CI job that signs without keys, and the signer that trusts it.
type pipeline struct {
	sigstoretest.Instance
	id            sigstoretest.Identity
	signer        admin.Signer
	image         digest.Digest
	predicateType string
	padding       int // spaces after the statement
}

func newPipeline(image digest.Digest, predicateType string) *pipeline {
	p := &pipeline{Instance: sigstoretest.New(), image: image, predicateType: predicateType}
	p.id = sigstoretest.Identity{Issuer: ciIssuer, Subject: ciWorkflow + "v1", Source: ciSource}
	p.signer = admin.Signer{Name: "ci", Issuer: ciIssuer, Subject: ciWorkflow + "*", Source: ciSource, TrustedRoot: p.TrustedRoot()}
	p.signer.SourceRef = anyRef
	return p
}

func (p *pipeline) sign(f format) sigstoretest.Layer {
	statement := []byte(buildStatement(p.image, p.predicateType, time.Time{}) + strings.Repeat(" ", p.padding))
	switch {
	case f.isBundle:
		return p.SignBundle(p.id, statement)
	case p.predicateType == signaturePredicate:
		return p.SignPayload(p.id, []byte(f.sign("any", p.image).content))
	}
	return p.SignEnvelope(p.id, statement)
}

// dropLogs makes the instance one with only timestamps, like GitHub's for private repositories.
func (p *pipeline) dropLogs() {
	p.LogKey = nil
	p.CertificateLogKey = nil
	p.signer.TrustedRoot = p.TrustedRoot()
}

// trust makes the tag "signed" need a signature by s, and "attested" an attestation.
func (b *bench) trust(s admin.Signer) error {
	encoded, _ := json.Marshal(s)
	return b.apply(fmt.Sprintf(`{signers: [%s], require: [{repositories: [app], tags: [signed], signedBy: ci},
		{repositories: [app], tags: [attested], attested: [{by: ci, type: %q}]}]}`, encoded, scanPassed))
}

func (b *bench) attachKeyless(l sigstoretest.Layer) {
	annotations, _ := json.Marshal(l.Annotations)
	b.attach(layer{mediaType: l.MediaType, content: string(l.Content), annotations: string(annotations)})
}

func (b *bench) useNewImage() {
	b.image = b.push("", "", layer{mediaType: "text/plain", content: "after " + b.image.String()})
}

func TestKeylessVerdicts(t *testing.T) {
	rows := []struct {
		name    string
		change  func(*pipeline)
		refusal string
	}{
		{"the identity", func(*pipeline) {}, ""},
		{"only a log", func(p *pipeline) { p.TimestampKey = nil }, ""},
		{"only a log, also in the root", func(p *pipeline) {
			p.TimestampKey = nil
			p.signer.TrustedRoot = p.TrustedRoot()
		}, ""},
		{"only timestamps", (*pipeline).dropLogs, ""},
		{"the second root", func(p *pipeline) {
			p.signer.TrustedRoot = sigstoretest.New().TrustedRoot() + "\r\n" + p.signer.TrustedRoot
		}, ""},
		{"any source of the owner", func(p *pipeline) { p.signer.Source = "https://git.example/acme/*" }, ""},
		{"the workflow's own repository", func(p *pipeline) { p.signer.Source, p.id.Source = "", "https://git.example/acme/flows" }, ""},
		{"a major version", func(p *pipeline) { p.signer.Subject, p.id.Subject = ciWorkflow+"v1.*", ciWorkflow+"v1.2" }, ""},
		{"no CI job", func(p *pipeline) { p.signer.Source, p.id.Source = "", "" }, ""},
		{"issuer", func(p *pipeline) { p.id.Issuer += "/\x1b" }, `another identity: issuer "https://issuer.example/\x1b"`},
		{"subject", func(p *pipeline) { p.id.Subject = ciSource + "/x" }, `subject "` + ciSource + `/x"`},
		{"a subject that only contains the pattern", func(p *pipeline) { p.id.Subject = "https://other.example/" + p.id.Subject }, "another identity"},
		{"a source that only contains the pattern", func(p *pipeline) {
			p.signer.Source = "git.example/acme/*"
			p.id.Source = "other.git.example/acme/till"
		}, "another identity"},
		{"a ref that only contains the pattern", func(p *pipeline) {
			p.signer.SourceRef = "refs/tags/*"
			p.id.SourceRef = "refs/heads/refs/tags/v1"
		}, "another ref"},
		{"a caller that the subject only contains", func(p *pipeline) {
			p.signer.Source = ""
			p.id.Source = "git.example/acme/flows"
		}, "add source"},
		{"longer subject", func(p *pipeline) { p.signer.Subject = ciWorkflow + "v" }, "another identity"},
		{"source", func(p *pipeline) { p.id.Source += "2" }, `source "` + ciSource + `2"`},
		{"no source", func(p *pipeline) { p.id.Source = "" }, "another identity"},
		{"a caller of the workflow", func(p *pipeline) { p.signer.Source = "" }, `add source: "` + ciSource + `"`},
		{"a caller with a shorter name", func(p *pipeline) { p.signer.Source, p.id.Source = "", "https://git.example/acme/flow" }, "add source"},
		{"a source that reads as a pattern", func(p *pipeline) { p.signer.Source, p.id.Source = "", ciSource+"*" }, "no signer can name"},
		{"a source without a host", func(p *pipeline) { p.signer.Source, p.id.Source = "", "till" }, "no signer can name"},
		{"sources without a scheme", func(p *pipeline) { p.signer.Source, p.id.Source = "git.example/acme/*", "git.example/acme/till" }, ""},
		{"a short ref", func(p *pipeline) { p.signer.SourceRef, p.id.SourceRef = "main", "main" }, ""},
		{"a longer ref", func(p *pipeline) { p.signer.SourceRef, p.id.SourceRef = "refs/heads/main", "refs/heads/main2" }, "another ref"},
		{"no ref", func(p *pipeline) { p.signer.SourceRef = "refs/*" }, "names no ref"},
		{"no ref, and any is accepted", func(p *pipeline) { p.signer.SourceRef = anyRef }, ""},
		{"a branch of the workflow's own repository", func(p *pipeline) {
			p.signer.Source, p.id.Source = "", "https://git.example/acme/flows"
			p.signer.SourceRef, p.id.SourceRef = "refs/tags/*", "refs/heads/main"
		}, "another ref"},
		{"digest", func(p *pipeline) { p.image = digest.FromString("other") }, " digest"},
		{"type", func(p *pipeline) { p.predicateType = scanPassed + "-not" }, "another type"},
		{"no log entry", func(p *pipeline) { p.LogKey = nil }, "has no log entry"},
		{"no log entry, and a second root without logs", func(p *pipeline) {
			other := newPipeline("", "")
			other.dropLogs()
			p.signer.TrustedRoot = other.signer.TrustedRoot + p.signer.TrustedRoot
			p.LogKey = nil
		}, "has no log entry"},
		{"no certificate timestamp", func(p *pipeline) { p.CertificateLogKey = nil }, "in no certificate log"},
		{"no time", func(p *pipeline) { p.dropLogs(); p.TimestampKey = nil }, "has no timestamp"},
		{"expired", func(p *pipeline) { p.id.IsExpired = true }, "after its certificate had expired"},
		{"expired by the timestamp", func(p *pipeline) { p.dropLogs(); p.id.IsExpired = true }, "after its certificate had expired"},
		{"new authority", func(p *pipeline) { p.Instance = sigstoretest.New() }, `lacks, "CN=test authority": the root is stale`},
		{"new log", func(p *pipeline) { p.LogKey = sigstoretest.NewKey() }, "log that the trusted root lacks: the root is stale"},
		{"new timestamp key", func(p *pipeline) { p.dropLogs(); p.TimestampKey = sigstoretest.NewKey() }, "stale trustedRoot"},
	}
	inBothFormats(t, "", func(b *bench) {
		for _, row := range rows {
			for tag, predicateType := range map[string]string{"signed": signaturePredicate, "attested": scanPassed} {
				b.useNewImage()
				p := newPipeline(b.image, predicateType)
				row.change(p)
				b.must(b.trust(p.signer))
				b.attachKeyless(p.sign(b.format))
				err := b.setTag(tag)
				if (err == nil) != (row.refusal == "") || !strings.Contains(fmt.Sprint(err), row.refusal) {
					b.t.Errorf("%s, %s: got %v, want %q", row.name, tag, err, row.refusal)
				}
			}
		}
	})
}

func TestEachPartOfAnIdentityDecides(t *testing.T) {
	t.Parallel()
	const ownSource = "https://git.example/acme/flows"
	s := &signer{Signer: admin.Signer{Issuer: ciIssuer, Subject: ciWorkflow + "*", SourceRef: "refs/tags/*"}}
	for name, row := range map[string]struct {
		subject, source, ref string
		refusal              string
	}{
		"the identity":    {ciWorkflow + "v1", ownSource, "refs/tags/v1", ""},
		"another subject": {ownSource + "/other.yml", ownSource, "refs/tags/v1", "another identity"},
		"another source":  {ciWorkflow + "v1", ciSource, "refs/tags/v1", `add source: "` + ciSource + `"`},
		"another ref":     {ciWorkflow + "v1", ownSource, "refs/heads/main", "another ref"},
	} {
		got := s.checkIdentity(identity{issuer: ciIssuer, subject: row.subject, source: row.source, sourceRef: row.ref})

		if (got == nil) != (row.refusal == "") || (got != nil && (got.rank != rankIdentity || !strings.Contains(got.text, row.refusal))) {
			t.Errorf("%s gives the reason %+v, want %q", name, got, row.refusal)
		}
	}
}

func TestKeylessFileGivesOneClaimOrItsRejections(t *testing.T) {
	t.Parallel()
	p := newPipeline(digest.FromString("image"), signaturePredicate)
	p.signer.TrustedRoot += sigstoretest.New().TrustedRoot()
	ci, err := compileSigner(p.signer, rootCache{})
	if err != nil {
		t.Fatal(err)
	}
	l := p.sign(format{})
	a := l.Annotations
	sound := signedFile{
		mediaType:    l.MediaType,
		declaredType: signaturePredicate,
		signature:    a[signatureAnnotation],
		proofs:       layerProofs{a[certificateAnnotation], a[logEntryAnnotation], a[timestampAnnotation]},
	}
	malformed := sound
	malformed.proofs.logEntry = "{"

	if claims, rejections := sound.verifyKeyless(t.Context(), l.Content, p.image, []*signer{ci}); len(claims) != 1 || len(rejections) > 0 {
		t.Errorf("a file of the first root gives the claims %v and the rejections %v; want only one claim", claims, rejections)
	}

	for want, row := range map[reason]struct {
		file  signedFile
		image digest.Digest
	}{
		{rankInvalid, "makes no claim about this digest"}: {sound, digest.FromString("other")},
		{rankMalformed, logEntryAnnotation}:               {malformed, p.image},
	} {
		claims, rejections := row.file.verifyKeyless(t.Context(), l.Content, row.image, []*signer{ci})

		if len(claims) > 0 || len(rejections) == 0 {
			t.Fatalf("the claims are %v and the rejections %v; want only a rejection with %+v", claims, rejections, want)
		}
		if got := rejections[0]; got.rank != want.rank || !strings.Contains(got.text, want.text) || got.predicateType != signaturePredicate {
			t.Errorf("the rejection is %+v for the type %q, want %+v for a signature", *got.reason, got.predicateType, want)
		}
	}
}

func TestRefusalExplainsTheFileThatCameClosest(t *testing.T) {
	t.Parallel()
	p := newPipeline(digest.FromString("image"), scanPassed)
	p.signer.SourceRef = "refs/tags/*"
	ci, err := compileSigner(p.signer, rootCache{})
	if err != nil {
		t.Fatal(err)
	}
	reject := func(change func(*pipeline)) []rejection {
		job := *p
		job.id.SourceRef = "refs/tags/v1"
		change(&job)
		l := job.sign(format{isBundle: true})
		_, rejections := signedFile{mediaType: l.MediaType}.verifyKeyless(t.Context(), l.Content, p.image, []*signer{ci})
		return rejections
	}
	invalid := reject(func(p *pipeline) { p.id.IsExpired = true })

	for want, change := range map[string]func(*pipeline){
		"another identity":  func(p *pipeline) { p.id.Issuer += "2" },
		"names no ref":      func(p *pipeline) { p.id.SourceRef = "" },
		`"refs/heads/main"`: func(p *pipeline) { p.id.SourceRef = "refs/heads/main" },
		"had expired":       func(p *pipeline) { p.id.Issuer, p.predicateType = "other", "other" },
	} {
		got := selectReason(slices.Concat(invalid, reject(change)), need{signer: "ci", predicateType: scanPassed})
		if got == nil || !strings.Contains(got.text, want) {
			t.Errorf("beside an expired signature, the reason is %v; want %q", got, want)
		}
	}
}

func TestKeylessSignatureOutlivesItsCertificateButNotItsRoot(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		p := newPipeline(b.image, signaturePredicate)
		b.must(b.trust(p.signer))
		b.attach(b.sign("release", b.image))
		b.attachKeyless(p.sign(b.format))
		time.Sleep(11 * time.Minute)
		b.must(b.setTag("signed"))
		p.signer.TrustedRoot = sigstoretest.New().TrustedRoot()
		b.must(b.trust(p.signer))
		b.refuses("signed", oci.ErrDenied, "stale")
		if report, err := b.VerifyAllTags(b.t.Context()); err != nil || report.Failed != 1 {
			b.t.Errorf("got %+v, %v", report, err)
		}
	})
}

func TestKeylessProofsDoNotCoverAnotherPayload(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		for tag, predicateType := range map[string]string{"signed": signaturePredicate, "attested": scanPassed} {
			p := newPipeline(digest.FromString("other"), predicateType)
			p.dropLogs() // so that only the signature binds the payload
			b.must(b.trust(p.signer))
			encodeStatement := func(d digest.Digest) string {
				return base64.StdEncoding.EncodeToString([]byte(buildStatement(d, predicateType, time.Time{})))
			}
			l := p.sign(b.format)
			l.Content = []byte(strings.NewReplacer(p.image.String(), b.image.String(), encodeStatement(p.image), encodeStatement(b.image)).Replace(string(l.Content)))
			b.attachKeyless(l)
			b.refuses(tag, oci.ErrDenied, "failed to verify signature")
		}
	})
}

func TestCachedClaimsDependOnTheAnnotations(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, "")
		p := newPipeline(b.image, scanPassed)
		p.padding = smallFileSize
		b.must(b.trust(p.signer))
		l := p.sign(b.format)
		for _, entry := range []string{"", l.Annotations[logEntryAnnotation], ""} {
			l.Annotations[logEntryAnnotation] = entry
			b.attachKeyless(l)
			if verified, _ := b.VerifyImage(t.Context(), "app", b.image); (verified != nil) != (entry != "") {
				t.Errorf("with the log entry %.20q: %+v", entry, verified)
			}
		}
	})
}

func TestMalformedKeylessFiles(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		p := newPipeline(b.image, scanPassed)
		b.must(b.trust(p.signer))
		for _, text := range []string{"{", "{}"} {
			b.useNewImage()
			l := p.sign(b.format)
			if b.isBundle {
				l.Content = []byte(text)
			} else {
				l.Annotations[logEntryAnnotation] = text
			}
			b.attachKeyless(l)
			b.refuses("attested", oci.ErrDenied, "cannot be read as a keyless signature")
		}
	})
}

func TestOversizedProofsAreNotDecoded(t *testing.T) {
	t.Parallel()
	text := `{"verificationMaterial":{"tlogEntries":[` + strings.Repeat("{},", maxProofsSize) + "{}]}}"
	for _, f := range []signedFile{{mediaType: bundleTypePrefix}, {mediaType: envelopeType, proofs: layerProofs{logEntry: text}}} {
		if _, err := f.parseBundle([]byte(text)); !errors.Is(err, errLargeProofs) {
			t.Errorf("%s: %v", f.mediaType, err)
		}
	}
}

func TestMistakesInAnIdentity(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, "")
		for _, row := range []struct {
			change func(*pipeline)
			want   string
		}{
			{func(p *pipeline) { p.signer.Keys = encodeKey(deriveKey("a")) }, "either keys"},
			{func(p *pipeline) { p.signer.Subject = "" }, "either keys"},
			{func(p *pipeline) { p.signer.Issuer = "https://*" }, "exact URL"},
			{func(p *pipeline) { p.signer.Subject = "*" }, "owner open"},
			{func(p *pipeline) { p.signer.Subject = "ann@acme.example*" }, "owner open"},
			{func(p *pipeline) { p.signer.Subject = "https://git.example/acme*" }, "owner open"},
			{func(p *pipeline) { p.signer.Source = "https://git.example/*" }, "owner open"},
			{func(p *pipeline) { p.signer.Subject = "https://git.example/*/till/*" }, "only at its end"},
			{func(p *pipeline) { p.signer.Subject = ciWorkflow + ".*" }, "not a regular expression"},
			{func(p *pipeline) { p.signer.Subject = "repo:acme/till:ref:refs/heads/main" }, "the workflow's URL"},
			{func(p *pipeline) { p.signer.Source = "acme/till" }, "must be a URL"},
			{func(p *pipeline) { p.signer.Source = "git.example/acme*" }, "owner open"},
			{func(p *pipeline) { p.signer.SourceRef = "refs/tags/.*" }, "not a regular expression"},
			{func(p *pipeline) {
				p.signer = admin.Signer{Name: "ci", Keys: encodeKey(deriveKey("a")), SourceRef: "main"}
			}, "either keys"},
			{func(p *pipeline) { p.signer.Issuer = "issuer.example" }, "exact URL"},
			{func(p *pipeline) { p.signer.Subject = "a b" }, "no spaces"},
			{func(p *pipeline) { p.signer.Source = ciSource + " b" }, "source must have up to 500"},
			{func(p *pipeline) { p.signer.TrustedRoot = "root.json" }, "trustedRootFrom"},
			{func(p *pipeline) { p.signer.TrustedRoot += "{" }, "download the root again"},
			{func(p *pipeline) { p.signer.TrustedRoot += `{"signed":{}}` }, "document 2: it is not a trusted_root.json"},
			{func(p *pipeline) { p.signer.TrustedRoot = strings.Repeat(p.TrustedRoot(), 5) }, "more than 4"},
			{func(p *pipeline) { p.signer.TrustedRoot += strings.Repeat("x", maxRootsSize) }, "larger than 128 KiB"},
			{func(p *pipeline) {
				p.signer.TrustedRoot = `{"mediaType":"application/vnd.dev.sigstore.trustedroot+json;version=0.1"}`
			}, "no certificate authority"},
			{func(p *pipeline) { p.TimestampKey = nil; p.dropLogs() }, "neither a log nor"},
		} {
			p := newPipeline("", "")
			row.change(p)
			if err := b.trust(p.signer); !strings.Contains(fmt.Sprint(err), row.want) {
				t.Errorf("got %v, want %q", err, row.want)
			}
		}
	})
}

func TestOlderCertificatesNameTheirSource(t *testing.T) {
	t.Parallel()
	extensions := certificate.Extensions{GithubWorkflowRepository: "acme/till", GithubWorkflowRef: "refs/heads/main"}
	id := readIdentity(&certificate.Summary{SubjectAlternativeName: ciWorkflow, Extensions: extensions})
	if id.source != ciSource || id.sourceRef != "refs/heads/main" {
		t.Errorf("got %s", id)
	}
}

// FuzzKeylessFile checks that no change of a file or its annotations yields a claim that the identity has not made.
func FuzzKeylessFile(f *testing.F) {
	p := newPipeline(digest.FromString("image"), scanPassed)
	ci, _ := compileSigner(p.signer, rootCache{})
	stranger := *p
	stranger.id.Source += "2"
	stranger.predicateType = signaturePredicate
	for _, l := range []sigstoretest.Layer{p.sign(format{true}), p.sign(format{}), stranger.sign(format{true}), stranger.sign(format{})} {
		a := l.Annotations
		f.Add(l.MediaType, l.Content, a[signatureAnnotation], a[certificateAnnotation], a[logEntryAnnotation], a[timestampAnnotation])
	}
	f.Fuzz(func(t *testing.T, mediaType string, content []byte, signature, leaf, entry, stamp string) {
		file := signedFile{mediaType: mediaType, signature: signature, proofs: layerProofs{leaf, entry, stamp}}
		claims, _ := file.verifyKeyless(t.Context(), content, p.image, []*signer{ci})
		if len(claims) > 0 && claims[0] != (claim{signer: "ci", predicateType: scanPassed}) {
			t.Errorf("forged %+v", claims)
		}
	})
}

func FuzzTrustedRoot(f *testing.F) {
	f.Add(sigstoretest.New().TrustedRoot())
	f.Fuzz(func(t *testing.T, text string) {
		s, err := compileSigner(admin.Signer{Name: "ci", Issuer: ciIssuer, Subject: ciWorkflow, TrustedRoot: text}, rootCache{})
		if err != nil {
			return
		}
		if stored, err := compileSigner(s.Signer, rootCache{}); err != nil || stored.describe() != s.describe() {
			t.Errorf("the stored form differs: %v", err)
		}
	})
}

func TestAFileThatAKeyHasSignedIsNoMalformedKeylessFile(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, "")
		b.must(b.trust(newPipeline(b.image, scanPassed).signer))
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))

		b.refuses("attested", oci.ErrDenied, "was signed with a key")
	})
}

// Whoever may push chooses the input of the library, and a panic outside an HTTP handler would end the node.
func TestAPanicInAVerificationOnlyRejectsTheFile(t *testing.T) {
	t.Parallel()
	p := newPipeline(digest.FromString("image"), scanPassed)
	l := p.sign(format{isBundle: true})
	broken := &signer{Signer: p.signer, roots: []*trustedRoot{nil}}

	claims, rejections := signedFile{mediaType: l.MediaType}.verifyKeyless(t.Context(), l.Content, p.image, []*signer{broken})

	if len(claims) > 0 || len(rejections) != 1 || !strings.Contains(rejections[0].text, "nil pointer") {
		t.Errorf("the verification gives the claims %v and the rejections %v; want only a rejection with the cause", claims, rejections)
	}
}
