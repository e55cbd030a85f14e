package signing

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

func TestStoredSignersOfEveryReleaseAreRead(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`{"name":"ci"}`: "",
		`{"name":"ci","source":"git.example/acme/till"}`:                                     "git.example/acme/till",
		`{"source":"flotilla://needs-version-0.8.0","actualSource":"git.example/acme/till"}`: "git.example/acme/till",
		`{"source":"flotilla://needs-version-0.8.0","actualSource":""}`:                      "",
	} {
		var stored storedSigner
		err := json.Unmarshal([]byte(text), &stored)

		if got := stored.decode().Source; got != want || err != nil {
			t.Errorf("%s is read with the source %q, %v; want %q", text, got, err, want)
		}
	}
}

// Both decoders return what they have read before an error.
func TestPartlyReadableFilesClaimNothing(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		sound := b.sign("release", b.image)
		damaged := sound
		if b.isBundle {
			damaged.content = strings.Replace(sound.content, `"signatures":[`, `"signatures":[1,`, 1)
		} else {
			damaged.signature += "!"
		}

		b.attach(damaged)
		if err := b.setTag("stable"); !errors.Is(err, oci.ErrDenied) {
			b.t.Errorf("tagging with a damaged signature gives %v, want %v", err, oci.ErrDenied)
		}

		b.attach(sound)
		b.must(b.setTag("stable"))
	})

	image := digest.FromString("image")
	withWrongField := func(text, field string) []byte { return []byte(strings.TrimSuffix(text, "}") + `,"` + field + `":1}`) }
	if d := parseSimpleSigning(withWrongField(format{}.sign("release", image).content, "critical")); d != "" {
		t.Errorf("a payload with a malformed field signs %s, want nothing", d)
	}
	if claimed, _ := parseStatement(withWrongField(buildStatement(image, scanPassed, time.Time{}), "predicateType"), image); claimed != "" {
		t.Errorf("a statement with a malformed field claims %s, want nothing", claimed)
	}
}

func TestStatementHasATimeOnlyIfJSONCanEncodeIt(t *testing.T) {
	t.Parallel()
	image := digest.FromString("image")
	west := time.FixedZone("", -2*60*60)
	for name, row := range map[string]struct {
		made   time.Time
		isKept bool
	}{
		"the first year": {time.Date(1, 6, 1, 0, 0, 0, 0, time.UTC), true},
		"the one before": {time.Date(0, 6, 1, 0, 0, 0, 0, time.UTC), false},
		"the last year":  {time.Date(9999, 12, 31, 21, 0, 0, 0, west), true},
		"the one after":  {time.Date(9999, 12, 31, 22, 0, 0, 0, west), false},
	} {
		_, got := parseStatement([]byte(buildStatement(image, scanPassed, row.made)), image)

		if got.Equal(row.made) != row.isKept || got.IsZero() == row.isKept {
			t.Errorf("a statement from %s has the time %v; want its own: %t, or else none", name, got, row.isKept)
		}
	}
}

// An older mesh stores no stacks of tags.
func TestHistoryExcusesAnOldScanInAnOlderMesh(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		cfg := b.cfg
		cfg.Catalog = catalogtest.Found(b.t, func(m *catalogtest.Mesh) { m.Self.Level = state.LevelRecall - 1 })
		b.Verifier = New(cfg) // the rules stay in the settings of the first catalog
		b.useNewImage()
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))
		b.must(b.setTag("prod"))
		b.must(b.setTag("unmoved"))
		b.push("prod test", "", layer{mediaType: "text/plain", content: "second"})
		b.now = b.now.Add(8 * 24 * time.Hour)

		for tag, want := range map[string]error{"prod": nil, "unmoved": nil, "test": oci.ErrDenied} {
			if err := b.setTag(tag); !errors.Is(err, want) {
				b.t.Errorf("moving %s to the first image of prod gives %v, want %v", tag, err, want)
			}
		}
	})
}

func TestHistoryIsSearchedBeyondItsFirstPage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, scanRule)
		b.cfg.Catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) { m.Self.Level = state.LevelRecall - 1 })
		b.image = b.push("prod", "", layer{mediaType: "text/plain", content: "first"})
		b.attach(b.attest("scanner", b.image, scanPassed, b.now.AddDate(0, -1, 0)))
		later := []digest.Digest{b.push("", "", layer{mediaType: "text/plain", content: "even"}), b.push("", "", layer{mediaType: "text/plain", content: "odd"})}
		for i := range 1001 {
			b.must(b.cfg.Catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "prod", Digest: later[i%2]}}))
		}

		b.must(b.setTag("prod"))
	})
}

// cancellingBlob ends a context once the blob has been read.
type cancellingBlob struct {
	io.ReadSeekCloser
	cancel context.CancelFunc
}

func (r cancellingBlob) Close() error {
	r.cancel()
	return r.ReadSeekCloser.Close()
}

func TestInterruptedVerificationIsNotCached(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		p := newPipeline(b.image, scanPassed)
		p.padding = smallFileSize
		b.must(b.trust(p.signer))
		l := p.sign(b.format)
		b.attachKeyless(l)
		ctx, cancel := context.WithCancel(b.t.Context())
		defer cancel()
		b.cfg.OpenBlob = func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
			blob, size, err := b.openBlob(ctx, d)
			if d == digest.FromBytes(l.Content) {
				blob = cancellingBlob{blob, cancel}
			}
			return blob, size, err
		}
		if verified, _ := b.VerifyImage(ctx, "app", b.image); verified != nil {
			b.t.Fatalf("the interrupted verification gives %+v, want nothing", verified)
		}

		verified, err := b.VerifyImage(b.t.Context(), "app", b.image)

		if verified == nil {
			b.t.Errorf("the next verification gives nothing and %v, want the attestation", err)
		}
	})
}

func TestClaimWithoutATimeMeetsNoLimitOfAge(t *testing.T) {
	t.Parallel()
	longest := need{signer: "scanner", predicateType: scanPassed, maxAge: math.MaxInt64}

	if longest.isMetBy(claim{signer: "scanner", predicateType: scanPassed}, time.Now()) {
		t.Error("an attestation without a time meets the longest limit of age, want it refused")
	}
}
