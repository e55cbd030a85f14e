package signing

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// scan returns an attestation whose predicate has a little more than size bytes.
func (b *bench) scan(key string, made time.Time, size int) layer {
	report := `"predicate":{"report":"` + strings.Repeat("x", size) + `",`
	return b.seal(key, strings.Replace(buildStatement(b.image, scanPassed, made), `"predicate":{`, report, 1))
}

// attachInOrder leaves the image as one "cosign attest" for each layer does.
func (b *bench) attachInOrder(layers ...layer) {
	if !b.isBundle {
		b.attach(layers...)
		return
	}
	for _, l := range layers {
		time.Sleep(10 * time.Millisecond) // so that the pushes have different times
		b.attach(l)
	}
}

func (b *bench) showsScanOf(made time.Time) {
	b.t.Helper()
	if got, warning := b.VerifyImage(b.t.Context(), "app", b.image); warning != "" || got == nil || !got.Attested[0].Time.Equal(made) {
		b.t.Errorf("got %+v, %q; want the scan of %v", got, warning, made)
	}
}

// shrinkBudgets gives each pass 32 KiB, so that a test's files can have KiB in place of MiB.
func (b *bench) shrinkBudgets() {
	for _, l := range []*limits{&b.tagLimits, &b.displayLimits} {
		l.maxNewestBytes >>= 10
		l.maxBytes = l.maxNewestBytes
	}
}

func TestAnAttestationOf17MBPasses(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, scanRule)
		b.attach(b.scan("scanner", b.now, 17e6))
		b.must(b.setTag("stable"))
	})
}

func TestOlderScansDoNotHideTheNewest(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.shrinkBudgets()
		var scans []layer
		for day := range 40 {
			scans = append(scans, b.scan("scanner", b.now.AddDate(0, 0, day-50), 1900+day))
		}
		b.attachInOrder(scans...)
		b.refuses("stable", oci.ErrDenied, "too old")
		b.attachInOrder(append(scans, b.scan("scanner", b.now, 2000))...)
		b.must(b.setTag("stable"))
		b.showsScanOf(b.now)
	})
}

func TestNewerFilesDoNotHideASmallerScan(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.shrinkBudgets()
		tooLarge := b.scan("scanner", b.now, 30_000)
		b.attachInOrder(tooLarge)
		b.refuses("stable", oci.ErrDenied, "within the limits")
		b.attachInOrder(b.scan("scanner", b.now, 3000), b.scan("stranger", b.now, 23_000), tooLarge)
		b.must(b.setTag("stable"))
	})
}

func TestALargeScanIsShownAndVerifiedOnce(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		large := b.scan("scanner", b.now, 300_000)
		b.attachInOrder(b.scan("scanner", b.now.Add(-time.Hour), 10), large)
		b.showsScanOf(b.now)
		delete(b.blobs, digest.FromString(large.content))
		b.showsScanOf(b.now)
		b.must(b.apply(fmt.Sprintf("signers: [{name: scanner, keys: %q}]", encodeKey(deriveKey("next")))))
		if got, _ := b.VerifyImage(b.t.Context(), "app", b.image); got != nil {
			b.t.Errorf("with another key: %+v", got)
		}
	})
}

// TestDeclaredTimesOutrankPushes: a promotion or a restore pushes the attachments in any order.
func TestDeclaredTimesOutrankPushes(t *testing.T) {
	var files []signedFile
	for _, entry := range [][2]string{{"scan", "01"}, {"scan", "03"}, {"scan", "02"}, {"sbom", "01"}} {
		files = append(files, listSignedFiles(fmt.Appendf(nil, `{"layers":[{"mediaType":%q,"digest":%q}],"annotations":{
			"dev.sigstore.bundle.predicateType":%q,"org.opencontainers.image.created":"2026-01-%sT00:00:00Z"}}`,
			bundleTypePrefix, digest.FromString(entry[1]), entry[0], entry[1]))...)
	}
	var got []string
	for _, f := range sortNewestOfEachTypeFirst(files) {
		got = append(got, fmt.Sprint(f.declaredType, f.created.Day()))
	}
	if want := "scan3 sbom1 scan2 scan1"; strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestTimesOfPredicates(t *testing.T) {
	image := digest.FromString("image")
	want := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for name, predicate := range map[string]string{
		"vuln":              `{"metadata":{"scanFinishedOn":%q}}`,
		"custom":            `{"Data":"text","Timestamp":%q}`,
		"CycloneDX":         `{"metadata":{"timestamp":%q}}`,
		"wrapped CycloneDX": `{"Data":{"metadata":{"timestamp":%q}},"Timestamp":""}`,
		"SPDX":              `{"creationInfo":{"created":%q}}`,
		"SLSA 0.2":          `{"metadata":{"buildFinishedOn":%q}}`,
		"SLSA 1":            `{"runDetails":{"metadata":{"finishedOn":%q}}}`,
		"SLSA summary":      `{"timeVerified":%q}`,
	} {
		statement := `{"subject":[{"digest":{"sha256":%q}}],"predicateType":"t","predicate":` + predicate + "}"
		if _, made := parseStatement(fmt.Appendf(nil, statement, image.Encoded(), want.Format(time.RFC3339)), image); !made.Equal(want) {
			t.Errorf("%s: %v", name, made)
		}
	}
}

func TestOnlyLargeFilesWaitForMemoryAndTheyReturnIt(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		memory := b.tagLimits.memory
		b.attach(b.scan("scanner", b.now, smallFileSize))
		b.must(b.setTag("first"))
		if !memory.TryAcquire(maxFileSize) {
			b.t.Fatal("a finished verification still holds its memory")
		}

		b.refuses("second", oci.ErrUnavailable, "try again")

		b.useNewImage()
		b.attach(b.scan("scanner", b.now, 10))
		b.must(b.setTag("third"))
	})
}

func TestTheLimitOfFilesSparesTheNewestAttachment(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, scanRule)
		b.isBundle = true
		b.tagLimits.maxFiles = 1
		for round := range 4 { // the digests of the attachments have different orders
			b.useNewImage()
			b.attachInOrder(b.scan("stranger", b.now, 1), b.scan("stranger", b.now, 2), b.scan("scanner", b.now, 3))
			b.must(b.setTag(fmt.Sprint("v", round)))
		}
	})
}

func TestAnAttachmentThatIsPushedAgainCountsOnceForTheLimit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, scanRule)
		b.isBundle = true
		b.tagLimits.maxFiles = 3
		b.attachInOrder(b.scan("scanner", b.now, 1))
		tags := []metadata.TagTarget{{Repo: "app", Tag: "stable", Digest: b.image}}
		for _, suffix := range []string{".sig", ".att"} {
			time.Sleep(10 * time.Millisecond) // so that the pushes have different times
			tag := oci.ReferrersTag(b.image) + suffix
			tags = append(tags, metadata.TagTarget{Repo: "app", Tag: tag, Digest: b.push(tag, "", b.scan(suffix, b.now, 1))})
		}

		b.must(b.CheckTags(t.Context(), tags, nil, nil))
	})
}

// The signature of a payload is in an annotation, so the digest of the file does not identify it.
func TestALargePayloadIsVerifiedWithEachSignature(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, "")
		large := b.sign("release", b.image)
		large.content += strings.Repeat(" ", smallFileSize)
		for _, key := range []string{"release", "stranger"} {
			large.signature = signText(key, large.content)
			b.attach(large)
			if verified, _ := b.VerifyImage(t.Context(), "app", b.image); (verified != nil) != (key == "release") {
				t.Errorf("signed by %s, the image is verified as %+v; want only release to count", key, verified)
			}
		}
	})
}
