package signing

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestSignatureInTheSameTransactionMustBeAttachedToTheImage(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		ctx := b.t.Context()
		signed := b.sign("release", b.image)
		m, body, err := metadata.NewLoader(b.cfg.Catalog, "app", nil)(ctx, b.push("", "", signed))
		b.must(err)
		_, err = b.cfg.Catalog.DeleteManifest(ctx, "app", m.Digest)
		b.must(err)
		_, err = b.cfg.Catalog.UnlinkBlob(ctx, "app", digest.FromString(signed.content))
		b.must(err)
		load := func(context.Context, digest.Digest) (oci.Manifest, []byte, error) { return m, body, nil }
		signatureTag := oci.ReferrersTag(b.image) + ".sig"
		for name, row := range map[string]struct {
			repo, tag string
			subject   *oci.Descriptor
			want      error
		}{
			"by its tag":            {"app", signatureTag, nil, nil},
			"by its subject":        {"app", "dev", &oci.Descriptor{Digest: b.image}, nil},
			"in another repository": {"other", signatureTag, nil, oci.ErrDenied},
			"to another image":      {"app", "dev", &oci.Descriptor{Digest: digest.FromString("other")}, oci.ErrDenied},
		} {
			m.Subject = row.subject
			tags := []metadata.TagTarget{{Repo: row.repo, Tag: row.tag, Digest: m.Digest}, {Repo: "other", Tag: "stable", Digest: b.image}, {Repo: "app", Tag: "stable", Digest: b.image}}
			if err := b.CheckTags(ctx, tags, []oci.Manifest{m}, load); !errors.Is(err, row.want) {
				b.t.Errorf("%s: got %v, want %v", name, err, row.want)
			}
		}
	})
}

func TestOnlyTheTagsOwnPastExcusesAnOldScan(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))
		b.now = b.now.Add(7 * 24 * time.Hour)
		b.must(b.setTag("test"))
		b.now = b.now.Add(time.Second)
		for _, content := range []string{"second", "third"} {
			b.push("test prod", "", layer{mediaType: "text/plain", content: content})
		}
		for _, d := range []digest.Digest{b.image, digest.FromString("next")} {
			m := oci.Manifest{MediaType: oci.TypeImage, Digest: d, Size: 2}
			b.must(b.cfg.Catalog.PutManifest(b.t.Context(), metadata.Put{Repo: "other", Tags: []string{"prod"}, Manifest: m, Body: []byte("{}")}))
		}
		b.refuses("prod", oci.ErrDenied, "needs an attestation")
		b.must(b.setTag("test"))
	})
}

func TestPayloadOfAnotherTypeClaimsNothing(t *testing.T) {
	signed := format{}.sign("release", digest.FromString("image")).content
	if d := parseSimpleSigning([]byte(strings.Replace(signed, "image signature", "other", 1))); d != "" {
		t.Errorf("it signs %s", d)
	}
	envelope := format{}.seal("release", "{}").content
	if _, ok := parseEnvelope([]byte(strings.Replace(envelope, statementType, "text/plain", 1)), false); ok {
		t.Error("it counts as a statement")
	}
}
